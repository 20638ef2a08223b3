package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/actors"
	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/invariant"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

const (
	// requestItemsMax limits the partitions or ACLs in one request.
	requestItemsMax = 2000
	// parallelCommits limits the groups whose offsets are committed at once.
	parallelCommits = 32
)

// execute carries out an action and fills in its results.
func (r *run) execute(ctx context.Context, action feed.Action) {
	if point := transitionOf(action); point != "" && r.first.Return != nil {
		actors.FaultPoint("return", point, "before")
		defer actors.FaultPoint("return", point, "after")
	}
	switch a := action.(type) { // these can take long, so they set a timeout for each step
	case *feed.Adopt:
		a.Err = r.adopt(ctx, a)
	case *feed.SaveTopics:
		r.saveTopics(ctx, a)
	case *feed.Compare:
		r.compare(ctx, a)
	case *feed.CheckPrefixes:
		r.checkPrefixes(ctx, a)
	case *feed.Verify:
		a.Err = r.verify(ctx, a)
	case *feed.RaiseEpochs:
		r.raiseEpochs(ctx, a)
	case *feed.CheckReturn, *feed.SettleLogs, *feed.CopyGroups, *feed.Inspect, *feed.CopyAccess:
		r.executeForReturn(ctx, action)
	default:
		r.executeBriefly(ctx, action)
	}
}

func (r *run) executeBriefly(ctx context.Context, action feed.Action) {
	ctx, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
	defer cancel()
	var err error
	switch a := action.(type) {
	case *feed.Store:
		err = r.job.Store(ctx, a.Change).Err
	case *feed.StoreLineages:
		r.storeLineages(ctx, a)
	case *feed.StartGuest:
		err = r.broker.Start(ctx)
	case *feed.StopGuest:
		r.broker.Stop(true)
		if a.Registered {
			err = r.conn.Controller.Unregister(ctx, r.first.Guest.BrokerID)
		}
	case *feed.Place:
		err = r.place(ctx, a)
	case *feed.Steer:
		r.steer(ctx, a)
	case *feed.Follow:
		for ends := range slices.Chunk(a.Ends, requestItemsMax) {
			a.Errs = append(a.Errs, r.conn.Cluster.Follow(ctx, r.broker.State().Registration, ends)...)
		}
	case *feed.DeleteTopics:
		err = r.deleteTopics(ctx, a)
	case *feed.SetConfigs:
		err = cmp.Or(r.setConfigs(ctx, &a.Outcome, a.Locks), r.setConfigs(ctx, &a.Outcome, a.Others))
	case *feed.Unlock:
		err = r.unlock(ctx, a)
	case *feed.ReadGroups:
		err = r.readGroups(ctx, a)
	case *feed.SurveyGroups:
		err = r.surveyGroups(ctx, a)
	case *feed.ReadSyncs:
		err = r.readSyncs(ctx, a)
	case *feed.CompareGroups:
		err = r.compareGroups(ctx, a)
	case *feed.Commit:
		r.commit(ctx, a)
	case *feed.ReadOriginals:
		a.Originals, err = r.conn.Cluster.Originals(ctx)
		err = ignoreDeniedOriginals(r.first.Target, err)
	case *feed.StoreOriginals:
		err = r.storeOriginals(ctx, a)
	case *feed.DeleteOriginals:
		view, _ := r.view.Snapshot()
		err = r.conn.Cluster.DeleteOriginals(ctx, view)
	case *feed.ReadEpochs:
		err = r.readEpochs(ctx, a)
	case *feed.ReadAccess:
		err = r.readAccess(ctx, a)
	case *feed.ChangeAccess:
		err = r.changeAccess(ctx, a)
	default:
		err = fmt.Errorf("unknown action %T", action)
	}
	action.Result().Err = err
}

func (r *run) storeLineages(ctx context.Context, a *feed.StoreLineages) {
	var partitions []messages.TargetPartition
	for _, p := range a.Partitions {
		// The node that reads the partition may change only if the new node's log cleaner has not removed a tombstone
		// that the rest of the copy needs.
		local, err := r.node.Replicas.Get(p.TopicPartition())
		startsAgain := p.From == messages.NoOffset
		hasTombstones := func() bool { return err == nil && local.InSync() && local.Log().PurgedTo() <= p.From }
		if startsAgain || hasTombstones() {
			p.Reader = r.node.ReaderOf(p.TopicPartition())
		}
		partitions = append(partitions, p.TargetPartition)
	}

	topicOf := func(p messages.TargetPartition) string { return p.Topic }
	inRequests(&a.Outcome, partitions, topicOf, func(part []messages.TargetPartition) []error {
		out := r.job.Store(ctx, messages.ChangeTarget{Partitions: part})
		errs := slices.Repeat([]error{out.Err}, len(part))
		for i, item := range out.Items {
			errs[i] = cmp.Or(out.Err, item.Err)
		}
		return errs
	})
}

// inRequests sends items in as many requests as they need, and records their errors.
func inRequests[T any](o *feed.Outcome, items []T, topicOf func(T) string, send func([]T) []error) {
	for part := range slices.Chunk(items, requestItemsMax) {
		for i, err := range send(part) {
			o.Fail(topicOf(part[i]), err)
		}
	}
}

func (r *run) reassign(ctx context.Context, o *feed.Outcome, assignments []kraft.Assignment) {
	inRequests(o, assignments, func(a kraft.Assignment) string { return a.Topic },
		func(part []kraft.Assignment) []error { return r.conn.Controller.Reassign(ctx, part) })
}

func (r *run) place(ctx context.Context, a *feed.Place) (err error) {
	if len(a.Create) > 0 {
		a.ByTopic, err = r.conn.Controller.CreateTopics(ctx, a.Create, messages.TargetLock(), false)
	}
	if err != nil || len(a.Grow)+len(a.Join) == 0 {
		return err
	}
	return r.broker.WhileUncordoned(ctx, func() {
		for _, g := range a.Grow {
			a.Fail(g.Topic, r.conn.Controller.CreatePartitionsOn(ctx, g.Topic, g.Count, g.Replicas))
		}
		r.reassign(ctx, &a.Outcome, a.Join)
	})
}

func (r *run) steer(ctx context.Context, a *feed.Steer) {
	r.reassign(ctx, &a.Outcome, a.Reassign)

	elect := func(part []messages.TopicPartition) []error { return r.conn.Controller.ElectPreferred(ctx, part) }
	inRequests(&a.Outcome, a.Elect, func(tp messages.TopicPartition) string { return tp.Topic }, elect)

	alter := func(part []kraft.ISRChange) []error {
		return r.conn.Controller.AlterISR(ctx, r.broker.State().Registration, part)
	}
	inRequests(&a.Outcome, a.ISR, func(c kraft.ISRChange) string { return c.Current.Topic }, alter)
}

// localReader returns a reader for the headers of single local batches. It may read from any node's replica.
func localReader(ctx context.Context, node *guest.Service, c feed.Comparison) feed.LocalReader {
	return func(offset int64) ([]byte, error) {
		read, err := readCopy(ctx, node, c.Stored, guest.ReadRequest{
			Offset:     offset,
			End:        c.Log.End,
			MaxBytes:   1,
			AtLeastOne: true,
			Reader:     messages.NoNode,
			Generation: &c.Log.Generation,
		})
		if err != nil {
			return nil, err
		}
		defer read.release()
		return slices.Clone(read.batches[:min(len(read.batches), batch.HeaderSize)]), nil
	}
}

func (r *run) verify(ctx context.Context, a *feed.Verify) error {
	if r.throttle.Delay(r.stored().Throttle(), r.node.Clock.Now()) > 0 {
		return nil
	}

	timeout := guest.StatusTimeout
	if a.Patient {
		timeout = guest.PlanTimeout
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, messages.ErrTimedOut)
	defer cancel()

	theirs, err := r.conn.Cluster.Read(ctx, a.Host, a.From, feed.VerifyBytes)
	if errors.Is(err, targets.ErrOutOfRange) { // the target has its own retention
		a.Next, err = r.conn.Cluster.LogStart(ctx, a.Host)
		return err
	}
	if err != nil {
		return err
	}

	r.throttle.Charge(len(theirs), r.node.Clock.Now())
	ours, err := readCopy(ctx, r.node, a.Stored, guest.ReadRequest{
		Offset:     a.From,
		End:        a.End,
		MaxBytes:   feed.VerifyBytes,
		AtLeastOne: true,
		Reader:     messages.NoNode,
		Generation: &a.Log.Generation,
	})
	if err != nil {
		return err
	}
	defer ours.release()
	a.Check(ours.batches, theirs)
	return nil
}

func (r *run) deleteTopics(ctx context.Context, a *feed.DeleteTopics) error {
	errs, err := r.conn.Controller.DeleteTopics(ctx, slices.Collect(maps.Values(a.IDs)))
	for name, id := range a.IDs {
		a.Fail(name, errs[id])
	}
	return err
}

func (r *run) setConfigs(ctx context.Context, o *feed.Outcome, changes feed.ConfigChanges) error {
	return kraft.SplitByTopic(r.conn.Controller.SetConfigs(ctx, changes, false), o.Fail)
}

func (r *run) unlock(ctx context.Context, a *feed.Unlock) error {
	invariant.Reached("target.unlock.before")
	r.early.beforeUnlock(a.Topics)
	if err := r.setConfigs(ctx, &a.Outcome, a.Changes); err != nil {
		return err
	}
	return kraft.SplitByTopic(r.conn.Cluster.CheckWritable(ctx, a.Leaders), a.Fail)
}

func (r *run) readGroups(ctx context.Context, a *feed.ReadGroups) (err error) {
	if a.AskSynced {
		// The next sync cycle asks again.
		a.Synced, _ = guest.CallNode(ctx, r.node, syncedCall, r.coordinator(), r.first.Mirror)
	}
	a.Groups, err = r.node.ReadGroups(ctx, a.Topics)
	return err
}

// coordinator returns the node that coordinates the mirror, or NoNode.
func (r *run) coordinator() messages.NodeID {
	return coordinatorOf(r.node.Store.Image(), r.first.Mirror)
}

func coordinatorOf(image *metadata.Image, mirror string) messages.NodeID {
	t := image.Topic(messages.MirrorStateTopic)
	if t == nil {
		return messages.NoNode
	}
	return t.Partitions[messages.CoordinatorShard(mirror, int32(len(t.Partitions)))].Leader
}

// listSyncedTopics returns the sorted topics of a mirror whose group offsets have been copied from the source. It
// returns none unless this node coordinates the mirror, and every group that has offsets on the source also has offsets
// on this cluster.
func (s *Service) listSyncedTopics(_ context.Context, mirror string) (synced []string, _ error) {
	report := s.config.Mirrors.Report(mirror)
	if report == nil {
		return nil, nil
	}
	if _, lacking := protection.Find(report.Findings, protection.KindFirstOffsets); lacking {
		return nil, nil
	}
	for _, t := range s.node.Store.Image().TopicsOfMirror(mirror) {
		if s.config.Mirrors.OffsetsCurrent(t) {
			synced = append(synced, t.Name)
		}
	}
	slices.Sort(synced)
	return synced, nil
}

func (r *run) surveyGroups(ctx context.Context, a *feed.SurveyGroups) error {
	listed, err := r.conn.Cluster.Groups(ctx)
	if err != nil {
		return err
	}
	a.Active = map[string]bool{}
	for _, g := range listed {
		a.Active[g.Name] = hasMembers(g)
	}
	a.Offsets = r.conn.Cluster.OffsetsOf(ctx, a.ReadBack)
	// A group that cannot be read must not delay a handover. It is committed again, which reports a lasting error.
	a.Pending, _ = r.conn.Cluster.PendingGroups(ctx, a.ReadBack)
	return nil
}

func hasMembers(g fetch.SourceGroup) bool { return g.State != "Empty" && g.State != "Dead" }

func (r *run) commit(ctx context.Context, a *feed.Commit) {
	a.Errs = make([]error, len(a.Groups))
	parallel.For(len(a.Groups), parallelCommits, func(i int) {
		switch g := a.Groups[i]; {
		case !r.view.CurrentAt(r.node.Clock.Now().Add(-feed.ViewAgeMax)): // the earlier commits were slow
			a.Errs[i] = messages.ErrTimedOut
		case g.Share:
			a.Errs[i] = r.conn.Cluster.SetShareOffsets(ctx, g.Name, g.Offsets)
		default:
			a.Errs[i] = r.conn.Cluster.Commit(ctx, g.Name, g.Offsets)
		}
	})
}

func (r *run) storeOriginals(ctx context.Context, a *feed.StoreOriginals) error {
	var offsets []kraft.GroupOffset
	for name, original := range a.Originals {
		offsets = append(offsets, original.Offset(name, a.IDs[name]))
	}
	err := r.conn.Cluster.Commit(ctx, messages.OriginalsGroup, offsets)
	return kraft.SplitByTopic(ignoreDeniedOriginals(r.first.Target, err), a.Fail)
}

func (r *run) readAccess(ctx context.Context, a *feed.ReadAccess) (err error) {
	view, _ := r.view.Snapshot()
	reader := accessReader{node: r.node, conn: r.conn, view: view, target: r.stored()}
	if a.AccessViews, err = reader.read(ctx, a.Topics); err != nil {
		return err
	}
	acls := summarizeACLs(a.AccessViews, reader.target.Copies)
	r.observe(func(o *observations) {
		a.Transactional = o.transactional
		o.acls = acls
		o.updateStandby()
	})
	return nil
}

func (r *run) changeAccess(ctx context.Context, a *feed.ChangeAccess) (err error) {
	for part := range slices.Chunk(a.Create, requestItemsMax) {
		if err == nil {
			err = r.conn.Controller.CreateACLs(ctx, part)
		}
	}
	for part := range slices.Chunk(a.Delete, requestItemsMax) {
		// Delete only if all creations have succeeded, because a resource without ACLs may be open to everyone.
		if err == nil {
			err = r.conn.Controller.DeleteACLs(ctx, part)
		}
	}
	return cmp.Or(err, r.conn.Controller.Set(ctx, a.Settings))
}
