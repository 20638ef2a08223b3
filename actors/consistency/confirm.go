package consistency

// This file answers a producer of the source that repeats its commit on this cluster after a stop.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors/partition"
	"kagami/cluster/bus"
	"kagami/fsm/cut"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

const readWitnesses bus.Method[partition.WitnessRequest, []partition.WitnessReport] = "points.witnesses"

const (
	// confirmTimeout is below the default request timeouts of clients. Their retry continues the search.
	confirmTimeout = 10 * time.Second
	// lossCheckTimeout is how long after its stop a switchover may take to report that nothing was lost.
	lossCheckTimeout = 30 * time.Second
	// The search first reads firstDepth batches of each partition. While the result is undecided, it repeats with
	// depthFactor times as many.
	firstDepth  = 256
	depthFactor = 4
)

// ConfirmCommit reports whether the stopped mirror topics hold the last transaction of a source's producer as
// committed. After an error, the client should retry.
func (m *Manager) ConfirmCommit(ctx context.Context, end txns.End) (bool, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, confirmTimeout, messages.ErrTimedOut)
	defer cancel()
	if m.config.Image().HasIssuedProducerID(end.Producer.ID) {
		return false, nil
	}
	log := m.config.Log.Named("consistency").With(zap.String("transactional_id", end.TransactionalID()),
		zap.Int64("producer_id", end.Producer.ID), zap.Int16("producer_epoch", end.Epoch))
	q := partition.WitnessRequest{Producer: end.Producer, Depth: firstDepth}
	for {
		image := m.config.Image()
		sources := stoppedSources(image)
		if len(sources) == 0 {
			return false, nil
		}
		q.Mirrors = slices.Sorted(maps.Keys(sources))
		bySource, err := m.gatherWitnesses(ctx, image, sources, q)
		if errors.Is(err, messages.ErrCoordinatorLoading) && m.config.Clock.Sleep(ctx, retryDelay) == nil {
			continue
		}
		if err != nil {
			log.Warn("cannot tell yet whether the copy holds a transaction of the source; "+
				"its producer gets a retriable error", zap.Error(err))
			return false, fmt.Errorf("%w: the search of the stopped mirror topics for the transaction has not finished",
				messages.ErrCoordinatorLoading)
		}
		verdict, reason := judgeSources(bySource, end.Producer)
		if verdict == cut.Confirmed && m.isDeniedBySource(ctx, sources, bySource, end) {
			verdict = cut.Uncommitted
			reason = "the source reports it as open or aborted"
		}
		switch {
		case verdict == cut.Confirmed:
			log.Info("confirmed the repeated commit of a transaction of the source")
			return true, nil
		case verdict != cut.Undecided:
			log.Warn("refused the commit of a transaction that did not begin on this cluster; "+
				"restore a job from an earlier checkpoint", zap.String("reason", reason))
			return false, nil
		}
		q.Depth *= depthFactor
	}
}

// isDeniedBySource reports whether the source from which the producer's records were copied has the transaction as open
// or aborted. With transaction version 1, the request may refer to a later transaction that has no records in the
// stopped topics, and only the source knows of that one.
func (m *Manager) isDeniedBySource(
	ctx context.Context, sources map[string]string, bySource map[string][]partition.WitnessReport, end txns.End,
) bool {
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), sourceTimeout, messages.ErrTimedOut)
	defer cancel()
	for _, mirror := range slices.Sorted(maps.Keys(sources)) {
		hasUnbumpedRuns := func(r partition.WitnessReport) bool { return r.Runs > 0 && !r.Bumped }
		if !slices.ContainsFunc(bySource[sources[mirror]], hasUnbumpedRuns) {
			continue
		}
		denied, _ := await(ctx, func() (bool, error) { // without a response, the copy decides
			source, err := m.config.Mirrors.Client().Source(ctx, mirror)
			if err != nil {
				return false, err
			}
			return source.DeniesCommit(ctx, end.TransactionalID(), end.Producer.ID, end.Epoch)
		})
		if denied {
			return true
		}
	}
	return false
}

// stoppedSources maps mirrors to their source clusters. It includes only the sources of which some topic has been
// stopped.
func stoppedSources(image *metadata.Image) map[string]string {
	sources := map[string]string{}
	stopped := map[string]bool{}
	for _, mirror := range image.Mirrors() {
		source := image.SourceOf(mirror.Name)
		sources[mirror.Name] = source
		stopped[source] = stopped[source] || slices.ContainsFunc(image.TopicsOfMirror(mirror.Name), isStopped)
	}
	maps.DeleteFunc(sources, func(_, source string) bool { return !stopped[source] })
	return sources
}

func isStopped(t *metadata.Topic) bool { return t.Desired == messages.DesiredStopped }

// isSwitchingOver reports whether a switchover is still checking that the stop has lost nothing.
func (m *Manager) isSwitchingOver(stop messages.TopicStop) bool {
	return stop.Switchover && !stop.Retired && m.config.Clock.Now().Sub(time.UnixMilli(stop.At)) < lossCheckTimeout
}

// gatherWitnesses returns the reports of the mirrors' partitions, by source cluster. It fails unless all stopped
// partitions respond.
func (m *Manager) gatherWitnesses(
	ctx context.Context, image *metadata.Image, sources map[string]string, q partition.WitnessRequest,
) (map[string][]partition.WitnessReport, error) {
	var topics []*metadata.Topic
	leaders := map[messages.NodeID]bool{}
	lastStop := map[string]int64{} // by source cluster
	for _, mirror := range q.Mirrors {
		for _, t := range image.TopicsOfMirror(mirror) {
			if m.isSwitchingOver(t.Stop) {
				return nil, fmt.Errorf("%w: the switchover of topic %s has not finished",
					messages.ErrCoordinatorLoading, t.Name)
			}
			topics = append(topics, t)
			lastStop[sources[mirror]] = max(lastStop[sources[mirror]], t.Stop.At)
			for _, p := range t.Partitions {
				leaders[p.Leader] = true
			}
		}
	}
	delete(leaders, messages.NoNode)
	nodes := slices.Sorted(maps.Keys(leaders))
	responses := make([][]partition.WitnessReport, len(nodes))
	errs := make([]error, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) {
		responses[i], errs[i] = readWitnesses.Call(ctx, m.config.Bus, nodes[i], q)
	})
	reports := map[messages.TopicPartition]partition.WitnessReport{}
	for _, r := range slices.Concat(responses...) {
		reports[r.TopicPartition] = r
	}
	bySource := map[string][]partition.WitnessReport{}
	for _, t := range topics {
		for index := range int32(len(t.Partitions)) {
			if !t.Stop.Covers(index) {
				break
			}
			tp := messages.TopicPartition{Topic: t.Name, Partition: index}
			r := reports[tp] // a partition that does not respond covers nothing
			if isStopped(t) && !r.Stopped {
				return nil, errors.Join(errors.Join(errs...),
					fmt.Errorf("partition %s has no leader or has not finished its stop", tp))
			}
			// A topic that was retired at an earlier stop is not expected to have the source's later records, so it
			// counts as complete. That does not apply to the topics of the last stop, because retiring them does not
			// undo their loss.
			if t.Stop.Retired && t.Stop.At < lastStop[sources[t.Mirror]] && r.Runs == 0 {
				r.Complete = true
			}
			bySource[sources[t.Mirror]] = append(bySource[sources[t.Mirror]], r)
		}
	}
	return bySource, nil
}

// judgeSources returns the verdict and its reason. A request does not say which cluster its producer ID is from, so a
// commit is confirmed only if no other source can have lost a transaction with that ID.
func judgeSources(bySource map[string][]partition.WitnessReport, p txns.Producer) (cut.Verdict, string) {
	verdict := cut.NotCopied
	rivals := 0
	for _, source := range slices.Sorted(maps.Keys(bySource)) {
		var witnesses []cut.Witness
		lossy := false
		for _, r := range bySource[source] {
			witnesses = append(witnesses, r.Witness)
			lossy = lossy || (r.Transactional && !r.Complete)
		}
		v := cut.Judge(witnesses)
		if v != cut.Confirmed && v != cut.Undecided && v != cut.NotCopied {
			return v, v.String()
		}
		if v != cut.Confirmed && lossy && p.ID < messages.KagamiProducerIDMin {
			rivals++
		}
		if v != cut.NotCopied && verdict != cut.Confirmed {
			verdict = v
		}
	}
	if verdict == cut.Confirmed && rivals > 0 {
		return cut.MaybeLater, "topics of several source clusters have failed over, and the producer ID may belong " +
			"to any of them"
	}
	return verdict, verdict.String()
}
