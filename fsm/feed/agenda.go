package feed

import "time"

// agenda collects the actions and the problems of one decision. It knows nothing about the clusters.
type agenda struct {
	at     time.Time             // of the decision
	states *[laneCount]laneState // these outlast the decision

	actions  []Action
	problems map[string]error // by topic, or under "" for the whole target
	waiting  bool             // the feed waits for something that normally happens by itself
}

// note records why a topic, or with "" the whole target, does not advance. The first reason is kept.
func (g *agenda) note(topic string, err error) {
	if err != nil && g.problems[topic] == nil {
		g.problems[topic] = err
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
	laneEpochs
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
func (g *agenda) isFree(l lane) bool {
	state := &g.states[l]
	state.wanted = true
	g.note("", state.last.Err)
	for topic, err := range state.last.ByTopic {
		g.note(topic, err)
	}
	return g.isIdle(l)
}

// isIdle is like isFree, but leaves the errors of the last action to the caller.
func (g *agenda) isIdle(l lane) bool { return !g.states[l].busy && !g.at.Before(g.states[l].notBefore) }

// start adds an action to the decision. done, which may be nil, is called once the action's results are filled in.
func (g *agenda) start(l lane, a Action, done func(now time.Time)) {
	a.Result().lane = l
	a.Result().done = done
	if l != laneNone {
		g.states[l].busy = true
	}
	g.actions = append(g.actions, a)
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
	if !o.succeeded() {
		delay = retryDelay
	}
	f.lanes[o.lane] = laneState{notBefore: now.Add(delay), last: Outcome{Err: o.Err, ByTopic: o.ByTopic}}
	return o.lane != laneVerify && o.lane != laneOriginals
}
