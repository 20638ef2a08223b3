package feed

import (
	"errors"
	"maps"
	"time"

	"kagami/fetch/kraft"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// ViewAgeMax is how old the target's metadata may be when the feed changes something there. Unlocking the
	// topics without this cluster takes longer, because the guest's session must expire first.
	ViewAgeMax = 2 * time.Second
	// After an action, the next one in the same lane waits for repeatDelay, within which the views normally show the
	// first action's effect. After a failure it waits for retryDelay.
	repeatDelay, retryDelay = 20 * time.Millisecond, 100 * time.Millisecond
)

// Input is what a feed knows at one moment, apart from the local logs; see [Feed.SetLogs]. It must not be modified
// later.
type Input struct {
	Now    time.Time
	Stored *metadata.Target
	Topics []LocalTopic // the mirror's or the return's topics, sorted by name
	// View includes all changes that the target committed before ViewAt.
	View   *kraft.Snapshot
	ViewAt time.Time
	Guest  Guest
	// Unready, if set, says why the target cannot be observed. The feed then changes nothing there.
	Unready error
}

// LocalTopic is a topic of the mirror.
type LocalTopic struct {
	// PlannedTopic holds the configs that the topic gets on the target once it is released. MinISR is the
	// min.insync.replicas that then applies.
	messages.PlannedTopic
	MinISR        int
	CreatedAt     int64 // see [metadata.Topic]
	SourceID      messages.TopicID
	StartOffsets  messages.StartOffsets
	OffsetsAtMove messages.TopicOffsets // see [messages.Handover]
	Mirrored      bool                  // no stop has been requested
	// A stop has made the topic read-only here, so that it is handed over to the target.
	Moves   bool
	Retired bool // it has been stopped, and is not expected to be mirrored again
	// Quarantined means that the local topic is removed as soon as the topic has been deleted on the target.
	Quarantined bool
	// ConfigsPending and OffsetsPending mean that the topic's configs or group offsets have yet to be copied from the
	// source.
	ConfigsPending, OffsetsPending bool
}

// Guest is the state of the guest in this process.
type Guest struct {
	Running      bool
	Address      string
	Registration kraft.Registration
	RemovedAt    []time.Time // when someone last removed the registration, oldest first
	Problem      error       // the error of the last heartbeat
	Rejection    error       // why the listener last rejected a connection
}

// String names the guest for a message about brokers that do not reach it.
func (g Guest) String() string {
	if g.Rejection != nil {
		return "the guest at " + g.Address + ", which last rejected a connection because " + g.Rejection.Error()
	}
	return "the guest at " + g.Address
}

// Decision is the result of [Feed.Decide].
type Decision struct {
	// Actions may run at the same time as each other, and as those of earlier decisions.
	Actions []Action
	// Unfenced says whether the guest asks to be an unfenced broker.
	Unfenced bool
	// Serves means that a waiting Fetch request may get another response now.
	Serves bool
	// Steady means that a target is merely being kept up to date, with no change under way and no problem.
	Steady bool
	Status Status
}

// Feed holds what is known about one target in memory. It is not safe for concurrent use.
type Feed struct {
	logs       *Logs
	view       *kraft.Snapshot   // the target's metadata at the last decision
	assigned   []kraft.Partition // the partitions in view that have the guest among their replicas
	partitions map[partitionKey]*partition
	lanes      [laneCount]laneState

	beganAt          time.Time // the time of the first decision
	blind            bool      // the last decision had no fresh view
	guestWantedAt    time.Time
	unfenced         bool
	serves           bool                      // a Fetch may get a different response than at the last decision
	unsupported      map[string]bool           // topic configs that the target does not know
	createdAt        time.Time                 // when the last request to create topics ended
	readyAt          time.Time                 // since when a stopped topic has been complete on the target, or zero
	unlocked         map[messages.TopicID]bool // the topics whose leaders have confirmed that they accept writes
	deletionDeniedAt map[messages.TopicID]time.Time
	problemsSince    problemTimes
	saved            map[messages.TopicID]bool // the replaced topics whose records are in the quarantine
	revision         int                       // of the stored target at the last decision
	relockedAt       time.Time                 // see [pass.awaitRelock]
	strayedAt        time.Time                 // since when the guest has been a replica of other topics; see strays.go
	stalledAt        time.Time                 // since when every decision has had a problem or has waited

	catchUp   catchUp
	earlier   earlierGroups
	cycles    cycles
	originals originals
	access    accessSync
	verifier  verifier
	returning returning
	topics    []topic // the topics at the last decision that had a fresh view
}

// New returns a feed that knows nothing yet.
func New() *Feed {
	return &Feed{
		logs: &Logs{}, partitions: map[partitionKey]*partition{}, unsupported: map[string]bool{},
		unlocked:         map[messages.TopicID]bool{},
		deletionDeniedAt: map[messages.TopicID]time.Time{}, problemsSince: problemTimes{},
		saved:  map[messages.TopicID]bool{},
		cycles: cycles{onTarget: map[string]kraft.Group{}, cuts: map[messages.TopicPartition]int64{}},
	}
}

// MayRegister reports whether a recent decision has needed the guest. Without such a decision the guest must not
// register, because the target may have been promoted meanwhile.
func (f *Feed) MayRegister(now time.Time) bool { return now.Sub(f.guestWantedAt) < ViewAgeMax }

// pass is one call of [Feed.Decide].
type pass struct {
	*Feed
	Input
	guestID    int32
	registered bool // some incarnation of the guest is registered
	live       bool // this process's incarnation is registered and unfenced
	// promoted means that the target still has a topic that was promoted. The target may then be in production, so the
	// feed adds nothing to it.
	promoted bool
	adoption adoptionPhase

	actions  []Action
	problems map[string]error                 // by topic, or under "" for the whole target
	copies   map[messages.TopicPartition]Copy // see [ReturnStatus]
	waiting  bool                             // the feed waits for something that normally happens by itself
}

// Decide compares the two clusters and returns the next changes.
func (f *Feed) Decide(in Input) Decision {
	p := &pass{Feed: f, Input: in, guestID: in.Stored.Guest.BrokerID, problems: map[string]error{}}
	if in.Unready == nil && in.Now.Sub(in.ViewAt) > ViewAgeMax {
		p.Unready = errors.New("the target's metadata is out of date here")
	}
	p.awaitRelock()
	f.blind = p.Unready != nil
	p.awaitUsableCopy()
	switch {
	case p.hasGuestLeft() && in.Stored.Runs() && in.Stored.Step() == messages.ReturnReleasing:
		p.finishReturn()
	case f.blind || in.Stored.Phase.Ended():
		p.note("", p.Unready)
	case p.isReturn():
		p.decideReturn()
	default:
		p.decide()
	}
	for i := range f.lanes {
		f.lanes[i].endPass()
	}
	defer func() { f.serves = false }()
	steady := !p.isReturn() && !p.waiting && len(p.problems) == 0
	return Decision{Actions: p.actions, Unfenced: f.unfenced, Serves: f.serves, Steady: steady, Status: p.describe()}
}

func (p *pass) decide() {
	p.observeView()
	p.sortTopics()
	p.storeTopics()
	p.observeAdoption()
	p.syncOriginals()
	p.startGuest()
	p.arrangePartitions()
	p.deleteTopics()
	p.replaceTopics()
	p.rejoinTopics()
	p.syncConfigs()
	p.unlockTopics()
	p.beginRelease()
	p.stepCycle()
	p.watchEarlierGroups()
	p.syncAccess()
	p.verify()
	p.end()
}

// arrangePartitions creates the topics, and takes their partitions or gives them back.
func (p *pass) arrangePartitions() {
	r := &requests{}
	p.stepPartitions(r)
	p.giveBackStrays(r)
	p.placeTopics(r)
	p.send(r)
}

func (p *pass) observeView() {
	guest, registered := p.View.Brokers[p.guestID]
	p.registered, p.live = registered, guest.IsLiveAs(p.Guest.Registration)
	if p.view == p.View {
		return
	}
	p.view, p.assigned = p.View, assignedTo(p.guestID, p.View)
	maps.DeleteFunc(p.partitions, func(key partitionKey, _ *partition) bool { return p.View.Names[key.topic] == "" })
}

// startGuest runs the guest while it is needed. A new guest starts only after [messages.OriginalsGroup] has been read.
// That read makes the target create __consumer_offsets, whose replicas must not be placed on the guest.
func (p *pass) startGuest() {
	needed := p.needsGuest() && (p.registered || p.originals.known != nil || !p.Stored.Feeds())
	if !needed && !(p.registered && p.count(TopicAwaited) > 0) {
		return
	}
	p.guestWantedAt = p.Now
	if !p.Guest.Running && p.isFree(laneGuest) {
		p.start(laneGuest, &StartGuest{}, nil)
	}
}

// note records why a topic, or with "" the whole target, does not advance. The first reason is kept.
func (p *pass) note(topic string, err error) {
	if err != nil && p.problems[topic] == nil {
		p.problems[topic] = err
	}
}

// lane is a kind of action of which at most one runs at a time.
type lane int

const (
	laneStore lane = iota
	laneLineages
	laneGuest
	lanePlace
	laneSteer
	laneFollow
	laneCompare
	lanePrefixes
	laneAdopt
	laneEarlierGroups
	laneSave
	laneDelete
	laneConfigs
	laneUnlock
	laneGroups
	laneOriginals
	laneAccess
	laneVerify
	laneCheck
	laneCount
	// laneNone is for a return's verification, which has at most one action for each partition.
	laneNone
)

type laneState struct {
	busy      bool
	notBefore time.Time
	last      Outcome // the result of the last action, kept while every decision wants another one
	wanted    bool    // the current decision wants an action in this lane
}

func (l *laneState) endPass() {
	if !l.wanted && !l.busy {
		l.last = Outcome{}
	}
	l.wanted = false
}

// isFree reports whether an action may start in the lane now. It also records the errors of the lane's last action as
// problems, because the need for another action shows that the last one had no effect.
func (p *pass) isFree(l lane) bool {
	state := &p.lanes[l]
	state.wanted = true
	p.note("", state.last.Err)
	for topic, err := range state.last.ByTopic {
		p.note(topic, err)
	}
	return p.isIdle(l)
}

// isIdle is like isFree, but leaves the errors of the last action to the caller.
func (p *pass) isIdle(l lane) bool { return !p.lanes[l].busy && !p.Now.Before(p.lanes[l].notBefore) }

// start adds an action to the decision. done, which may be nil, is called once the action's results are filled in.
func (p *pass) start(l lane, a Action, done func(now time.Time)) {
	a.Result().lane, a.Result().done = l, done
	if l != laneNone {
		p.lanes[l].busy = true
	}
	p.actions = append(p.actions, a)
}

// Done takes the results of an action. It must be called once for each, even after an error. It returns false
// for routine work, whose results can wait for the next regular decision.
func (f *Feed) Done(a Action, now time.Time) (urgent bool) {
	o := a.Result()
	if o.done != nil {
		o.done(now)
	}
	if o.lane == laneNone {
		return true
	}
	delay := repeatDelay
	if o.Err != nil || len(o.ByTopic) > 0 {
		delay = retryDelay
	}
	f.lanes[o.lane] = laneState{notBefore: now.Add(delay), last: Outcome{Err: o.Err, ByTopic: o.ByTopic}}
	return o.lane != laneVerify && o.lane != laneOriginals
}
