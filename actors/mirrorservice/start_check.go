package mirrorservice

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/actors"
	"kagami/actors/controller"
	"kagami/actors/mirror"
	"kagami/actors/partition"
	"kagami/fetch"
	"kagami/fsm/cycle"
	"kagami/internal/parallel"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	loopCheckTimeout = 5 * time.Second
	planTimeout      = 20 * time.Second // time limit for comparing all of a node's partitions with the source
	planParallelism  = 64               // number of partitions that a node compares with the source concurrently
)

// CheckStart decides whether mirroring may start for each topic, and returns the results in request
// order. Each partition leader compares its log with the source's, to find local records that the
// start would remove.
//
// The topic is still writable during this check, so LOG_TRUNCATION repeats the comparison once
// writes are blocked. If a client has written in between, the partition fails and waits for an
// operator instead of removing the client's records.
func (n *Node) CheckStart(ctx context.Context, cmd messages.StartMirrorTopics) []messages.StartCheck {
	image := n.config.Store.Image()
	request, checks := n.prepareStart(ctx, image, cmd)
	responses, failures := runOnLeaders(ctx, n, planStart, image, slices.Collect(maps.Keys(request.Topics)), request)
	rows := map[string][]messages.PlannedStart{}
	for _, row := range slices.Concat(responses...) {
		rows[row.Topic] = append(rows[row.Topic], row)
	}
	for i, t := range cmd.Topics {
		if _, planned := request.Topics[t.Name]; !planned {
			continue
		}
		if checks[i].Err = failures[t.Name]; checks[i].Err == nil {
			checks[i].RemovedRecords, checks[i].Err = combinePlans(rows[t.Name],
				len(image.Topic(t.Name).Partitions), cmd.Force)
		}
	}
	keepFailoversWhole(image, cmd, rows, checks)
	return checks
}

// keepFailoversWhole refuses the idle topics of a failover if clients have written to others of the request here. Their
// applications run on this cluster, so the start is no undo.
func keepFailoversWhole(
	image *metadata.Image, cmd messages.StartMirrorTopics, rows map[string][]messages.PlannedStart,
	checks []messages.StartCheck,
) {
	written := map[int64]bool{} // by the time of the stop
	for name, partitions := range rows {
		hasWrites := slices.ContainsFunc(partitions, func(p messages.PlannedStart) bool { return p.Refused })
		if stop := image.Topic(name).Stop; hasWrites && stop.Failover {
			written[stop.At] = true
		}
	}
	for i, requested := range cmd.Topics {
		if t := image.Topic(requested.Name); t != nil && written[t.Stop.At] {
			checks[i].Err = cmp.Or(checks[i].Err, controller.CheckStart(image, cmd, t.Name, cycle.Written))
		}
	}
}

// combinePlans returns how many records a start would truncate from all partitions of a topic, or
// an error if the start must be refused. The count is -1 if a forced start proceeds although some
// partition could not be checked.
func combinePlans(rows []messages.PlannedStart, partitions int, force bool) (records int64, err error) {
	var refused []messages.PlannedStart
	unknown := ""
	if len(rows) != partitions {
		unknown = "a partition is changing its leader"
	}
	for _, row := range rows {
		records += row.DataRecords
		if row.Refused {
			refused = append(refused, row)
		}
		if row.Unknown {
			unknown = row.Reason
		}
	}
	switch {
	case len(refused) > 0:
		return 0, fmt.Errorf("%w: starting would remove %s from %s (partition %d: %s). The topic stays writable. "+
			"Add --dry-run to list the partitions, or --force to quarantine the records and start",
			messages.ErrInvalidRequest, plural.Count(records, "record"), plural.Count(len(refused), "partition"),
			refused[0].Partition, refused[0].Reason)
	case unknown != "" && force:
		return -1, nil
	case unknown != "":
		return 0, fmt.Errorf("%w: cannot tell whether starting is safe: %s. The topic stays writable. "+
			"Fix the cause and retry, or add --force to quarantine any records that the source lacks",
			messages.ErrInvalidRequest, unknown)
	}
	return records, nil
}

// planRequest asks a node what starting a mirror would truncate from the partitions that the node
// leads.
type planRequest struct {
	Mirror         string
	MetadataOffset int64 // the node first waits until it has applied the metadata log up to this offset
	Topics         map[string]partition.StartFacts
}

// prepareStart runs the start checks that do not read partition logs, such as the mirror loop
// check. The returned request lists the topics that passed and exist locally, whose logs must
// still be compared with the source.
func (n *Node) prepareStart(
	ctx context.Context, image *metadata.Image, cmd messages.StartMirrorTopics,
) (planRequest, []messages.StartCheck) {
	lookup, cancel := context.WithTimeoutCause(ctx, loopCheckTimeout, actors.ErrSourceTimeout)
	defer cancel()
	mirrors, sourceErr := n.Mirrors.Client().SourceMirrors(lookup, cmd.Mirror)
	request := planRequest{
		Mirror:         cmd.Mirror,
		MetadataOffset: image.Offset(),
		Topics:         map[string]partition.StartFacts{},
	}
	checks := make([]messages.StartCheck, len(cmd.Topics))
	newPartitions := 0
	topics, positionErr := n.applyStartPosition(ctx, image, cmd)
	for i, source := range topics {
		t := image.Topic(source.Name)
		check := &checks[i]
		loop := sourceErr
		if loop == nil {
			loop = mirrors.CheckLoop(source.Name)
		}
		check.Err = cmp.Or(controller.CheckStart(image, cmd, source.Name, 0), controller.CheckAdoptable(t, source))
		if check.Err != nil {
			continue
		}
		if errors.Is(loop, fetch.ErrMirrorLoop) || errors.Is(loop, fetch.ErrWrongCluster) {
			check.Err = fmt.Errorf("%w: %w", messages.ErrInvalidRequest, loop)
			continue
		}
		// The topic does not exist here yet. Give it the source's last mirror epochs as its own.
		// Otherwise the source's higher epochs would later be mistaken for the sign of a failback.
		if t == nil {
			partitions := min(max(0, int(source.NumPartitions)), controller.CommandRecordsMax)
			if newPartitions+partitions > controller.CommandRecordsMax {
				check.Err = fmt.Errorf("%w: one request can create at most %d partitions: split it",
					messages.ErrInvalidRequest, controller.CommandRecordsMax)
				continue
			}
			newPartitions += partitions
			check.StartOffsets = source.StartOffsets
			check.Err = positionErr
			check.LastEpochs = mirrors.ReachedEpochs(cmd.Mirror, image.ClusterID(), source.Name, partitions)
			continue
		}
		if check.LastEpochs, check.Err = n.LastMirrorEpochs(ctx, t); check.Err == nil {
			facts := partition.StartFacts{Force: cmd.Force, Unknown: partition.LoopCheckFailure(loop, cmd.Force)}
			facts.Own = check.LastEpochs
			facts.Source = mirrors.LastMirrorEpochs(cmd.Mirror, image.ClusterID(), t.Name, len(t.Partitions))
			facts.Reached = mirrors.ReachedEpochs(cmd.Mirror, image.ClusterID(), t.Name, len(t.Partitions))
			check.StartOffsets = higherOffsets(t.StartOffsets(), mirrors.StartOffsets(image.ClusterID(), t.Name),
				len(t.Partitions))
			facts.KeepBelow = check.StartOffsets
			facts.Rewound = mirrors.IsRewound(cmd.Mirror, image.ClusterID(), t.Name)
			request.Topics[t.Name] = facts
		}
	}
	return request, checks
}

// applyStartPosition returns the topics of cmd with their start offsets.
func (n *Node) applyStartPosition(
	ctx context.Context, image *metadata.Image, cmd messages.StartMirrorTopics,
) ([]messages.MirrorTopic, error) {
	if !mirror.AwaitsFirstStart(image, cmd.Mirror) {
		return cmd.Topics, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, planTimeout, actors.ErrSourceTimeout)
	defer cancel()
	topics := slices.Clone(cmd.Topics)
	source, err := n.Mirrors.Client().Source(ctx, cmd.Mirror)
	if err == nil {
		err = mirror.ApplyStartPosition(ctx, source, image, cmd.Mirror, topics)
	}
	return topics, err
}

func higherOffsets(a, b messages.StartOffsets, partitions int) messages.StartOffsets {
	offsets := a.All(partitions)
	for i, offset := range b.All(partitions) {
		offsets[i] = max(offsets[i], offset)
	}
	return messages.NewStartOffsets(offsets)
}

// LastMirrorEpochs returns this cluster's last mirror epoch for each partition of a topic,
// including epochs from earlier mirrors. It fails unless every partition is STOPPED or has no
// state.
//
// A start compares these epochs with the source's: the cluster with the higher epochs is the one
// that the latest failover made writable. A partition that was stopped before it caught up has a
// misleadingly low last mirror epoch. Each result is therefore at least the leader epoch in which
// the partition became writable, minus one.
func (n *Node) LastMirrorEpochs(ctx context.Context, t *metadata.Topic) (messages.Epochs, error) {
	earlier := t.Start.LastEpochs
	if t.Mirror == "" {
		return earlier, nil
	}
	tps := partitionsOf(t)
	states, err := n.Partitions.ReadStates(ctx, t.Mirror, tps)
	if err != nil {
		return nil, err
	}
	epochs := make(messages.Epochs, len(tps))
	for i, tp := range tps {
		s, ok := states[tp]
		if ok && s.State != messages.StateStopped && s.State != messages.StateUnknown {
			return nil, fmt.Errorf("%w: %s is %s, it must be STOPPED", messages.ErrInvalidMirrorStates, tp, s.State)
		}
		epochs[i] = earlier.At(tp.Partition)
		if ok {
			epochs[i] = max(epochs[i], s.LastMirrorEpoch, s.LeaderEpoch-1)
		}
	}
	return epochs, nil
}

func partitionsOf(topics ...*metadata.Topic) (partitions []messages.TopicPartition) {
	for _, t := range topics {
		for i := range int32(len(t.Partitions)) {
			partitions = append(partitions, messages.TopicPartition{Topic: t.Name, Partition: i})
		}
	}
	return partitions
}

// CheckDelete checks that a mirror may be deleted: every partition of its topics must be STOPPED or
// have no state. It returns the last mirror epochs by topic. The caller must keep them after the
// deletion, for a later failback.
func (n *Node) CheckDelete(ctx context.Context, mirrorName string) (map[string]messages.Epochs, error) {
	epochs := map[string]messages.Epochs{}
	for _, t := range n.config.Store.Image().TopicsOfMirror(mirrorName) {
		var err error
		if epochs[t.Name], err = n.LastMirrorEpochs(ctx, t); err != nil {
			return nil, err
		}
	}
	return epochs, nil
}

// planLocalPartitions determines what a start would truncate from each requested partition that
// this node leads.
func (n *Node) planLocalPartitions(ctx context.Context, r planRequest) ([]messages.PlannedStart, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, planTimeout,
		fmt.Errorf("%w within %s", actors.ErrSourceTimeout, planTimeout))
	defer cancel()
	if err := n.config.Replicas.WaitApplied(ctx, r.MetadataOffset); err != nil {
		return nil, err
	}
	var rows []messages.PlannedStart
	for _, name := range slices.Sorted(maps.Keys(r.Topics)) {
		if t := n.config.Store.Image().Topic(name); t != nil {
			for i, p := range t.Partitions {
				if p.Leader == n.config.Node {
					rows = append(rows, newPlannedStart(name, int32(i)))
				}
			}
		}
	}
	parallel.For(len(rows), planParallelism, func(i int) {
		if err := n.Partitions.PlanStart(ctx, r.Mirror, r.Topics[rows[i].Topic], &rows[i]); err != nil {
			rows[i].Unknown = true
			rows[i].Reason = err.Error()
		}
	})
	return rows, nil
}

func newPlannedStart(topic string, index int32) messages.PlannedStart {
	return messages.PlannedStart{
		Topic:           topic,
		Partition:       index,
		LogEnd:          messages.NoOffset,
		TruncateTo:      messages.NoOffset,
		Records:         -1,
		Bytes:           -1,
		LastMirrorEpoch: messages.NoEpoch,
	}
}

// PlanStart is a dry run of cmd: it reports what the start would truncate and changes nothing. The
// result lists the partitions that this node leads, the partitions that do not exist locally yet,
// and all partitions of topics that are refused before their logs are compared.
func (n *Node) PlanStart(ctx context.Context, cmd messages.StartMirrorTopics) ([]messages.PlannedStart, error) {
	image := n.config.Store.Image()
	var err error
	if cmd.Topics, err = n.selectTopics(ctx, image, cmd); err != nil {
		return nil, err
	}
	request, checks := n.prepareStart(ctx, image, cmd)
	rows, err := n.planLocalPartitions(ctx, request)
	for i, source := range cmd.Topics {
		first := int32(0)
		if _, planned := request.Topics[source.Name]; planned {
			first = int32(len(image.Topic(source.Name).Partitions))
		}
		for p := first; p < source.NumPartitions; p++ {
			row := newPlannedStart(source.Name, p)
			row.Refused = checks[i].Err != nil
			if row.Refused {
				row.Reason = checks[i].Err.Error()
			} else {
				row.TruncateTo = 0
				row.Records = 0
				row.Bytes = 0
				row.Reason = "new partition"
			}
			rows = append(rows, row)
		}
	}
	return rows, err
}

// selectTopics lists the source topics that the start request cmd applies to, according to the
// request's and the mirror's patterns. If the source does not respond, it applies the patterns to
// the mirror's stopped topics instead.
func (n *Node) selectTopics(
	ctx context.Context, image *metadata.Image, cmd messages.StartMirrorTopics,
) ([]messages.MirrorTopic, error) {
	m := image.Mirror(cmd.Mirror)
	if m == nil {
		return nil, fmt.Errorf("%w: %s", messages.ErrUnknownMirror, cmd.Mirror)
	}
	selector, err := m.Patterns().StartSelector(cmd.Include, cmd.Exclude)
	if err != nil {
		return nil, err
	}
	topics, err := n.listSource(ctx, cmd.Mirror, selector)
	if err == nil {
		return topics, nil
	}
	for _, t := range image.TopicsOfMirror(cmd.Mirror) {
		if t.Desired == messages.DesiredStopped && selector.Discovers(t.Name) {
			topics = append(topics, messages.MirrorTopic{Name: t.Name, NumPartitions: int32(len(t.Partitions))})
		}
	}
	if len(topics) == 0 {
		return nil, err
	}
	return topics, nil
}

// SourceTopics lists the source topics that match the patterns, except internal ones.
func (n *Node) SourceTopics(ctx context.Context, mirrorName string, patterns []string) ([]messages.MirrorTopic, error) {
	selector, err := messages.TopicPatterns{Include: patterns}.Compile()
	if err != nil {
		return nil, err
	}
	return n.listSource(ctx, mirrorName, selector)
}

func (n *Node) listSource(
	ctx context.Context, mirrorName string, selector messages.TopicSelector,
) ([]messages.MirrorTopic, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, loopCheckTimeout, actors.ErrSourceTimeout)
	defer cancel()
	var listed fetch.Cluster
	source, err := n.Mirrors.Client().Source(ctx, mirrorName)
	if err == nil {
		listed, err = source.Topics(ctx, nil)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: list the topics of the source of mirror %s: %w",
			messages.ErrTimedOut, mirrorName, err)
	}
	var topics []messages.MirrorTopic
	for name, t := range listed.Topics {
		if t.Err == nil && selector.Discovers(name) {
			topics = append(topics, messages.MirrorTopic{Name: name, ID: t.ID, NumPartitions: int32(len(t.Partitions))})
		}
	}
	return topics, nil
}

// CopiedEnds returns, by topic, where the mirrored records of each partition ended when it was stopped. A partition
// that is not STOPPED has the zero value. The topics must belong to the mirror.
func (n *Node) CopiedEnds(
	ctx context.Context, mirror string, topics []*metadata.Topic,
) (map[string][]messages.CopiedEnd, error) {
	partitions := partitionsOf(topics...)
	states, err := n.Partitions.ReadStates(ctx, mirror, partitions)
	if err != nil {
		return nil, err
	}
	ends := map[string][]messages.CopiedEnd{}
	for _, tp := range partitions {
		var end messages.CopiedEnd
		if s, stored := states[tp]; stored && s.State == messages.StateStopped {
			end = messages.CopiedEnd{Offset: s.Progress.End, Epoch: s.LastMirrorEpoch}
		}
		ends[tp.Topic] = append(ends[tp.Topic], end)
	}
	return ends, nil
}

// OffsetsAt returns when the group offsets that are in effect were read from the source. It is zero unless this node
// coordinates the mirror and has copied them.
func (n *Node) OffsetsAt(mirror string) time.Time { return n.Mirrors.Progress(mirror).InEffect }
