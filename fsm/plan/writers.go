package plan

// This file decides whether clients still use the topics that an operation would lock and truncate. No request tells a
// stopped producer from a slow one, so the survey watches the logs, and for longer the more reason it has for doubt.

import (
	"time"

	"kagami/internal/timefmt"
)

const (
	// WatchMin is how long every survey watches the logs.
	WatchMin = 3 * time.Second
	// watchMax is the longest that it does so. If more silence is needed, the plan is refused instead.
	watchMax = 45 * time.Second
	// reconnectTime is what clients get to find a cluster that is back. librdkafka's longest backoff is 10 s.
	reconnectTime = 15 * time.Second
	// Clients that were active count as stopped after twice their recent pause, within these limits.
	silenceMin = 30 * time.Second
	silenceMax = 10 * time.Minute
)

// Clients is what the mirror's coordinator has seen of a topic on the target since it has moved away from there.
type Clients struct {
	// MayReconnect means that the move has not waited for the clients to stop. ReachableFor is how long the topic has
	// been watched without an outage.
	MayReconnect bool          `json:",omitempty"`
	ReachableFor time.Duration `json:",omitempty"`
	// Active means that it has got records or commits. IdleFor is then the time since the last, and Pause the recent
	// time between them.
	Active         bool          `json:",omitempty"`
	IdleFor, Pause time.Duration `json:",omitempty"`
}

// silenceLeft returns how much longer active clients must stay silent to count as stopped.
func (c Clients) silenceLeft() time.Duration {
	if !c.Active {
		return 0
	}
	return max(0, min(max(silenceMin, 2*c.Pause), silenceMax)-c.IdleFor)
}

// WatchLeft returns how much longer a survey must watch the logs, after it has done so from began until now.
func (s *Survey) WatchLeft(began, now time.Time) time.Duration {
	watched := now.Sub(began)
	least := max(0, WatchMin-watched)
	left := least
	for _, t := range s.Topics {
		if !t.mustBeIdle() {
			continue
		}

		silence := t.Clients.silenceLeft()
		isDecided := t.Log.Written || silence > max(0, watchMax-watched)
		if isDecided || s.LockOutWriters {
			return least
		}

		left = max(left, silence)
		if t.Clients.MayReconnect {
			left = max(left, reconnectTime-max(watched, t.Clients.ReachableFor))
		}
		if t.Log.NewestAt != 0 {
			left = max(left, reconnectTime-max(watched, now.Sub(time.UnixMilli(t.Log.NewestAt))))
		}
	}
	return left
}

func (j *judge) writers() {
	var writing, recent []string
	var silence time.Duration
	for _, t := range j.Topics {
		switch {
		case !t.mustBeIdle():
		case t.Log.Written:
			writing = append(writing, t.Name)
		case t.Clients.silenceLeft() > 0:
			recent = append(recent, t.Name)
			silence = max(silence, t.Clients.silenceLeft())
		}
	}

	if j.LockOutWriters {
		j.addTopics(KindLockedOut, append(writing, recent...), "clients still use these topics on the target; "+
			"their writes will fail, and the records that only the target has move to the quarantine")
		return
	}

	const override = "--lock-out-writers overrides this, and their further records are then lost"
	j.addTopics(KindWriters, writing, "producers are writing to these topics on the target "+j.Address+
		"; stop them first, unless the applications are meant to run there; "+override)
	j.addTopics(KindWriters, recent, "clients have recently written or committed in these topics on the target "+
		j.Address+"; stop them, and repeat the command in "+timefmt.Duration(silence)+"; "+override)
}
