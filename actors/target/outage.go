package target

import (
	"context"
	"time"

	"kagami/actors/guest"
	"kagami/fsm/feed"
	"kagami/internal/clock"
	"kagami/messages"
)

const outageInterval = time.Second

// watchOutages stores for the audit when the target goes down and when it is back, until ctx ends.
func (r *run) watchOutages(ctx context.Context) {
	watch := outageWatch{upAt: r.started}
	for clock.Tick(ctx, r.node.Clock, outageInterval) == nil {
		now := r.node.Clock.Now()
		stored := r.stored()
		isUp := r.view.CurrentAt(now.Add(-feed.ViewAgeMax)) && len(guest.Hosts(r.view.Brokers())) > 0
		if since := watch.observe(now, isUp, stored.DownSince); since != stored.DownSince && stored.Runs() {
			change := messages.ChangeTarget{Mirror: stored.Mirror, ID: stored.ID, DownSince: &since}
			r.node.Apply(ctx, messages.Requester{}, change) // after a failure, the next round repeats this
		}
	}
}

// outageWatch tells an outage from a short pause, such as an election of the target's controller.
type outageWatch struct {
	upAt time.Time // when the target was last seen up, or the watch began
}

// observe returns the next value of [messages.Target].DownSince.
func (w *outageWatch) observe(now time.Time, isUp bool, stored int64) int64 {
	switch {
	case isUp:
		w.upAt = now
		return 0
	case stored == 0 && now.Sub(w.upAt) >= feed.StalledAfter:
		return w.upAt.UnixMilli()
	}
	return stored
}
