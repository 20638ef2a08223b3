package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/source"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Limits per controller command. A command is written as one batch, so a refresh splits large
// changes into several commands.
const (
	cycleTopicsMax  = 2_000
	cycleBumpsMax   = 10_000
	cycleNamesShown = 20 // maximum number of topic names in a log line
)

// refresher performs a single metadata refresh in a worker goroutine. It asks the source about
// topics by name, and carries out the plan that follows.
type refresher struct {
	mirror     string
	source     *fetch.Source
	host       Host
	clock      interface{ Now() time.Time }
	connection map[string]string // connection configs with which the source client was created
	config     fetch.Config      // the same, parsed
	who        messages.Requester
	loops      []string // topics that the source may itself be mirroring, which would form a loop
	findings   *syncrun.Findings
	previous   *SourceView           // result of the last successful refresh, or nil
	listing    *source.Listing       // from the rounds; nil if this node has none
	rounds     func() *source.Rounds // returns nil if this node has none
	log        *zap.Logger
}

func (r refresher) run(ctx context.Context) refreshResult {
	image := r.host.Image()
	local, err := source.NewLocal(image, r.mirror)
	if err != nil {
		return refreshResult{err: err}
	}
	cluster, confirmed, err := r.source.Survey(ctx, local.Names(r.listing))
	if err != nil {
		// A failover must report this even if the source was never seen.
		if r.previous == nil || r.previous.LeftOut == nil {
			r.findLeftOut(ctx, image, &SourceView{})
		}
		return refreshResult{err: err}
	}
	if wrongCluster, err := r.checkClusterID(ctx, image.Mirror(r.mirror), cluster.ID,
		image.ClusterID()); wrongCluster != nil || err != nil {
		return refreshResult{wrongCluster: wrongCluster, err: err}
	}
	in := source.Described{
		ClusterID:   cluster.ID,
		Topics:      cluster.Topics,
		Confirmed:   confirmed,
		Coordinator: r.host.Coordinates(r.mirror),
	}
	if in.Coordinator && r.listing != nil && r.listing.ClusterID == cluster.ID {
		in.Listing = r.listing
	}
	view := newSourceView(cluster, r.clock.Now(), image.TopicsOfMirror(r.mirror), in.Listing)
	if local.LacksTopic(in) {
		in.All = r.confirmDeletions(ctx, cluster.ID)
	}
	plan := local.Plan(in)
	if err := ApplyStartPosition(ctx, r.source, image, r.mirror, plan.Discovered); err != nil {
		return refreshResult{err: err}
	}
	outcome := r.executePlan(ctx, plan)
	if in.Coordinator {
		r.storeDeletions(ctx, local.PlanDeletions(in, r.rounds(), r.clock.Now()))
		after := r.host.Image()
		r.closeStartPosition(ctx, image)
		r.storeBrokers(ctx, view)
		view.LeftOut = r.findLeftOut(ctx, after, view)
		view.kind = r.findKind(ctx, view.Brokers)
		outcome.Reversed, view.failbackMirror = r.findReversed(ctx, local.MayBeReversed(in, plan))
		view.checks = local.Check(in, plan, outcome, after, r.previous.checked())
		conflicts := slices.DeleteFunc(plan.Conflicts, func(name string) bool {
			return outcome.Reversed[name]
		})
		if len(conflicts) > 0 {
			r.log.Warn("source topics are not mirrored because local topics have the same names",
				zap.Int("count", len(conflicts)),
				zap.Strings("topics", conflicts[:min(len(conflicts), cycleNamesShown)]))
		}
	}
	result := refreshResult{view: view, faults: plan.Faults, healthy: plan.Healthy}
	r.checkLoops(ctx, &result)
	return result
}

// confirmDeletions returns all source topics, or nil if they cannot be listed. The rounds' listing cannot
// confirm a deletion, because it may be older than the topic, and only the coordinator has it.
func (r refresher) confirmDeletions(ctx context.Context, clusterID string) map[string]fetch.SourceTopic {
	all, _, err := r.source.Survey(ctx, nil)
	if err == nil && all.ID != clusterID {
		err = fmt.Errorf("%w: the cluster id is now %s but was %s", fetch.ErrWrongCluster, all.ID, clusterID)
	}
	if err != nil {
		r.log.Warn("cannot list source topics, skipping deletion checks", zap.Error(err))
		return nil
	}
	return all.Topics
}

// reverseLookupTimeout limits how long findReversed delays a refresh, for which other partitions may be waiting.
const reverseLookupTimeout = 3 * time.Second

// findReversed reports for each topic whether the source mirrors it from this cluster. It also returns the name of
// such a mirror, even one without topics, or "".
func (r refresher) findReversed(ctx context.Context, topics []string) (_ map[string]bool, mirror string) {
	if len(topics) == 0 {
		return nil, ""
	}
	ctx, cancel := context.WithTimeoutCause(ctx, reverseLookupTimeout, messages.ErrTimedOut)
	defer cancel()
	mirrors, err := r.source.AllMirrors(ctx, r.host.Image().ClusterID())
	mirrors.Unlisted = nil // a mirror whose state is hidden may not be running
	reversed := map[string]bool{}
	for _, name := range topics {
		reversed[name] = err == nil && errors.Is(mirrors.CheckLoop(name), fetch.ErrMirrorLoop)
	}
	for name, m := range mirrors.Mirrors {
		if m.SourceClusterID == r.host.Image().ClusterID() {
			mirror = max(mirror, name) // always the same one
		}
	}
	return reversed, mirror
}

// checkSourceIdentity fails if the source's cluster id equals this cluster's own id or differs
// from the known one.
func checkSourceIdentity(mirror, known, id, own string) error {
	switch {
	case id == "":
		return nil // the source does not report a cluster id
	case id == own:
		return fmt.Errorf("%w: the source of mirror %s is this cluster itself (%s): "+
			"set bootstrap.servers to another cluster", fetch.ErrMirrorLoop, mirror, id)
	case known == "", known == id:
		return nil
	}
	return fmt.Errorf("%w: the source's cluster id is %s, but mirror %s was created for %s. %s",
		fetch.ErrWrongCluster, id, mirror, known, messages.AcceptSourceAdvice(mirror, id))
}

// checkClusterID verifies the source's cluster id and stores it when it is first seen. It returns
// a non-nil wrongCluster error if the id is not that of the mirror's source.
func (r refresher) checkClusterID(ctx context.Context, mi *metadata.Mirror, id, own string) (wrongCluster, err error) {
	known := mi.Configs[config.MirrorSourceClusterID]
	if wrongCluster := checkSourceIdentity(r.mirror, known, id, own); wrongCluster != nil || id == "" || known == id {
		return wrongCluster, nil
	}
	// The operator may be pointing the mirror at another source at the same time. Expect makes the
	// controller reject this write if the connection settings have changed, so that the old
	// source's cluster id is not stored for the new source.
	out := r.host.Submit(ctx, r.who, messages.AlterConfigs{Internal: true, Expect: r.connection,
		Resources: []messages.ResourceChange{{
			Type: messages.ResourceClusterMirror, Name: r.mirror,
			Changes: []messages.ConfigChange{{Name: config.MirrorSourceClusterID, Op: messages.ConfigSet, Value: &id}},
		}}})
	switch err := out.Failure(); {
	case errors.Is(err, messages.ErrSettingsChanged):
		return nil, fmt.Errorf("%w: the settings changed during the refresh: %w", fetch.ErrWrongCluster, err)
	case err != nil:
		r.log.Warn("cannot store the source's cluster id; the next metadata refresh will retry", zap.Error(err))
	}
	return nil, nil
}

// submit sends a command to the controller. A failure is logged, and the next metadata refresh issues
// the command again. submit returns the [syncrun.Refusal] among the errors, if any.
func (r refresher) submit(ctx context.Context, what string, cmd messages.Command) (refused string) {
	err := r.host.Submit(ctx, r.who, cmd).Failure()
	r.logFailure(what, err)
	return syncrun.Refusal(err)
}

func (r refresher) logFailure(what string, err error) {
	if err != nil {
		r.log.Warn("mirror refresh step failed and will be retried", zap.String("step", what), zap.Error(err))
	}
}

func (r refresher) executePlan(ctx context.Context, plan source.Plan) (outcome source.Outcome) {
	for part := range slices.Chunk(plan.Identified, configChunkSize) {
		r.log.Info("storing the ids of source topics", zap.Int("count", len(part)),
			topicsField(part, func(u messages.StartUpdate) string { return u.Topic }))
		r.submit(ctx, "store source topic ids", messages.UpdateTopicStarts{Topics: part})
	}
	for part := range slices.Chunk(plan.Removed, cycleTopicsMax) {
		r.log.Info("moving ephemeral topics that the source has deleted to the quarantine", zap.Int("count", len(part)),
			topicsField(part, topicName))
		r.submit(ctx, "remove ephemeral topics", messages.QuarantineTopics{
			Mirror:   r.mirror,
			Topics:   part,
			AtMillis: r.clock.Now().UnixMilli(),
		})
	}
	for part := range syncrun.Chunks(plan.Grow, cycleTopicsMax, func(t messages.PartitionCount) int {
		return int(t.Count)
	}) {
		r.log.Info("adding partitions to mirror topics to match the source", zap.Int("topic_count", len(part)),
			topicsField(part, func(t messages.PartitionCount) string { return t.Topic }))
		outcome.GrowRefused = cmp.Or(r.submit(ctx, "add partitions",
			messages.CreatePartitions{Topics: part, Mirror: true}), outcome.GrowRefused)
	}
	for part := range slices.Chunk(plan.Bumps, cycleBumpsMax) {
		actors.FaultPoint("mirror", "bump", "before")
		errs, err := r.host.Bump(ctx, part)
		actors.FaultPoint("mirror", "bump", "after")
		r.logFailure("raise leader epochs", errors.Join(append(errs, err)...))
	}
	startable := r.withoutLoops(ctx, plan.Discovered, &outcome)
	for part := range syncrun.Chunks(startable, cycleTopicsMax, func(t messages.MirrorTopic) int {
		return int(t.NumPartitions)
	}) {
		r.log.Info("starting to mirror topics discovered on the source", zap.Int("count", len(part)),
			topicsField(part, topicName))
		outcome.StartRefused = cmp.Or(r.submit(ctx, "start discovered topics",
			messages.StartMirrorTopics{Mirror: r.mirror, Topics: part, CreateOnly: true}), outcome.StartRefused)
	}
	return outcome
}

func (r refresher) storeDeletions(ctx context.Context, updates []messages.StartUpdate) {
	for part := range slices.Chunk(updates, configChunkSize) {
		r.log.Info("recording which topics the source has deleted", zap.Int("count", len(part)),
			topicsField(part, func(u messages.StartUpdate) string { return u.Topic }))
		r.submit(ctx, "record deleted topics", messages.UpdateTopicStarts{Topics: part})
	}
}

func topicName(t messages.MirrorTopic) string { return t.Name }

// topicsField returns a log field with the first few topic names.
func topicsField[T any](items []T, name func(T) string) zap.Field {
	var out []string
	for _, i := range items[:min(len(items), cycleNamesShown)] {
		out = append(out, name(i))
	}
	return zap.Strings("topics", out)
}

// withoutLoops drops the topics that the source mirrors from this cluster, since mirroring them here
// would form a loop, and its copies of deleted topics. It notes both in outcome.
func (r refresher) withoutLoops(
	ctx context.Context, topics []messages.MirrorTopic, outcome *source.Outcome,
) (out []messages.MirrorTopic) {
	if len(topics) == 0 {
		return nil
	}
	mirrors, err := r.source.AllMirrors(ctx, r.host.Image().ClusterID())
	if err != nil {
		r.log.Warn("cannot check for mirror loops, skipping topic discovery", zap.Error(err))
		return nil
	}
	outcome.Leftovers = mirrors.Leftovers(r.host.Image().ClusterID())
	for _, t := range topics {
		if mirrors.Lacks(t.Name) { // it may have been a leftover until a moment ago
			outcome.Leftovers[t.Name] = true
		}
		if outcome.Leftovers[t.Name] {
			continue
		}
		if err := mirrors.CheckLoop(t.Name); err != nil && !errors.Is(err, fetch.ErrLoopUnknown) {
			r.log.Warn("skipping a discovered topic that failed the mirror loop check",
				zap.String(messages.FieldTopic, t.Name), zap.Error(err))
			if errors.Is(err, fetch.ErrMirrorLoop) {
				outcome.StartRefused = source.LoopText
			}
			continue
		}
		out = append(out, t)
	}
	return out
}
