package rewind

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/coordinator"
	"kagami/cluster/disk"
	"kagami/fsm/protection"
	"kagami/fsm/rewind"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// Taking a point begins pointLead before each multiple of pointInterval, so that the point is complete by a round
	// time such as 14:05.
	pointInterval, pointLead = time.Minute, 2 * time.Second
	// retryInterval is the pause after a leader has not responded, and between two steps by which the window shrinks.
	retryInterval = 5 * time.Second
	// leaseTime is how long a point stays in the history and in the window after an operator has asked about it.
	leaseTime    = 10 * time.Minute
	storeTimeout = 10 * time.Second
	// createdWithin is how soon a new partition of the source must exist here to count as mirrored from its creation.
	createdWithin = 15 * time.Second
)

// session is the coordinator's state of one mirror. One goroutine at a time uses it.
type session struct {
	Config
	mirror string
	handle *handle
	log    *zap.Logger

	term
}

// term is what a session forgets when its node stops being the coordinator.
type term struct {
	history *rewind.History // nil until it has been read
	ticket  int64
	epoch   int32
	holds   holds
	// published is the metadata image from which the handle's status was computed, or nil if that status is out of
	// date.
	published *metadata.Image

	dueAt, triedAt time.Time // when the next point is due, and when the last attempt began
	awaited        int       // how many topics were waiting for their first point in the window after that attempt
	problem        error     // why the last point could not be stored
	imported       bool      // the history is that of the source, so no point is taken
	leases         map[int64]time.Time
	// New partitions of the source that could not be created here at once.
	late map[messages.TopicPartition]bool

	remains   map[string]rewind.Remains // for each topic with a removal, the sum over its partitions
	remainsAt time.Time
	decided   map[int64]decision // by the time of the stop
	warnings  []protection.Finding
}

// isLoaded reports whether this node coordinates the mirror and has its history. It reads the history if necessary.
func (s *session) isLoaded(ctx context.Context) bool {
	image := s.Image()
	epoch := actors.MirrorCoordinator(image, s.mirror).LeaderEpoch
	coordinates := image.Mirror(s.mirror) != nil && s.Coordinator.Coordinates(s.mirror)
	isOutdated := s.history != nil && s.epoch != epoch
	if !coordinates || isOutdated {
		s.resign()
		return false
	}
	if s.history != nil {
		return true
	}
	ctx, cancel := context.WithTimeoutCause(ctx, storeTimeout, messages.ErrTimedOut)
	defer cancel()
	records, ticket, err := s.Coordinator.ReadHistory(ctx, s.mirror)
	if err != nil {
		return false
	}
	s.term = term{
		ticket:  ticket,
		epoch:   epoch,
		leases:  map[int64]time.Time{},
		late:    map[messages.TopicPartition]bool{},
		decided: map[int64]decision{},
	}
	if s.history, err = rewind.Load(records); err != nil {
		s.log.Error("the stored restore points are damaged; starting a new history", zap.Error(err))
		return s.clear(ctx, records) == nil
	}
	return true
}

// clear deletes the stored history.
func (s *session) clear(ctx context.Context, records map[int64][]byte) error {
	var deletions []rewind.Record
	// Newest first, because a point needs the older ones.
	for _, at := range slices.Backward(slices.Sorted(maps.Keys(records))) {
		deletions = append(deletions, rewind.Record{At: at})
	}
	s.history, _ = rewind.Load(nil)
	return s.store(ctx, deletions...)
}

func (s *session) resign() {
	s.handle.status.Store(nil)
	s.term = term{}
}

// store writes records to __mirror_state. After an error it calls resign, so that the history is read again, because
// the history in memory already includes the records.
func (s *session) store(ctx context.Context, records ...rewind.Record) error {
	if len(records) == 0 {
		return nil
	}
	changes := make([]coordinator.HistoryRecord, len(records))
	for i, r := range records {
		changes[i] = coordinator.HistoryRecord(r)
	}
	storing, cancel := context.WithTimeoutCause(ctx, storeTimeout, messages.ErrTimedOut)
	defer cancel()
	err := s.Coordinator.WriteHistory(storing, s.mirror, s.ticket, changes)
	s.published = nil
	if err != nil {
		if ctx.Err() == nil && !errors.Is(err, messages.ErrNotCoordinator) {
			s.log.Warn("cannot store the restore points; reading them again", zap.Error(err))
		}
		s.resign()
	}
	return err
}

func (s *session) storeNotes(ctx context.Context) error {
	record, err := s.history.SaveNotes()
	if err != nil {
		s.log.Warn("cannot store the notes of the restore points", zap.Error(err))
		s.resign()
		return err
	}
	return s.store(ctx, record)
}

// step does whatever is due, and returns the pause until the next step.
func (s *session) step(ctx context.Context) time.Duration {
	if !s.isLoaded(ctx) || s.publish() != nil {
		return roleInterval
	}
	if s.watchRemovals(ctx) != nil || s.publish() != nil {
		return roleInterval
	}
	if s.isPointDue() && s.takePoint(ctx) != nil {
		return roleInterval
	}
	if s.publish() != nil {
		return roleInterval
	}
	return stepInterval
}

func (s *session) isPointDue() bool {
	now := s.Clock.Now()
	mi := s.Image().Mirror(s.mirror)
	switch {
	case s.imported || now.Sub(s.triedAt).Abs() < retryInterval:
		return false
	case !now.Before(s.dueAt) || s.dueAt.Sub(now) > pointInterval: // the latter if the clock was set back
		return true
	}
	return mi.Window() > 0 && (s.space() != rewind.SpaceEnough || s.countAwaited(mi) > s.awaited)
}

// countAwaited counts the topics that have caught up and have no point in the window yet.
func (s *session) countAwaited(mi *metadata.Mirror) (n int) {
	rounds := s.Mirrors.Rounds(s.mirror)
	for _, t := range s.Image().TopicsOfMirror(s.mirror) {
		lacksPoint := rounds != nil && t.IsMirrored() && s.history.Awaits(t.Name) && mi.Holds(t.Name)
		if !lacksPoint || isPending(t) || s.Mirrors.TopicOffsetSyncAge(s.mirror, t.Name) < 0 {
			continue
		}
		caughtUp := true
		for i := range t.Partitions {
			c := rounds.Partitions[messages.TopicPartition{Topic: t.Name, Partition: int32(i)}]
			caughtUp = caughtUp && !c.Round.IsZero() && !c.FirstCopy
		}
		if caughtUp {
			n++
		}
	}
	return n
}

func isPending(t *metadata.Topic) bool {
	return t.Start.OffsetsPending != 0 || t.Configs[config.MirrorConfigsPending] == "true"
}

func (s *session) space() rewind.Space {
	switch disks := s.Disks(); {
	case slices.ContainsFunc(disks, func(u disk.Usage) bool { return u.Reached(disk.MirrorReserve) }):
		return rewind.SpaceNone
	case slices.ContainsFunc(disks, disk.Usage.IsTight):
		return rewind.SpaceTight
	}
	return rewind.SpaceEnough
}

// takePoint adds a point, moves the window and thins out the history. It returns an error only if the session has
// resigned.
func (s *session) takePoint(ctx context.Context) error {
	began := s.Clock.Now()
	if s.dueAt.IsZero() {
		s.dueAt = began
	}
	s.triedAt = began
	o, err := s.observe(ctx)
	// If a leader does not respond, try again, because it is usually replaced within seconds. A point is taken without
	// that leader's topics only once the following point is due.
	if err == nil && (o.IsComplete() || began.Sub(s.dueAt) >= pointInterval) {
		s.dueAt = began.Add(pointLead + pointInterval).Truncate(pointInterval).Add(-pointLead)
		if err := s.add(ctx, o); err != nil {
			return err
		}
	}
	now := s.Clock.Now().UnixMilli()
	mi := s.Image().Mirror(s.mirror)
	inUse := s.pointsInUse()
	s.awaited = s.countAwaited(mi)
	if s.history.Advance(now, mi.Window(), slices.Collect(maps.Keys(s.leases)), s.space()) {
		if err := s.storeNotes(ctx); err != nil {
			return err
		}
	}
	records, err := s.history.Thin(now, mi.Window(), inUse)
	if err != nil {
		s.log.Warn("cannot thin out the restore points", zap.Error(err))
	}
	return s.store(ctx, records...)
}

func (s *session) add(ctx context.Context, o rewind.Observation) error {
	if len(o.Topics) == 0 && s.history.HasEnded() {
		return nil
	}
	record, problem := s.history.Add(s.history.Next(o))
	if problem != nil && s.problem == nil {
		s.log.Warn("cannot take a restore point", zap.Error(problem))
	}
	s.problem = problem
	s.published = nil
	if problem == nil {
		return s.store(ctx, record)
	}
	return nil
}

// pointsInUse returns the times of the points that operators have asked about, or to which topics are rewound.
func (s *session) pointsInUse() []int64 {
	maps.DeleteFunc(s.leases, func(_ int64, until time.Time) bool { return until.Before(s.Clock.Now()) })
	inUse := slices.Collect(maps.Keys(s.leases))
	for _, t := range s.Image().TopicsOfMirror(s.mirror) {
		if t.Stop.RewindTo != 0 {
			inUse = append(inUse, t.Stop.RewindTo)
		}
	}
	return inUse
}

// readGroups returns the groups that the mirror selects.
func (s *session) readGroups(ctx context.Context) (map[string]rewind.Group, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, callTimeout, messages.ErrTimedOut)
	defer cancel()
	groups, err := s.Groups(ctx)
	isSelected := s.Image().Mirror(s.mirror).SelectedGroups()
	maps.DeleteFunc(groups, func(name string, _ rewind.Group) bool { return !isSelected(name) })
	return groups, err
}

// observe reads the mirror in the order that [rewind.Observation] requires.
func (s *session) observe(ctx context.Context) (o rewind.Observation, err error) {
	before := s.Image()
	unsynced := map[string]bool{}
	for _, t := range before.TopicsOfMirror(s.mirror) {
		unsynced[t.Name] = s.Mirrors.TopicOffsetSyncAge(s.mirror, t.Name) < 0
	}
	if o.Groups, err = s.readGroups(ctx); err != nil {
		return o, err
	}
	o.Earlier = askLeaders(ctx, s.Config, readLogs, s.mirror, s.mirror)
	o.Consistent = s.Points.Current(s.mirror)
	if o.Consistent == nil {
		return o, notCoordinator(s.mirror)
	}
	o.Logs = askLeaders(ctx, s.Config, readLogs, s.mirror, s.mirror)
	image := s.Image()
	mi := image.Mirror(s.mirror)
	if mi == nil {
		return o, notCoordinator(s.mirror)
	}
	// The controller has validated them.
	progress, _ := messages.CompilePatterns(config.MirrorValues(mi.Configs).List(config.MirrorProgressTopics))
	appeared := s.findAppeared(image)
	ahead, _ := protection.Find(s.Mirrors.Findings(s.mirror), protection.KindProgressAhead)
	excluded := config.MirrorValues(mi.Configs).List(config.MirrorTopicPropertiesExclude)
	node := config.BrokerMap(image.BrokerConfig(s.Node), s.Static)
	o.Topics = map[string]rewind.Topic{}
	for _, t := range image.TopicsOfMirror(s.mirror) {
		if !t.IsMirrored() {
			continue
		}
		was := before.Topic(t.Name)
		topic := rewind.Topic{
			Created: t.CreatedAt, Progress: progress.Match(t.Name),
			Held:    mi.Holds(t.Name) && before.Mirror(s.mirror).Holds(t.Name),
			Pending: was == nil || isPending(was) || isPending(t), Unsynced: unsynced[t.Name],
			Overtaken: slices.Contains(ahead.Topics, t.Name),
			Appeared:  make([]int64, len(t.Partitions)),
			Rewound:   t.Start.RewoundGroups,
		}
		for i := range topic.Appeared {
			topic.Appeared[i] = appeared[messages.TopicPartition{Topic: t.Name, Partition: int32(i)}]
		}
		topic.Configs, topic.Deferred = copiedConfigs(t, excluded)
		topic.Local = localConfigs(t, topic.Configs, node)
		o.Topics[t.Name] = topic
	}
	o.EndedAt = s.Clock.Now().UnixMilli()
	return o, nil
}

// copiedConfigs omits the excluded cleanup configs, which may have been copied earlier.
func copiedConfigs(t *metadata.Topic, excluded []string) (configs, deferred map[string]string) {
	if len(t.Sync.Copied) == 0 {
		return nil, nil
	}
	configs = make(map[string]string, len(t.Sync.Copied))
	for _, key := range t.Sync.Copied {
		isLocal := config.ControlsCleanup(key) && slices.Contains(excluded, key)
		if value, set := t.Configs[key]; set && !isLocal {
			configs[key] = value
		}
	}
	return configs, t.Sync.Deferred
}

// localConfigs returns [rewind.Topic].Local. node has the broker configs.
func localConfigs(t *metadata.Topic, copied, node map[string]string) map[string]string {
	keys := slices.DeleteFunc(slices.Clone(config.Topic().Names()), func(key string) bool {
		_, isCopied := copied[key]
		return isCopied || !config.ControlsCleanup(key)
	})
	if len(keys) == 0 || t.Configs[config.MirrorConfigsPending] == "true" { // no cleanup config applies yet
		return nil
	}
	values := config.TopicValues(t.Configs, node)
	local := make(map[string]string, len(keys))
	for _, key := range keys {
		local[key] = values.String(key)
	}
	return local
}

// findAppeared returns [rewind.Topic].Appeared for the partitions that have one.
func (s *session) findAppeared(image *metadata.Image) map[messages.TopicPartition]int64 {
	appeared := map[messages.TopicPartition]int64{}
	rounds := s.Mirrors.Rounds(s.mirror)
	if rounds == nil {
		return appeared
	}
	maps.DeleteFunc(s.late, func(tp messages.TopicPartition, _ bool) bool { return !rounds.Partitions[tp].Appeared })
	for tp, c := range rounds.Partitions {
		if !c.Appeared {
			continue
		}
		if t := image.Topic(tp.Topic); (t == nil || int(tp.Partition) >= len(t.Partitions)) &&
			rounds.Newest.Sub(c.Round) > createdWithin {
			s.late[tp] = true
		}
		if !s.late[tp] {
			appeared[tp] = c.Round.UnixMilli()
		}
	}
	return appeared
}

// replaceHistory implements [Manager.Import].
func (s *session) replaceHistory(ctx context.Context, p messages.RestorePoint) error {
	o, err := s.observe(ctx)
	if err != nil {
		return err
	}
	records, _, err := s.Coordinator.ReadHistory(ctx, s.mirror)
	if err == nil {
		err = s.clear(ctx, records)
	}
	if err != nil {
		return err
	}
	s.imported = true
	record, err := s.history.Add(rewind.Imported(p, o))
	if err != nil {
		return err
	}
	return s.store(ctx, record)
}
