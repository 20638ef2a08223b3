package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"kagami/fetch/kraft"
	"kagami/messages"
)

const (
	heartbeatInterval = 250 * time.Millisecond
	// heartbeatTimeout must be well below the target's broker.session.timeout.ms, 9 s by default.
	heartbeatTimeout = 2 * time.Second
	// ViewAgeMax is how far the guest may lag behind the target's metadata log before it
	// asks to be fenced. An unfenced broker that lags delays the controlled shutdown of all others.
	ViewAgeMax = 10 * time.Second
	// featuresInterval is how often the guest looks for an upgrade of the target's controller.
	featuresInterval = 10 * time.Second
	// removalsKept is the number of lost registrations whose times a broker keeps.
	removalsKept = 3
)

// View is the target's metadata. [kraft.Metadata] implements it.
type View interface {
	Status() (offset int64, _ error)
	CurrentAt(time.Time) bool
	Brokers() map[int32]kraft.Broker
	HasAddressACLs() bool
}

// Partitions is what a guest serves. It must be safe for concurrent use.
type Partitions interface {
	// Read serves one partition of a Fetch request from one of the target's brokers.
	Read(context.Context, messages.FollowerFetch) (messages.FollowerRead, error)
	// Offsets fails with [messages.ErrNotLeader] unless the guest serves the partition.
	Offsets(messages.TopicPartition) (messages.GuestOffsets, error)
}

// BrokerConfig describes one guest. All fields but MayRegister are required.
type BrokerConfig struct {
	Identity  messages.Guest
	ClusterID string // of the target
	// Directory is the ID of the guest's log directory as text. It must be the same on every node.
	Directory  string
	Connection Connection
	View       View
	Partitions Partitions
	// MayRegister, if set, is asked before each registration.
	MayRegister func() bool
	Log         *zap.Logger
}

// State is what a [Broker] knows about itself.
type State struct {
	Running bool
	Address string // of its inter-broker listener
	// Registration has the epoch -1, which the target rejects, while the guest is not registered.
	Registration kraft.Registration
	// RemovedAt has the times at which someone last removed the registration, oldest first. It must not be modified.
	RemovedAt []time.Time
	Problem   error // the error of the last heartbeat
	Rejection error // why the listener last rejected a connection
}

// Broker is a guest. It starts out stopped. It is safe for concurrent use, except that Start, Stop and Close must not
// overlap.
type Broker struct {
	service *Service
	config  BrokerConfig
	stop    func(leaving bool) // nil unless it runs; only Start and Stop use it
	hasLeft bool               // its listener may still be open; only Stop and Close use it

	// heartbeats keeps the heartbeats in order, so that an earlier one cannot uncordon the guest again.
	heartbeats sync.Mutex

	mu         sync.Mutex
	state      State
	directory  messages.TopicID
	unfenced   bool
	uncordoned bool
	checked    map[int32]int64 // see [Policy]
	changed    chan struct{}
}

// NewBroker returns a guest that is not running.
func (s *Service) NewBroker(c BrokerConfig) *Broker {
	b := &Broker{service: s, config: c, checked: map[int32]int64{}, changed: make(chan struct{})}
	b.state = b.stopped()
	return b
}

func (b *Broker) stopped() State {
	return State{Registration: kraft.Registration{BrokerID: b.config.Identity.BrokerID, Epoch: -1}}
}

// State returns the current state.
func (b *Broker) State() State {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.state
}

func (b *Broker) update(change func(*State)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.state)
}

// SetUnfenced says whether the guest asks to be an unfenced broker, which it must be to join ISRs. An unfenced guest is
// also cordoned.
func (b *Broker) SetUnfenced(unfenced bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unfenced = unfenced
}

// Start opens the listener and begins to register the guest, unless it is running. It runs until Stop, even if ctx
// ends.
func (b *Broker) Start(ctx context.Context) error {
	if b.stop != nil {
		return nil
	}
	a := kraft.Applicant{
		Guest:       b.config.Identity,
		ClusterID:   b.config.ClusterID,
		Incarnation: kraft.NewGuestIncarnation(),
	}
	if err := a.Directory.UnmarshalText([]byte(b.config.Directory)); err != nil {
		return err
	}
	listener, err := b.service.listen(ctx, b.config.Identity, b.config.Connection.Settings.Listener,
		Hosts(b.config.View.Brokers()), b)
	if err != nil {
		return fmt.Errorf("open the guest's listener: %w", err)
	}
	a.Endpoints = listener.Endpoints
	b.mu.Lock()
	b.directory = a.Directory
	b.state.Running = true
	b.state.Address = listener.Endpoints[0].Address()
	b.mu.Unlock()
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var session sync.WaitGroup
	session.Go(func() { b.keepAlive(ctx, a) })
	b.stop = func(leaving bool) {
		cancel()
		session.Wait()
		if leaving {
			b.service.linger(listener.Close)
		} else {
			listener.Close()
		}
	}
	return nil
}

// Stop asks the target to fence the guest, if it is running, and closes its listener. leaving means that no partition
// needs the guest any more. The listener then stays open for a moment, for the clients that have just been told to use
// it.
func (b *Broker) Stop(leaving bool) {
	if b.stop == nil {
		return
	}
	b.stop(leaving)
	b.stop = nil
	b.hasLeft = leaving
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state = b.stopped()
	b.unfenced = false
}

// Close stops the guest for good, and calls release once it no longer needs its view. A listener that stays open needs
// the view to forward requests.
func (b *Broker) Close(release func()) {
	b.Stop(false)
	if b.hasLeft {
		b.service.linger(release)
	} else {
		release()
	}
}

// keepAlive registers the guest and sends heartbeats until ctx ends.
func (b *Broker) keepAlive(ctx context.Context, a kraft.Applicant) {
	clk := b.service.Clock
	for featuresAt := clk.Now(); ctx.Err() == nil; _ = clk.Sleep(ctx, heartbeatInterval) {
		var registerErr error
		due := b.State().Registration.Epoch < 0 || clk.Now().Sub(featuresAt) >= featuresInterval
		if due && (b.config.MayRegister == nil || b.config.MayRegister()) {
			featuresAt = clk.Now()
			registerErr = b.register(ctx, &a)
		}
		err := b.heartbeat(ctx, false)
		b.update(func(s *State) {
			s.Problem = cmp.Or(registerErr, err)
			if errors.Is(err, kraft.ErrNotRegistered) {
				s.Registration.Epoch = -1
				s.RemovedAt = slices.Concat(s.RemovedAt[max(0, len(s.RemovedAt)+1-removalsKept):],
					[]time.Time{clk.Now()})
			}
		})
	}
	// Ask to be fenced now. If this request fails, the session timeout has the same effect later.
	_ = b.heartbeat(context.WithoutCancel(ctx), true)
}

// register registers the guest, unless it is already registered with the feature versions that the controller supports.
// Because the guest advertises those versions, it never blocks an upgrade for long. a.Features holds the versions that
// it last advertised.
func (b *Broker) register(ctx context.Context, a *kraft.Applicant) (err error) {
	// Wait for the response even if ctx ends. An abandoned request could arrive after the guest has been
	// unregistered, and register it again.
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), heartbeatTimeout, messages.ErrTimedOut)
	defer cancel()
	next := *a
	controller := b.config.Connection.Controller
	if next.Features, err = controller.Features(ctx); err != nil {
		return fmt.Errorf("register the guest: %w", err)
	}
	if b.State().Registration.Epoch >= 0 && slices.Equal(next.Features, a.Features) {
		return nil
	}
	next.PreviousEpoch = -1
	if previous, ok := b.config.View.Brokers()[a.BrokerID]; ok {
		// Report a clean restart. The guest serves this cluster's replicated logs, so it loses no records.
		next.PreviousEpoch = previous.Epoch
	}
	registration, err := controller.Register(ctx, next)
	if err != nil {
		return fmt.Errorf("register the guest: %w", err)
	}
	*a = next
	b.update(func(s *State) { s.Registration = registration })
	b.config.Log.Info("registered the guest broker with the target", zap.Int32("guest_broker_id", a.BrokerID),
		zap.String("address", a.Endpoints[0].Address()))
	return nil
}

// WhileUncordoned calls assign while the target can assign replicas to the guest, which must be live. The target could
// choose the guest for any new topic meanwhile, so assign must be brief.
func (b *Broker) WhileUncordoned(ctx context.Context, assign func()) error {
	announce := func(ctx context.Context, uncordoned bool) error {
		b.mu.Lock()
		b.uncordoned = uncordoned
		b.mu.Unlock()
		return b.heartbeat(ctx, false)
	}
	err := announce(ctx, true)
	if err == nil {
		assign()
	}
	return cmp.Or(err, announce(context.WithoutCancel(ctx), false))
}

// heartbeat sends one heartbeat if the guest is registered. If last is set, the heartbeat asks the target to fence the
// guest.
func (b *Broker) heartbeat(ctx context.Context, last bool) error {
	b.heartbeats.Lock()
	defer b.heartbeats.Unlock()
	h := b.nextHeartbeat(last)
	if h.Epoch < 0 {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, heartbeatTimeout, messages.ErrTimedOut)
	defer cancel()
	return b.config.Connection.Controller.Heartbeat(ctx, h)
}

func (b *Broker) nextHeartbeat(last bool) kraft.Heartbeat {
	view := b.config.View
	now := b.service.Clock.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	h := kraft.Heartbeat{
		Registration: b.state.Registration,
		Fenced:       last || !b.unfenced || !view.CurrentAt(now.Add(-ViewAgeMax)),
	}
	h.MetadataOffset, _ = view.Status()
	if b.unfenced && !b.uncordoned {
		// The heartbeat that unfences the guest also cordons it (KIP-1066), so the target's controller places no new
		// topic on it.
		h.Cordon = b.directory
	}
	return h
}
