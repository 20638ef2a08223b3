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
	"kagami/internal/config"
	"kagami/internal/protection"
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

// refresher performs a single metadata refresh in a worker goroutine.
type refresher struct {
	mirror     string
	source     *fetch.Source
	host       Host
	clock      interface{ Now() time.Time }
	connection map[string]string // connection configs with which the source client was created
	who        messages.Requester
	loops      []string // topics that the source may itself be mirroring, which would form a loop
	findings   *syncrun.Findings
	previous   *SourceView // result of the last successful refresh, or nil
	log        *zap.Logger
}

func (r refresher) run(ctx context.Context) refreshResult {
	image := r.host.Image()
	mi := image.Mirror(r.mirror)
	if mi == nil {
		return refreshResult{err: fmt.Errorf("%w: %s", messages.ErrUnknownMirror, r.mirror)}
	}
	patterns := messages.EffectiveTopicPatterns(mi.Configs)
	selector, err := patterns.Compile()
	if err != nil {
		return refreshResult{err: err}
	}
	names := []string{}
	for _, t := range image.TopicsOfMirror(r.mirror) {
		if t.Desired == messages.DesiredActive {
			names = append(names, t.Name)
		}
	}
	cluster, _, err := r.source.Survey(ctx, names)
	if err != nil {
		if r.previous == nil || r.previous.LeftOut == nil { // A failover must report this even if the source was never seen.
			r.findLeftOut(ctx, image, &SourceView{})
		}
		return refreshResult{err: err}
	}
	if wrongCluster, err := r.checkClusterID(ctx, mi, cluster.ID, image.ClusterID()); wrongCluster != nil || err != nil {
		return refreshResult{wrongCluster: wrongCluster, err: err}
	}
	in := refreshInput{
		image: image, mirror: r.mirror, described: map[string]sourceTopic{},
		coordinator: r.host.Coordinates(r.mirror),
		included:    selector.Discovers,
		discovering: len(selector.Include.Items()) > 0 || len(patterns.History) > 0, // a stop may have emptied the include list
	}
	view := &SourceView{ClusterID: cluster.ID, At: r.clock.Now(), Topics: map[string]fetch.SourceTopic{}, Brokers: cluster.Brokers}
	missing := false
	for name, t := range cluster.Topics {
		view.Topics[name] = t
		s := toSourceTopic(t)
		missing = missing || s.missing
		in.described[name] = s
	}
	listing := missing || in.coordinator && in.discovering
	if listing {
		r.listTopics(ctx, &in, view)
	}
	plan := planRefresh(in)
	plan.conflicts = r.withoutOwnCopies(ctx, plan.conflicts, in)
	if len(plan.conflicts) > 0 {
		r.log.Warn("source topics are not mirrored because local topics have the same names",
			zap.Int("count", len(plan.conflicts)), zap.Strings("topics", plan.conflicts[:min(len(plan.conflicts), cycleNamesShown)]))
	}
	if err := ApplyStartPosition(ctx, r.source, image, r.mirror, plan.discovered); err != nil {
		return refreshResult{err: err}
	}
	view.Findings = r.executePlan(ctx, plan)
	if in.coordinator {
		r.closeStartPosition(ctx, in)
		view.LeftOut = r.findLeftOut(ctx, r.host.Image(), view)
		view.Findings, view.Reversed = append(view.Findings, r.findUncopied(ctx, in, plan, selector)...), r.findReversed(ctx, image)
		if listing && in.listed == nil {
			view.Findings = append(view.Findings, r.previous.findingsFromListing()...)
		}
		view.Listed = map[string]bool{}
		for name := range in.listed {
			view.Listed[name] = true
		}
	}
	result := refreshResult{view: view, faults: plan.faults, healthy: plan.healthy}
	r.checkLoops(ctx, &result)
	return result
}

// listTopics lists all source topics, for discovery and to confirm that a missing topic was
// deleted.
func (r refresher) listTopics(ctx context.Context, in *refreshInput, view *SourceView) {
	all, _, err := r.source.Survey(ctx, nil)
	if err == nil && all.ID != view.ClusterID {
		err = fmt.Errorf("%w: the cluster id is now %s but was %s", syncrun.ErrWrongCluster, all.ID, view.ClusterID)
	}
	if err != nil {
		r.log.Warn("cannot list source topics, skipping discovery and deletion checks", zap.Error(err))
		return
	}
	in.listed = map[string]sourceTopic{}
	for name, t := range all.Topics {
		if t.Internal {
			continue
		}
		s := toSourceTopic(t)
		in.listed[name] = s
		if _, described := view.Topics[name]; !described && !s.missing && s.err == nil && in.included(name) {
			view.Topics[name] = t // cache the metadata, so that a newly discovered topic can be fetched without another refresh
		}
	}
}

func toSourceTopic(t fetch.SourceTopic) sourceTopic {
	s := sourceTopic{name: t.Name, id: t.ID}
	if t.Err != nil {
		s.missing = fetch.IsUnknownTopic(t.Err)
		if !s.missing {
			s.err = t.Err
		}
		return s
	}
	for _, p := range t.Partitions {
		sp := sourcePartition{epoch: p.Leader.Epoch}
		if p.Err != nil {
			sp.epoch = messages.NoEpoch
		}
		s.partitions = append(s.partitions, sp)
	}
	return s
}

// checkSourceIdentity fails if the source's cluster id equals this cluster's own id or differs
// from the known one.
func checkSourceIdentity(mirror, known, id, own string) error {
	switch {
	case id == "":
		return nil // the source does not report a cluster id
	case id == own:
		return fmt.Errorf("%w: the source of mirror %s is this cluster itself (%s): set bootstrap.servers to another cluster", fetch.ErrMirrorLoop, mirror, id)
	case known == "", known == id:
		return nil
	}
	return fmt.Errorf("%w: the source's cluster id is %s, but mirror %s was created for %s. %s", syncrun.ErrWrongCluster, id, mirror, known, messages.AcceptSourceAdvice(mirror, id))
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
	out := r.host.Submit(ctx, r.who, messages.AlterConfigs{Internal: true, Expect: r.connection, Resources: []messages.ResourceChange{{
		Type: messages.ResourceClusterMirror, Name: r.mirror,
		Changes: []messages.ConfigChange{{Name: config.MirrorSourceClusterID, Op: messages.ConfigSet, Value: &id}},
	}}})
	switch err := out.Failure(); {
	case errors.Is(err, messages.ErrSettingsChanged):
		return nil, fmt.Errorf("%w: the settings changed during the refresh: %w", syncrun.ErrWrongCluster, err)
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

// executePlan returns findings about the planned topics and partitions that are still missing afterwards.
func (r refresher) executePlan(ctx context.Context, plan refreshPlan) []protection.Finding {
	var growRefused, startRefused string
	for part := range syncrun.Chunks(plan.identified, configChunkSize, nil) {
		r.log.Info("storing the ids of source topics", zap.Int("count", len(part)), topicsField(part, func(u messages.StartUpdate) string { return u.Topic }))
		r.submit(ctx, "store source topic ids", messages.UpdateTopicStarts{Topics: part})
	}
	for part := range syncrun.Chunks(plan.grow, cycleTopicsMax, func(t messages.PartitionCount) int { return int(t.Count) }) {
		r.log.Info("adding partitions to mirror topics to match the source", zap.Int("topic_count", len(part)), topicsField(part, func(t messages.PartitionCount) string { return t.Topic }))
		growRefused = cmp.Or(r.submit(ctx, "add partitions", messages.CreatePartitions{Topics: part, Mirror: true}), growRefused)
	}
	for part := range syncrun.Chunks(plan.bumps, cycleBumpsMax, nil) {
		actors.FaultPoint("mirror", "bump", "before")
		errs, err := r.host.Bump(ctx, part)
		actors.FaultPoint("mirror", "bump", "after")
		r.logFailure("raise leader epochs", errors.Join(append(errs, err)...))
	}
	for part := range syncrun.Chunks(r.withoutLoops(ctx, plan.discovered), cycleTopicsMax, func(t messages.MirrorTopic) int { return int(t.NumPartitions) }) {
		r.log.Info("starting to mirror topics discovered on the source", zap.Int("count", len(part)), topicsField(part, topicName))
		startRefused = cmp.Or(r.submit(ctx, "start discovered topics", messages.StartMirrorTopics{Mirror: r.mirror, Topics: part, CreateOnly: true}), startRefused)
	}
	const seeLog = "see kagami check and the node's log"
	after := r.host.Image()
	var small, absent []string
	for _, want := range plan.grow {
		if t := after.Topic(want.Topic); t != nil && t.Desired == messages.DesiredActive && len(t.Partitions) < int(want.Count) {
			small = append(small, t.Name)
		}
	}
	for _, t := range plan.discovered {
		if after.Topic(t.Name) == nil {
			absent = append(absent, t.Name)
		}
	}
	return append(topicFinding(protection.KindMissingPartitions, small, "the source has more partitions than the copy: "+cmp.Or(growRefused, seeLog)),
		topicFinding(protection.KindNotStarted, absent, "mirroring could not be started: "+cmp.Or(startRefused, seeLog))...)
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

// withoutOwnCopies drops the conflicts in which the source's topic is a mirror of the local one, as after
// a partial failback. Such a topic is protected in the other direction.
func (r refresher) withoutOwnCopies(ctx context.Context, conflicts []string, in refreshInput) []string {
	sameID := func(name string) bool { return in.listed[name].id == in.image.Topic(name).ID }
	if !slices.ContainsFunc(conflicts, sameID) {
		return conflicts
	}
	mirrors, err := r.source.AllMirrors(ctx, r.host.Image().ClusterID())
	mirrors.Unlisted = nil // a mirror whose state is hidden may not be running
	return slices.DeleteFunc(conflicts, func(name string) bool {
		return err == nil && sameID(name) && errors.Is(mirrors.CheckLoop(name), fetch.ErrMirrorLoop)
	})
}

// withoutLoops drops the topics that the source mirrors from this cluster, since mirroring them here
// would form a loop.
func (r refresher) withoutLoops(ctx context.Context, topics []messages.MirrorTopic) []messages.MirrorTopic {
	if len(topics) == 0 {
		return nil
	}
	mirrors, err := r.source.AllMirrors(ctx, r.host.Image().ClusterID())
	if err != nil {
		r.log.Warn("cannot check for mirror loops, skipping topic discovery", zap.Error(err))
		return nil
	}
	var out []messages.MirrorTopic
	for _, t := range topics {
		if err := mirrors.CheckLoop(t.Name); err != nil && !errors.Is(err, fetch.ErrLoopUnknown) {
			r.log.Warn("skipping a discovered topic that failed the mirror loop check", zap.String(messages.FieldTopic, t.Name), zap.Error(err))
			continue
		}
		out = append(out, t)
	}
	return out
}
