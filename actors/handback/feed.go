package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// writeViewAgeMax is how old the target's metadata may be when the feed changes something there. Unlocking the
	// topics without this cluster takes longer, because the guest's session must expire first.
	writeViewAgeMax = 2 * time.Second
	// taskTimeout limits each part of a pass, so that a broker that hangs does not hold up the others.
	taskTimeout = 10 * time.Second
	// policyInterval is how often the target's defaults are read.
	policyInterval = time.Minute
	// originalsInterval is how often [target.OriginalsGroup] is stored again, which keeps it from expiring.
	originalsInterval = time.Hour
)

// feed keeps a mirror's standing target up to date. Each pass compares the target's metadata with this cluster's and
// makes the next changes, so nothing but the lineages and the stages of the topics has to survive a restart.
type feed struct {
	*run
	local      atomic.Pointer[localLogs] // never nil
	partitions sync.Map                  // a *fedPartition for each fedKey
	status     atomic.Pointer[targetStatus]
	// guestWantedAt is when a pass last found locked topics that need the guest, in Unix nanoseconds.
	guestWantedAt atomic.Int64
	beganEpochs   atomic.Bool // a partition may have been truncated since the group offsets were checked

	// Only the passes use the following, one at a time.
	policy      targetPolicy
	policyAt    time.Time
	planned     map[*metadata.Topic]messages.HandbackTopic // with the configs that the topics get when they are released
	unsupported map[string]bool                            // topic configs that the target does not know
	originals   map[messages.TopicID]string                // what was stored since originalsAt
	originalsAt time.Time
	stalledAt   time.Time // since when every pass has had a problem
	groups      groupState
	access      accessState
	createdAt   time.Time // when the last request to create topics ended
	readyAt     time.Time // since when a stopped topic has been complete on the target, or zero
}

func newFeed(r *run) *feed {
	f := &feed{run: r, unsupported: map[string]bool{}}
	f.groups.committed = map[string]groupOffsets{}
	f.local.Store(&localLogs{})
	return f
}

// pass is one round of a feed's work.
type pass struct {
	*feed
	h       *metadata.Handback
	image   *metadata.Image
	reading *localLogs
	// topics has the topics that are on the target and have not ended, sorted by name. awaited has the names of those
	// that will be fed but are not on the target yet, and blocked those that cannot be created there.
	topics           []fedTopic
	awaited, blocked []string
	sorted           bool // the three lists are complete
	busy             bool // a change was requested, so the next pass should follow soon

	problems map[string]error // by topic, or under "" for the whole target
}

// fedTopic is a topic on both clusters.
type fedTopic struct {
	messages.HandbackTopic
	local *metadata.Topic
	there target.Topic
}

func (t fedTopic) each(visit func(messages.TopicPartition)) {
	for n := range int32(len(t.local.Partitions)) {
		visit(messages.TopicPartition{Topic: t.Name, Partition: n})
	}
}

// note records why a topic, or with "" the whole target, does not advance. The first reason other than
// errPending is kept.
func (p *pass) note(topic string, err error) {
	if err != nil && reportable(p.problems[topic]) == nil {
		p.problems[topic] = err
	}
}

// task runs a part of a pass that changes the target.
func (p *pass) task(ctx context.Context, run func(context.Context) error) {
	ctx, cancel := context.WithTimeoutCause(ctx, taskTimeout, messages.ErrTimedOut)
	defer cancel()
	err := p.checkFresh()
	if err == nil {
		err = run(ctx)
	}
	p.note("", err)
}

// allowsRegistration is false unless a recent pass has needed the guest. The target may have been promoted otherwise. f is
// nil in a handback.
func (f *feed) allowsRegistration() bool {
	return f == nil || f.Clock.Now().Sub(time.Unix(0, f.guestWantedAt.Load())) < writeViewAgeMax
}

func (f *feed) checkFresh() error {
	if !f.view.CurrentAt(f.Clock.Now().Add(-writeViewAgeMax)) {
		return cmp.Or(reportable(f.checkView()), errors.New("the target's metadata is out of date here"))
	}
	return nil
}

// step runs a pass and waits until the next is due.
func (f *feed) step(ctx context.Context, h *metadata.Handback, startSession func() error) error {
	p := &pass{feed: f, h: h, image: f.Store.Image(), reading: f.local.Load(), problems: map[string]error{}}
	p.note("", p.work(ctx, startSession))
	if ctx.Err() == nil {
		p.publish()
	}
	if p.busy {
		return f.Clock.Sleep(ctx, delayMin)
	}
	return f.Clock.Sleep(ctx, p.reading.interval())
}

func (p *pass) work(ctx context.Context, startSession func() error) error {
	if err := p.checkFresh(); err != nil {
		return err
	}
	if changed, err := p.storeTopics(ctx); changed || err != nil {
		p.busy = err == nil
		return cmp.Or(err, errPending)
	}
	p.sorted = true
	if err := p.readPolicy(ctx); err != nil {
		return err
	}
	_, registered := p.view.Brokers()[p.guest.BrokerID]
	if p.h.Feeds() && (!registered || p.guestIsLive()) { // a live guest is cordoned, so it gets no replicas by chance
		p.task(ctx, p.createTopics)
		p.task(ctx, p.storeOriginals)
	}
	// The first commit creates the target's __consumer_offsets, which must not be placed on the guest.
	if p.needsGuest() && (registered || len(p.originals) > 0 || !p.h.Feeds()) || registered && len(p.awaited) > 0 {
		p.guestWantedAt.Store(p.Clock.Now().UnixNano())
		if err := startSession(); err != nil {
			return err
		}
	}
	p.task(ctx, p.deleteTopics)
	p.task(ctx, p.leadPartitions)
	p.task(ctx, p.syncConfigs)
	if p.h.Feeds() && p.guestIsLive() {
		p.task(ctx, p.syncGroups)
		p.task(ctx, p.syncAccess)
	}
	p.task(ctx, p.releaseTopics)
	p.task(ctx, p.end)
	return nil
}

// storeTopics brings the stored topics up to date with both clusters, and sorts them into p.topics and p.awaited.
func (p *pass) storeTopics(ctx context.Context) (changed bool, _ error) {
	stored := []messages.HandbackTopic{}
	for _, local := range p.image.TopicsOfMirror(p.mirror) {
		if t := p.nextTopic(local); t.Name != "" {
			stored = append(stored, t)
		}
	}
	slices.SortFunc(stored, func(a, b messages.HandbackTopic) int { return cmp.Compare(a.Name, b.Name) })
	if slices.EqualFunc(stored, p.h.Topics, func(a, b messages.HandbackTopic) bool {
		return a.Name == b.Name && a.CreatedAt == b.CreatedAt && a.TargetID == b.TargetID && a.Stage == b.Stage
	}) {
		return false, nil
	}
	return true, p.store(ctx, messages.ChangeHandback{Topics: stored})
}

// store makes a change that depends on p.h.
func (p *pass) store(ctx context.Context, c messages.ChangeHandback) error {
	c.IfRevision = &p.h.Revision
	if err := p.change(ctx, c).Err; err != nil {
		return err
	}
	p.h, p.busy = p.handback(), true
	return nil
}

var errTopicExists = errors.New("the target has another topic of that name; delete it there")

// nextTopic returns what must be stored about a topic of the mirror, or the zero value.
func (p *pass) nextTopic(local *metadata.Topic) messages.HandbackTopic {
	t, isCurrent := p.h.TargetTopic(local), p.view.CurrentAt(p.createdAt)
	there, exists := p.view.Topic(local.Name)
	isOurs, wanted := exists && there.ID == t.TargetID, p.h.Feeds() && (local.IsMirrored() || p.h.Moves(local))
	switch {
	case t.Stage == messages.TargetReleased, t.Stage == messages.TargetPromoted && (isOurs || !wanted || p.isPromoted()):
	case isOurs && t.Stage == messages.TargetFed && p.wasPromoted(fedTopic{t, local, there}):
		p.log.Error("a topic was unlocked on the target while the guest did not lead it, and is no longer fed", zap.String(messages.FieldTopic, t.Name))
		t.Stage = messages.TargetPromoted
	case isOurs:
		p.topics = append(p.topics, fedTopic{t, local, there})
	case t.Stage == messages.TargetReleasing:
		p.note(t.Name, errors.New("it was deleted on the target during the handover"))
	case t.Name != "" && t.TargetID.IsZero() && exists && hasWriteLock(there): // an earlier pass has created it
		t.TargetID = there.ID
	case p.isQuarantined(local) && p.isPromoted():
	case p.isQuarantined(local):
		if isCurrent { // the target really lacks it, so the controller may remove it here
			t = messages.HandbackTopic{}
		}
	case !wanted:
	case exists:
		p.blocked = append(p.blocked, local.Name)
		p.note(local.Name, errTopicExists)
	case p.isPromoted():
		p.note(local.Name, errors.New("no topic is created on a target that has been promoted"))
	default:
		p.awaited, p.groups.reached = append(p.awaited, local.Name), p.groups.reached.without(local.Name)
		// With the default configs, the target could delete records that the source keeps.
		if !local.IsMirrored() || local.Configs[config.MirrorConfigsPending] == "" {
			t = messages.HandbackTopic{Name: local.Name, CreatedAt: local.CreatedAt}
		}
	}
	return t
}

// isQuarantined reports whether a topic waits for its deletion on the target, after which it is removed here.
func (p *pass) isQuarantined(local *metadata.Topic) bool {
	_, noted := p.image.Quarantined(local.Key(0))
	return noted && local.IsMirrored() && p.h.Feeds()
}

// deleteTopics deletes the quarantined topics on the target, unless applications may have begun to use it.
func (p *pass) deleteTopics(ctx context.Context) error {
	var ids []messages.TopicID
	for _, t := range p.fedTopics() {
		t.there, _ = p.view.Topic(t.Name)
		if p.isQuarantined(t.local) && hasWriteLock(t.there) && !p.wasPromoted(t) && len(ids) < createdAtOnce {
			ids = append(ids, t.TargetID)
		}
	}
	if len(ids) == 0 || !p.guestIsLive() || p.isPromoted() {
		return nil
	}
	errs, err := p.controller.DeleteTopics(ctx, ids)
	for _, t := range p.topics {
		if errors.Is(errs[t.TargetID], target.ErrTopicDenied) {
			errs[t.TargetID] = errors.New("its copy is to be removed, but the guest's user may not delete it on the target; grant it DELETE on the topic there, or delete the topic there")
		}
		p.note(t.Name, errs[t.TargetID])
	}
	return err
}

func hasWriteLock(t target.Topic) bool {
	return messages.IsWriteLock(t.Configs[messages.HandbackWriteLock])
}

// wasPromoted reports whether the target's own brokers may have accepted records. A lock that is removed while the guest
// leads is merely set again.
func (p *pass) wasPromoted(t fedTopic) (promoted bool) {
	for n := range t.there.Partitions {
		now, _ := p.view.Partition(messages.TopicPartition{Topic: t.Name, Partition: n})
		part := p.partition(now)
		promoted = promoted || part.hasOwnRecords.Load() || !hasWriteLock(t.there) && (!p.guestIsLive() || !part.leads(now))
	}
	return promoted
}

// isPromoted reports whether the target still has a topic that was promoted. It may then be in production, so nothing
// is added to it.
func (p *pass) isPromoted() bool {
	return slices.ContainsFunc(p.h.Topics, func(t messages.HandbackTopic) bool {
		if t.Stage != messages.TargetPromoted {
			return false
		}
		there, _ := p.view.Topic(t.Name)
		return there.ID == t.TargetID
	})
}

func (p *pass) readPolicy(ctx context.Context) error {
	if p.Clock.Now().Sub(p.policyAt) < policyInterval {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, taskTimeout, messages.ErrTimedOut)
	defer cancel()
	policy, err := readPolicy(ctx, p.cluster, p.controller, p.hosts())
	if err != nil && p.planned == nil {
		return fmt.Errorf("read the target's defaults: %w", err)
	}
	if err == nil {
		p.policy = policy
	}
	p.policyAt, p.planned = p.Clock.Now(), map[*metadata.Topic]messages.HandbackTopic{}
	return nil
}

// plan returns the configs and the minimum ISR that a topic has on the target once it is released.
func (p *pass) plan(local *metadata.Topic) messages.HandbackTopic {
	t, known := p.planned[local]
	if !known {
		t = messages.HandbackTopic{Name: local.Name, Partitions: int32(len(local.Partitions))}
		chooser := planner{Service: p.Service, image: p.image, policy: p.policy}
		chooser.req.ReplicationFactor, chooser.description.MinISR = p.h.ReplicationFactor, p.policy.defaults.Int(config.MinInsyncReplicas)
		chooser.chooseConfigs(local, &t)
		maps.DeleteFunc(t.Configs, func(key, _ string) bool { return p.unsupported[key] })
		p.planned[local] = t
	}
	return t
}

// dropUnsupported returns err unless it names a topic config that the target does not know, which is left out from now on.
func (p *pass) dropUnsupported(err error) error {
	if err == nil || unknownConfig(err) == "" || p.unsupported[unknownConfig(err)] {
		return err
	}
	p.unsupported[unknownConfig(err)], p.busy = true, true
	clear(p.planned)
	return errPending
}

// createTopics creates the stored topics that the target lacks, and the partitions that their topics have gained.
func (p *pass) createTopics(ctx context.Context) error {
	var missing []messages.HandbackTopic
	for _, name := range p.awaited {
		if local := p.image.Topic(name); p.h.TargetTopic(local).Name != "" && len(missing) < createdAtOnce {
			missing = append(missing, p.plan(local))
		}
	}
	if len(missing) > 0 {
		errs, err := p.controller.CreateTopics(ctx, missing, messages.TargetLock(), false)
		p.createdAt = p.Clock.Now()
		if err != nil {
			return err
		}
		for name, err := range errs {
			p.note(name, p.dropUnsupported(err))
		}
	}
	for _, t := range p.topics {
		switch count := int32(len(t.local.Partitions)); {
		case t.Stage != messages.TargetFed, t.there.Partitions == count:
		case t.there.Partitions > count:
			p.note(t.Name, errors.New("it has more partitions on the target; delete it there, and it is copied again"))
		case p.guestIsLive():
			p.note(t.Name, cmp.Or(p.growTopic(ctx, t, count), errPending))
		}
	}
	return nil
}

// growTopic gives each new partition the replicas of an earlier one. Kafka would otherwise count the guest among the
// replicas that it chooses from its own brokers.
func (p *pass) growTopic(ctx context.Context, t fedTopic, count int32) (err error) {
	first, _ := p.view.Partition(messages.TopicPartition{Topic: t.Name})
	var assignments [][]int32
	for n := t.there.Partitions; n < count; n++ {
		model, _ := p.view.Partition(messages.TopicPartition{Topic: t.Name, Partition: n % max(1, t.there.Partitions)})
		if len(model.Replicas) != len(first.Replicas) {
			model = first
		}
		replicas := p.withoutGuest(model.Replicas)
		if len(replicas) < len(model.Replicas) {
			replicas = append(replicas, p.guest.BrokerID)
		}
		assignments = append(assignments, replicas)
	}
	uncordonErr := p.whileUncordoned(ctx, func() { err = p.controller.CreatePartitionsOn(ctx, t.Name, count, assignments) })
	return cmp.Or(uncordonErr, err)
}

// storeOriginals stores on the target what kagami target promote needs to unlock the topics.
func (p *pass) storeOriginals(ctx context.Context) error {
	if p.Clock.Now().Sub(p.originalsAt) >= originalsInterval {
		p.originals, p.originalsAt = map[messages.TopicID]string{}, p.Clock.Now()
	}
	var changed []target.GroupOffset
	for _, t := range p.topics {
		original, configs := target.Original{Guest: p.guest.BrokerID, Configs: map[string]string{}}, p.plan(t.local).Configs
		for key := range messages.TargetLock() {
			if value, set := configs[key]; set {
				original.Configs[key] = value
			}
		}
		if o := original.Offset(t.Name, t.TargetID); p.originals[t.TargetID] != o.Metadata {
			changed = append(changed, o)
		}
	}
	for part := range slices.Chunk(changed, batchMax) {
		if err := p.cluster.Commit(ctx, target.OriginalsGroup, part); err != nil {
			return err
		}
		for _, o := range part {
			p.originals[o.TopicID] = o.Metadata
		}
	}
	return nil
}

// syncConfigs gives the topics their local configs, and sets their lock again if someone has changed it.
func (p *pass) syncConfigs(ctx context.Context) error {
	lock := messages.TargetLock()
	locks, others := map[string]map[string]*string{}, map[string]map[string]*string{}
	for _, t := range p.topics {
		t.there, _ = p.view.Topic(t.Name)
		if t.Stage == messages.TargetFed && p.wasPromoted(t) {
			continue
		}
		if changes := differingConfigs(lock, t.there, isLockKey); len(changes) > 0 && t.Stage == messages.TargetFed && p.guestIsLive() {
			p.log.Warn("setting the lock of a topic on the target again, because someone has changed it", zap.String(messages.FieldTopic, t.Name))
			locks[t.Name] = changes
			p.note(t.Name, errors.New("something keeps removing its lock on the target; stop the tools that manage the topic there"))
		}
		if changes := differingConfigs(p.plan(t.local).Configs, t.there, isFollowedKey); len(changes) > 0 && p.h.Feeds() {
			others[t.Name] = changes
		}
	}
	return cmp.Or(p.controller.SetConfigs(ctx, locks, false), p.dropUnsupported(p.controller.SetConfigs(ctx, others, false)))
}

var targetLock = messages.TargetLock()

func isLockKey(key string) bool { return targetLock[key] != "" }

// isFollowedKey leaves out the throttles of the target's own reassignments.
func isFollowedKey(key string) bool {
	return !isLockKey(key) && !strings.HasSuffix(key, ".replication.throttled.replicas")
}

// differingConfigs returns the changes that give the selected keys of a topic the wanted values.
func differingConfigs(want map[string]string, t target.Topic, selected func(key string) bool) map[string]*string {
	changes := map[string]*string{}
	for key, value := range want {
		if now, set := t.Configs[key]; selected(key) && (!set || now != value) {
			changes[key] = &value
		}
	}
	for key := range t.Configs {
		if _, wanted := want[key]; selected(key) && !wanted {
			changes[key] = nil
		}
	}
	return changes
}
