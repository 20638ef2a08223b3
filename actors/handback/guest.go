package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kagami/fetch/target"
	"kagami/messages"
)

const (
	heartbeatInterval = 250 * time.Millisecond
	// heartbeatTimeout must be well below the target's broker.session.timeout.ms, 9 s by default.
	heartbeatTimeout = 2 * time.Second
	// viewAgeMax is how far the temporary broker may lag behind the target's metadata log before it
	// asks to be fenced. An unfenced broker that lags delays the controlled shutdown of all others.
	viewAgeMax = 10 * time.Second
	// featuresInterval is how often the guest looks for an upgrade of the target's controller.
	featuresInterval = 10 * time.Second
	// removalsKept is the number of lost registrations whose times a session keeps.
	removalsKept = 3
)

// session is the state of the guest, Kagami's temporary broker in the target, while it is running.
type session struct {
	address      string
	registration atomic.Pointer[target.Registration] // nil while the guest is not registered
	// unfenced is set when the temporary broker should ask to be unfenced, so that it can join ISRs. It
	// is also cordoned then, so its replicas must have been assigned before.
	unfenced atomic.Bool
	// uncordoned is set while a standing target assigns further replicas to the unfenced guest.
	uncordoned atomic.Bool
	directory  messages.TopicID
	removedAt  atomic.Pointer[[]time.Time] // when someone last removed the registration, oldest first
	// features is what the guest has advertised, and featuresAt when it was last current. Only keepAlive uses them.
	features   []target.Feature
	featuresAt time.Time
	// offlineAt is the last time, in Unix nanoseconds, at which the temporary broker was fenced or
	// unregistered. The target's brokers cannot be expected to have fetched from it before then.
	offlineAt atomic.Int64
	leaving   atomic.Bool // the guest is stopped because no partition needs it any more
	problem   atomic.Pointer[string]
	cancel    context.CancelFunc
	done      chan struct{}
}

// registration returns the guest's registration. If it has none, the epoch is -1, which the target
// rejects.
func (r *run) registration() target.Registration {
	if s := r.session.Load(); s != nil {
		if reg := s.registration.Load(); reg != nil {
			return *reg
		}
	}
	return target.Registration{BrokerID: r.guest.BrokerID, Epoch: -1}
}

// guestIsLive reports whether the target's metadata shows this process as an unfenced broker.
func (r *run) guestIsLive() bool {
	b := r.view.Brokers()[r.guest.BrokerID]
	return b.Live() && b.Registration == r.registration()
}

// startSession opens the guest's listener and registers the guest, unless that has been done. The
// session lasts until stopSession or the end of ctx.
func (r *run) startSession(ctx context.Context) error {
	if r.session.Load() != nil {
		return nil
	}
	applicant := target.Applicant{Guest: r.guest, ClusterID: r.stored.TargetClusterID, Incarnation: messages.NewTopicID()}
	if err := applicant.Directory.UnmarshalText([]byte(r.id)); err != nil {
		return err
	}
	listener, err := r.listen(ctx, r.guest, r.settings.Listener, r.hosts(), r.logs)
	if err != nil {
		return fmt.Errorf("open the guest's listener: %w", err)
	}
	applicant.Endpoints = listener.Endpoints
	s := &session{address: listener.Endpoints[0].Address(), directory: applicant.Directory, done: make(chan struct{})}
	s.offlineAt.Store(r.Clock.Now().UnixNano())
	ctx, s.cancel = context.WithCancel(ctx)
	r.session.Store(s)
	r.workers.Go(func() {
		defer close(s.done)
		for ctx.Err() == nil {
			setText(&s.problem, r.keepAlive(ctx, s, applicant))
			_ = r.Clock.Sleep(ctx, heartbeatInterval) // the loop condition checks ctx
		}
		// Ask to be fenced, so that the target need not wait for the session timeout. If the request
		// fails, the timeout has the same effect.
		_ = r.heartbeat(context.WithoutCancel(ctx), s, true)
		if s.leaving.Load() {
			r.linger(&listener)
		} else {
			listener.Close()
		}
	})
	return nil
}

func (r *run) stopSession() {
	if s := r.session.Load(); s != nil {
		s.cancel()
		<-s.done
		r.session.Store(nil)
	}
}

// keepAlive registers the guest if necessary and sends one heartbeat.
func (r *run) keepAlive(ctx context.Context, s *session, a target.Applicant) error {
	var registerErr error
	due := s.registration.Load() == nil || r.Clock.Now().Sub(s.featuresAt) >= featuresInterval
	if due && r.feed.allowsRegistration() {
		registerErr = r.register(ctx, s, a)
	}
	fenced := !s.unfenced.Load() || !r.view.CurrentAt(r.Clock.Now().Add(-viewAgeMax))
	if fenced || !r.guestIsLive() {
		s.offlineAt.Store(r.Clock.Now().UnixNano())
	}
	err := r.heartbeat(ctx, s, fenced)
	if errors.Is(err, target.ErrNotRegistered) {
		s.registration.Store(nil)
		earlier := *cmp.Or(s.removedAt.Load(), new([]time.Time))
		s.removedAt.Store(new(slices.Concat(earlier[max(0, len(earlier)+1-removalsKept):], []time.Time{r.Clock.Now()})))
	}
	return cmp.Or(registerErr, err)
}

// register registers the guest, unless it is registered with the feature versions that the controller supports. By
// advertising those, it never blocks an upgrade for long.
func (r *run) register(ctx context.Context, s *session, a target.Applicant) (err error) {
	// Wait for the response even if ctx ends. An abandoned request could arrive after the handback
	// has unregistered the broker, and register it again.
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), heartbeatTimeout, messages.ErrTimedOut)
	defer cancel()
	s.featuresAt = r.Clock.Now()
	a.Features, err = r.controller.Features(ctx)
	if err != nil {
		return fmt.Errorf("register the guest: %w", err)
	}
	if s.registration.Load() != nil && slices.Equal(a.Features, s.features) {
		return nil
	}
	a.PreviousEpoch = -1
	if previous, ok := r.view.Brokers()[a.BrokerID]; ok {
		// Report a clean restart. The temporary broker serves this cluster's replicated logs, so it
		// loses no records when it restarts.
		a.PreviousEpoch = previous.Epoch
	}
	registration, err := r.controller.Register(ctx, a)
	if err != nil {
		return fmt.Errorf("register the guest, which can take until its previous session has expired: %w", err)
	}
	s.features = a.Features
	s.registration.Store(&registration)
	r.log.Info("registered the guest broker with the target", zap.Int32("guest_broker_id", a.BrokerID), zap.String("address", s.address))
	return nil
}

// whileUncordoned calls assign while the target can assign replicas to the guest, which must be live. The target could
// choose the guest for any new topic meanwhile, so assign must be brief.
func (r *run) whileUncordoned(ctx context.Context, assign func()) error {
	s := r.session.Load()
	s.uncordoned.Store(true)
	err := r.heartbeat(ctx, s, false)
	if err == nil {
		assign()
	}
	s.uncordoned.Store(false)
	return cmp.Or(err, r.heartbeat(context.WithoutCancel(ctx), s, false))
}

func (r *run) heartbeat(ctx context.Context, s *session, fenced bool) error {
	registration := s.registration.Load()
	if registration == nil {
		return nil
	}
	h := target.Heartbeat{Registration: *registration, Fenced: fenced}
	h.MetadataOffset, _ = r.view.Status()
	if s.unfenced.Load() && !s.uncordoned.Load() {
		// The heartbeat that unfences the temporary broker also cordons it (KIP-1066), so the target's
		// controller never places a new topic on it.
		h.Cordon = s.directory
	}
	ctx, cancel := context.WithTimeoutCause(ctx, heartbeatTimeout, messages.ErrTimedOut)
	defer cancel()
	return r.controller.Heartbeat(ctx, h)
}
