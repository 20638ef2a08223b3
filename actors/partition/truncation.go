package partition

import (
	"context"
	"errors"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/fsm"
	"kagami/messages"
)

// truncateToSource performs LOG_TRUNCATION: it blocks appends and truncates the log to the prefix
// that the log shares with the source. grant names the operator who permits the removal of local
// records, after a recover request with --force. If grant is nil, the principal and --force flag of
// the topic's start request are used.
func (w worker) truncateToSource(ctx context.Context, work uint32, grant *removalGrant) fsm.Input {
	if err := w.withDiskSlot(ctx, func() error { return w.sealAtLogEnd(ctx) }); err != nil {
		return failureInput(work, "seal", err)
	}

	source := w.manager.config.Source
	image := w.manager.image.Load()
	t := image.Topic(w.tp.Topic)
	if t == nil {
		return nil // the topic was deleted and the actor is stopping
	}
	if grant == nil {
		grant = startGrant(t.Start.Principal, t.Start.Forced)
	}

	force := grant.hold == messages.HoldLocalRecords
	mirrors, err := source.SourceMirrors(ctx, w.mirror)
	if err == nil {
		err = mirrors.CheckLoop(t.Name)
	}
	if errors.Is(err, fetch.ErrMirrorLoop) {
		// The source is itself mirroring this topic. Have later metadata refreshes check whether it
		// has stopped doing so.
		source.Suspect(w.mirror, t.Name, true)
	}
	if err != nil && !errors.Is(err, fetch.ErrLoopUnknown) {
		return failureInput(work, "describe the source's mirrors", err)
	}

	if t.Start.ByReversal() {
		return w.replaceLog(ctx, work, *t.Start.Reversal, grant)
	}

	facts := StartFacts{Force: force, Unknown: LoopCheckFailure(err, force), KeepBelow: t.StartOffsets()}
	facts.Own = t.Start.LastEpochs
	facts.Source = mirrors.LastMirrorEpochs(w.mirror, image.ClusterID(), t.Name, len(t.Partitions))
	facts.Reached = mirrors.ReachedEpochs(w.mirror, image.ClusterID(), t.Name, len(t.Partitions))
	facts.Rewound = mirrors.IsRewound(w.mirror, image.ClusterID(), t.Name)
	if h := image.Return(w.mirror); h != nil && t.Start.AfterReturn {
		if p, ok := h.Partitions[w.tp]; ok && h.Step() == messages.ReturnReleasing {
			facts.ReturnedFrom = &p.CopyFrom
		}
	}

	plan, err := w.planTruncation(ctx, facts)
	if err == nil && plan.dataRecords > 0 {
		// Before removing data, verify that the source topic has the same topic id.
		_, err = source.SourceEpoch(ctx, w.mirror, w.tp)
	}
	if err != nil {
		return failureInput(work, "compare the log with the source", err)
	}
	if start := facts.KeepBelow.At(w.tp.Partition); start > 0 && w.replica.State().End == 0 && !force {
		why := messages.Removal{
			Reason: messages.RemovalSourceGap,
			Detail: "the start position leaves out older records",
		}
		if _, err := w.newSink(nil).RestartAt(ctx, start, why); err != nil {
			return failureInput(work, "move to the start position", err)
		}
		return fsm.Truncated{Work: work}
	}

	var truncation fetch.Truncation
	if w.replica.State().End > plan.offset {
		truncation, err = w.newSink(grant).truncateInTurn(ctx, plan.offset, plan.why)
	}
	if err != nil {
		return failureInput(work, "truncate", err)
	}

	if facts.IsFailback(w.tp.Partition) {
		w.noteFailback(mirrors.Stopped(w.mirror, image.ClusterID(), w.tp))
	}
	return fsm.Truncated{Work: work, Truncation: fsm.Truncation(truncation)}
}

// sealAtLogEnd puts the log in sealed mode, which blocks mirrored and client appends and records
// the current log end as the offset at which mirroring ended.
//
// A log that is already sealed would keep its old offset, so it is unsealed first. Otherwise the
// next failover would find the previous failover's MIRROR_PID_RESET above that offset, take it for
// its own, and not write a new one.
func (w worker) sealAtLogEnd(ctx context.Context) error {
	if w.replica.State().Mode == messages.ModeSealed {
		if _, err := w.replica.SetMode(ctx, messages.ModeMirroring); err != nil {
			return err
		}
	}
	_, err := w.replica.SetMode(ctx, messages.ModeSealed)
	return err
}

// awaitReplicas polls until enough replicas have applied the truncation.
func (w worker) awaitReplicas(ctx context.Context, work uint32) fsm.Input {
	began := w.manager.config.Clock.Now()
	logged := fsm.Convergence{}
	for {
		state := fsm.Convergence{Assigned: w.replicas}
		waited := w.manager.config.Clock.Now().Sub(began)
		if w.manager.config.Convergence != nil {
			state = w.manager.config.Convergence(w.tp, waited)
		}
		if state.Done() {
			return fsm.Converged{Work: work, Convergence: state}
		}
		if state != logged && waited >= convergeLogAfter {
			w.manager.config.Log.Info("waiting for replicas to apply the truncation",
				zap.String(messages.FieldTopic, w.tp.Topic), zap.Int32(messages.FieldPartition, w.tp.Partition),
				zap.Int("assigned", state.Assigned), zap.Int("in_sync", state.InSync),
				zap.Int("truncated", state.AssignedTruncated), zap.Int("min_in_sync", state.MinInSync),
				zap.Bool("requires_all_replicas", state.Unclean))
			logged = state
		}
		if w.manager.config.Clock.Sleep(ctx, convergeDelay) != nil {
			return nil
		}
	}
}
