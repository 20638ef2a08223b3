package feed

import (
	"errors"
	"maps"
	"time"

	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

const (
	// ViewAgeMax is how old the target's metadata may be when the feed changes something there. Unlocking the
	// topics without this cluster takes longer, because the guest's session must expire first.
	ViewAgeMax = 2 * time.Second
	// After an action, the next one in the same lane waits for repeatDelay, within which the views normally show the
	// first action's effect. After a failure it waits for retryDelay.
	repeatDelay = 20 * time.Millisecond
	retryDelay  = 100 * time.Millisecond
)

// Input is what a feed knows at one moment, apart from the local logs; see [Feed.SetLogs]. It must not be modified
// later.
type Input struct {
	Now    time.Time
	Stored *metadata.Target
	Topics []LocalTopic // the mirror's or the return's topics, sorted by name
	// View includes all changes that the target committed before ViewAt.
	View   *targets.Snapshot
	ViewAt time.Time
	Guest  Guest
	// DefaultReplicas is the target's default.replication.factor, or 0.
	DefaultReplicas int
	// Unready, if set, says why the target cannot be observed. The feed then changes nothing there.
	Unready error
}

// LocalTopic is a topic of the mirror.
type LocalTopic struct {
	// PlannedTopic holds the configs that the topic gets on the target once it is released. MinISR is the
	// min.insync.replicas that then applies. The feed chooses the replicas and their number itself.
	messages.PlannedTopic
	MinISR int
	// Followed takes the place of those configs if a return adopts the topic.
	Followed      FollowedConfigs
	CreatedAt     int64 // see [metadata.Topic]
	SourceID      messages.TopicID
	StartOffsets  messages.StartOffsets
	OffsetsAtMove messages.TopicOffsets // see [messages.Handover]
	RewoundGroups messages.RewoundGroups
	Mirrored      bool // no stop has been requested
	// A stop has made the topic read-only here, so that it is handed over to the target.
	Moves   bool
	Deleted bool // the source has deleted it, and [messages.SourceDeletion.IsSettled]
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
	Registration targets.Registration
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
	// Steady means that a target is merely being kept up to date, with no change in progress and no problem.
	Steady bool
	// AwaitsCopy means that little can happen until this cluster has caught up with the topics to adopt.
	AwaitsCopy bool
	Status     Status
}

// Feed holds what is known about one target in memory. It is not safe for concurrent use.
type Feed struct {
	logs       *Logs
	view       *targets.Snapshot   // the target's metadata at the last decision
	assigned   []targets.Partition // the partitions in view that have the guest among their replicas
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
	epochs    epochs
	returning returning
	topics    []topic // the topics at the last decision that had a fresh view
}

// New returns a feed that knows nothing yet.
func New() *Feed {
	return &Feed{
		logs:             &Logs{},
		partitions:       map[partitionKey]*partition{},
		unsupported:      map[string]bool{},
		unlocked:         map[messages.TopicID]bool{},
		deletionDeniedAt: map[messages.TopicID]time.Time{},
		problemsSince:    problemTimes{},
		saved:            map[messages.TopicID]bool{},
		cycles:           cycles{onTarget: map[string]targets.Group{}, cuts: map[messages.TopicPartition]int64{}},
	}
}

// MayRegister reports whether a recent decision has needed the guest. Without such a decision the guest must not
// register, because the target may have been promoted meanwhile.
func (f *Feed) MayRegister(now time.Time) bool { return now.Sub(f.guestWantedAt) < ViewAgeMax }

// pass is one call of [Feed.Decide]. Its methods are the rules for topics. Other subjects have types that build on it:
// [step] for one partition, [cyclePass] for a sync cycle, [returnPass] for a return and [reporter] for the status.
type pass struct {
	*Feed
	Input
	agenda

	guestID    int32
	registered bool // some incarnation of the guest is registered
	live       bool // this process's incarnation is registered and unfenced
	// promoted means that the target still has a topic that was promoted. The target may then be in production, so the
	// feed adds nothing to it.
	promoted bool
	adoption adoptionPhase
}

// Decide compares the two clusters and returns the next changes.
func (f *Feed) Decide(in Input) Decision {
	p := &pass{
		Feed:    f,
		Input:   in,
		agenda:  agenda{at: in.Now, states: &f.lanes, problems: map[string]error{}},
		guestID: in.Stored.Guest.BrokerID,
	}
	if in.Unready == nil && in.Now.Sub(in.ViewAt) > ViewAgeMax {
		p.Unready = errors.New("the target's metadata is out of date here")
	}
	p.awaitRelock()
	f.blind = p.Unready != nil

	var d Decision
	if p.isReturn() {
		back := &returnPass{pass: p}
		back.decideReturn()
		d.Status = back.describeReturn()
	} else {
		p.decideStanding()
		d.Steady = !p.waiting && len(p.problems) == 0
		d.AwaitsCopy = p.adoption.catchesUp && len(f.catchUp.behind) > 0
		d.Status = reporter{p}.describe()
	}
	d.Actions = p.actions
	d.Unfenced = f.unfenced
	d.Serves = f.serves

	f.serves = false
	for i := range f.lanes {
		f.lanes[i].endPass()
	}
	return d
}

// decideStanding makes the decision for a standing target.
func (p *pass) decideStanding() {
	p.awaitUsableCopy()
	if p.blind || p.Stored.Phase.Ended() {
		p.note("", p.Unready)
		return
	}

	// Find out where each topic stands, and store that on both clusters.
	p.observeView()
	p.sortTopics()
	p.storeTopics()
	p.observeAdoption()
	p.syncOriginals()

	// Give the target the mirror's topics, led by the guest.
	p.startGuest()
	p.arrangePartitions()
	p.deleteTopics()
	p.replaceTopics()
	p.rejoinTopics()
	p.syncConfigs()

	// Hand over the topics that have been stopped.
	p.unlockTopics()
	p.beginRelease()

	// Copy what the applications need besides their records.
	p.stepCycle()
	p.watchEarlierGroups()
	p.syncAccess()
	p.raiseEpochs(p.hasEarlierRecords)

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
	p.registered = registered
	p.live = guest.IsLiveAs(p.Guest.Registration)

	if p.view == p.View {
		return
	}

	p.view = p.View
	p.assigned = assignedTo(p.guestID, p.View)
	maps.DeleteFunc(p.partitions, func(key partitionKey, _ *partition) bool { return p.View.Names[key.topic] == "" })
}

// startGuest runs the guest while it is needed. A new guest starts only after [messages.OriginalsGroup] has been read.
// That read makes the target create __consumer_offsets, whose replicas must not be placed on the guest.
func (p *pass) startGuest() {
	mayStart := p.registered || p.originals.known != nil || !p.Stored.Feeds()
	if !mayStart || !p.needsGuest() {
		return
	}

	p.guestWantedAt = p.Now
	if !p.Guest.Running && p.isFree(laneGuest) {
		p.start(laneGuest, &StartGuest{}, nil)
	}
}
