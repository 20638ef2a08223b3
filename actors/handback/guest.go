package handback

import (
	"context"
	"errors"
	"fmt"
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
)

// session is the state of the guest, Kagami's temporary broker in the target, while it is running.
type session struct {
	address      string
	registration atomic.Pointer[target.Registration] // nil while the guest is not registered
	// unfenced is set when the temporary broker should ask to be unfenced, so that it can join ISRs. It
	// is also cordoned then, so its replicas must have been assigned before.
	unfenced atomic.Bool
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
	s := &session{address: listener.Endpoints[0].Address(), done: make(chan struct{})}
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
		_ = r.heartbeat(context.WithoutCancel(ctx), s, applicant, true)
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
	if s.registration.Load() == nil {
		a.PreviousEpoch = -1
		if previous, ok := r.view.Brokers()[a.BrokerID]; ok {
			// Report a clean restart. The temporary broker serves this cluster's replicated logs, so it
			// loses no records when it restarts.
			a.PreviousEpoch = previous.Epoch
		}
		// Wait for the response even if ctx ends. An abandoned request could arrive after the handback
		// has unregistered the broker, and register it again.
		bounded, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), heartbeatTimeout, messages.ErrTimedOut)
		defer cancel()
		registration, err := r.controller.Register(bounded, a)
		if err != nil {
			return fmt.Errorf("register the guest, which can take until its previous session has expired: %w", err)
		}
		s.registration.Store(&registration)
		r.log.Info("registered the guest broker with the target", zap.Int32("guest_broker_id", a.BrokerID), zap.String("address", s.address))
	}
	fenced := !s.unfenced.Load() || !r.view.CurrentAt(r.Clock.Now().Add(-viewAgeMax))
	if fenced || !r.guestIsLive() {
		s.offlineAt.Store(r.Clock.Now().UnixNano())
	}
	err := r.heartbeat(ctx, s, a, fenced)
	if errors.Is(err, target.ErrNotRegistered) {
		s.registration.Store(nil)
	}
	return err
}

func (r *run) heartbeat(ctx context.Context, s *session, a target.Applicant, fenced bool) error {
	registration := s.registration.Load()
	if registration == nil {
		return nil
	}
	h := target.Heartbeat{Registration: *registration, Fenced: fenced}
	h.MetadataOffset, _ = r.view.Status()
	if s.unfenced.Load() {
		// The heartbeat that unfences the temporary broker also cordons it (KIP-1066), so the target's
		// controller never places a new topic on it.
		h.Cordon = a.Directory
	}
	ctx, cancel := context.WithTimeoutCause(ctx, heartbeatTimeout, messages.ErrTimedOut)
	defer cancel()
	return r.controller.Heartbeat(ctx, h)
}
