package feed

// This file carries out the feed's actions in the simulation.

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

// execute carries out an action that concerns this cluster, or passes it on to Kafka.
func (s *simulation) execute(action Action) (err error) {
	switch a := action.(type) {
	case *Store:
		return s.store(a.Change)
	case *StoreLineages:
		for _, p := range a.Partitions {
			a.Fail(p.Topic, s.store(messages.ChangeTarget{Partitions: []messages.TargetPartition{p.TargetPartition}}))
		}
	case *SettleLogs:
		s.settleLogs(a)
	case *CheckReturn, *CopyGroups, *CopyAccess, *Inspect:
		return s.executeForReturn(a)
	case *StartGuest:
		s.guest.Running = true
	case *CheckPrefixes:
		for _, c := range a.Partitions {
			c.Checked = true
			c.Intact, c.Err = c.StillHas(s.localReader(c.Comparison), *c.Prefix)
			if s.comparesOne {
				break
			}
		}
	case *Compare:
		for _, c := range a.Partitions {
			s.compare(c)
			if s.comparesOne {
				break
			}
		}
	case *ReadGroups:
		a.Synced = slices.DeleteFunc(slices.Clone(a.Topics), func(name string) bool { return s.unsynced[name] })
		a.Groups = s.localGroups(a.Topics)
	case *ReadSyncs:
		a.Syncs = Syncs{OffsetsAt: s.sourceSeenAt().Add(-time.Second), WithoutPoint: s.withoutPoint}
		a.Groups = s.localGroups(a.GroupsOf)
	default:
		if s.cutOff {
			return errUnreachable
		}
		return s.executeOnKafka(action)
	}
	return err
}

func (s *simulation) compare(c *HostComparison) {
	for _, host := range c.Hosts {
		found := Compared{Err: errUnreachable}
		if !s.cutOff && s.kafka.brokers[host.Broker].Live() && host.TopicPartition != s.incomparable {
			found = c.With(s.localReader(c.Comparison), s.kafka.log(host).committed())
		}
		c.Found = append(c.Found, found)
	}
}

func (s *simulation) localGroups(topics []string) []targets.Group {
	if !slices.Contains(topics, input.Topic) || s.groupIsUnknown {
		return nil
	}
	return []targets.Group{{Name: group, Offsets: []targets.GroupOffset{{TopicPartition: input, Offset: s.offset}}}}
}

func (s *simulation) targetGroups() []targets.Group {
	offsets := []targets.GroupOffset{{TopicPartition: input, Offset: s.kafka.offsets[input]}}
	return []targets.Group{{Name: group, Active: s.hasMembers, Offsets: offsets}}
}

// store makes a change like the controller.
func (s *simulation) store(c messages.ChangeTarget) error {
	if s.stored.Phase.Ended() || (c.IfRevision != nil && *c.IfRevision != s.stored.Revision) {
		return errRejected
	}
	next := &metadata.Target{
		Target: s.stored.Target, Partitions: maps.Clone(s.stored.Partitions), Copies: maps.Clone(s.stored.Copies),
	}
	for _, p := range c.Partitions {
		if p.Epoch() <= next.Partitions[p.TopicPartition()].Epoch() {
			return errRejected
		}
		next.Partitions[p.TopicPartition()] = p
	}
	for _, change := range c.Copies {
		next.Copies[change.TargetCopy] = change.State
		if change.State == "" {
			delete(next.Copies, change.TargetCopy)
		}
	}
	if c.Topics != nil {
		next.Topics = c.Topics
	}
	next.Adopted = withAdopted(next.Adopted, c.Adopted)
	next.CaughtUp = next.CaughtUp || c.CaughtUp
	if c.Topics != nil || c.Phase != "" || c.CaughtUp {
		next.Phase = cmp.Or(c.Phase, next.Phase)
		next.Revision = next.Revision + 1
	}
	maps.DeleteFunc(next.Partitions, func(tp messages.TopicPartition, _ messages.TargetPartition) bool {
		return metadata.EndsLineages(s.stored.Named(tp.Topic), next.Named(tp.Topic))
	})
	next.Notes = slices.Concat(next.Notes, c.Notes)
	s.stored = next
	if s.isReturn() {
		s.storeReturn(c.Return)
		return nil
	}
	for _, t := range s.topics {
		if !next.Feeds() && next.Named(t.Name).Stage == messages.TargetFed {
			s.changeTopic(t.Name, func(t *LocalTopic) { t.Moves = false })
		}
	}
	return nil
}

func (s *simulation) executeOnKafka(action Action) error {
	k := s.kafka
	switch a := action.(type) {
	case *StopGuest:
		s.guest = Guest{Registration: targets.Registration{BrokerID: guestID, Epoch: -1}}
		k.unregister(guestID)
	case *Place:
		s.place(a)
	case *Steer:
		s.steer(a)
	case *Follow:
		for _, end := range a.Ends {
			a.Errs = append(a.Errs, s.follow(end))
		}
	case *Adopt:
		s.adopt(a)
	case *SaveTopics:
		s.saveTopics(a)
	case *Verify:
		ours, err := s.readLocal(a.Stored, a.Log.Generation, a.From)
		if l := k.log(a.Host); err == nil && a.From < l.highWatermark {
			a.Check(ours, l.records[a.From].encode(a.From))
			s.returning.readBack = append(s.returning.readBack, l.records[a.From].value)
		}
		return err
	case *DeleteTopics:
		for name, id := range permitted(s, a, a.IDs) {
			s.touch(a, name)
			s.deleteTopic(name, id)
		}
	case *SetConfigs:
		for _, name := range slices.Concat(slices.Collect(maps.Keys(a.Locks)), slices.Collect(maps.Keys(a.Others))) {
			s.touch(a, name)
		}
		k.setConfigs(a.Locks)
		if s.rejectsConfigs {
			return errRejected
		}
		s.alterConfigs(a, a.Others)
	case *StoreOriginals:
		if s.rejectsOriginals {
			return errRejected
		}
		maps.Copy(k.originals, permitted(s, a, a.Originals))
	case *Unlock:
		for name := range a.Changes {
			if s.isReturn() { // see checkOneWritable
				break
			}
			if (s.stored.Named(name).Stage == messages.TargetFed || !s.topic(name).Moves) && !s.isUntouched(name) {
				s.failf("topic %s becomes writable on both clusters", name)
			}
		}
		s.alterConfigs(a, a.Changes)
	case *ReadEpochs:
		return s.readEpochs(a)
	case *RaiseEpochs:
		s.raiseEpochs(a)
	case *ReadAccess:
		a.Source.ACLs, a.There.ACLs = s.acls, slices.SortedFunc(maps.Keys(k.acls), messages.ACL.Compare)
		a.There.ACLs = append(a.There.ACLs, s.staleACLs...)
		return s.accessErr
	default:
		s.executeOnGroups(action)
	}
	return nil
}

// permitted fails the denied topic if it is among the items of an action, and returns the others.
func permitted[T any](s *simulation, a Action, items map[string]T) map[string]T {
	if _, included := items[s.deniedTopic]; included {
		a.Result().Fail(s.deniedTopic, targets.ErrTopicDenied)
		items = maps.Clone(items)
		delete(items, s.deniedTopic)
	}
	return items
}

// alterConfigs refuses all changes of a topic if one of them would turn tiered storage off.
func (s *simulation) alterConfigs(a Action, changes ConfigChanges) {
	for name, values := range permitted(s, a, changes) {
		if _, changed := values[config.RemoteStorageEnable]; changed {
			a.Result().Fail(name, errRejected)
		} else {
			s.kafka.setConfigs(ConfigChanges{name: values})
		}
	}
}

func (s *simulation) executeOnGroups(action Action) {
	k := s.kafka
	switch a := action.(type) {
	case *CompareGroups:
		a.Theirs, a.Local = s.targetGroups(), s.localGroups(a.Topics)
	case *SurveyGroups:
		a.Active = map[string]bool{group: s.hasMembers}
		if s.groupIsLoading {
			break
		}
		if s.groupIsPending {
			a.Pending = []string{group}
		}
		if offset, exists := k.offsets[input]; exists {
			a.Offsets = map[string][]targets.GroupOffset{group: {{TopicPartition: input, Offset: offset}}}
		}
	case *Commit:
		a.Errs = make([]error, len(a.Groups))
		for _, g := range a.Groups {
			for _, o := range g.Offsets {
				s.touch(a, o.Topic)
				k.offsets[o.TopicPartition] = o.Offset
				s.earlier.isReplaced = s.earlier.isReplaced || s.feed.cycles.hasCommitted
			}
		}
	case *ReadOriginals:
		a.Originals = maps.Clone(k.originals)
	case *DeleteOriginals:
		clear(k.originals)
	case *ChangeAccess:
		for _, acl := range a.Create {
			k.acls[acl] = true
			if s.stored.Copies[messages.TargetCopy{ACL: acl}] == "" {
				s.failf("%s is created before it is stored", acl)
			}
		}
		for _, acl := range a.Delete {
			delete(k.acls, acl)
		}
	default:
		s.failf("unknown action %T", action)
	}
}

func (s *simulation) place(a *Place) {
	k := s.kafka
	for _, t := range a.Create {
		configs := maps.Clone(t.Configs)
		maps.Copy(configs, targetLock)
		a.Fail(t.Name, k.createTopic(t.Name, configs, t.Replicas...))
	}
	for _, g := range a.Grow {
		s.touch(a, g.Topic)
		a.Fail(g.Topic, k.grow(g))
	}
	for _, join := range a.Join {
		s.touch(a, join.Topic)
		a.Fail(join.Topic, k.reassign(join))
	}
}

func (s *simulation) steer(a *Steer) {
	for _, assignment := range a.Reassign {
		a.Fail(assignment.Topic, s.kafka.reassign(assignment))
	}
	for _, tp := range a.Elect {
		s.touch(a, tp.Topic)
		a.Fail(tp.Topic, s.kafka.electPreferred(tp))
	}
	for _, change := range a.ISR {
		a.Fail(change.Current.Topic, s.kafka.alterISR(s.guest.Registration, change))
	}
}

func (s *simulation) follow(end targets.LogEnd) error {
	switch p := s.kafka.partitions[end.TopicPartition]; {
	case p.LeaderReplica() != end.Replica || !s.kafka.brokers[guestID].IsLiveAs(s.guest.Registration):
		return errRejected
	case s.kafka.log(end.Replica).end() != end.Offset:
		return targets.ErrLogEndMoved
	}
	s.kafka.join(end.TopicPartition, guestID)
	return nil
}
