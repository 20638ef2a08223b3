package fetch

// On a thin link, the worker keeps each response short (see network.Pace), so that the lag stays known and
// every topic is served often. This file has the rest of its handling of slow responses.

import (
	"sync"

	"kagami/internal/network"
)

const (
	// slowResponse is the transfer time from which topics take turns.
	slowResponse = network.PaceInterval / 2
	// overlongResponse is the transfer time above which the window shrinks, because a second request in flight
	// would double the wait of the other topics.
	overlongResponse = network.PaceInterval * 3 / 2
	// reserveTimeMax is how long a request holds its reservation in the Budget. A source that sends slowly must
	// not stop the workers of other sources.
	reserveTimeMax = longPollMax + network.PaceInterval
)

// holdReservation returns an idempotent function that releases n reserved bytes. They are also released
// after reserveTimeMax.
func (l *fetchLoop) holdReservation(n int64) (release func()) {
	once := sync.OnceFunc(func() { l.cfg.Budget.Release(n) })
	stop := l.clock.AfterFunc(reserveTimeMax, once)
	return func() {
		stop()
		once()
	}
}

// withoutServedTopics removes the lagging partitions of the topics that had records in the last response, if that was
// slow and another topic lags. The source rotates only partitions, so a topic would otherwise wait one slow response for each
// partition of a backlog. A partition that returns to the fetch session joins the end of its order.
func (pl *planner) withoutServedTopics(plan fetchPlan) fetchPlan {
	if len(pl.servedTopics) == 0 {
		return plan
	}
	others, lagging := plan, false
	others.entries, others.partitions = nil, nil
	for i, p := range plan.partitions {
		if !pl.servedTopics[p.tp.Topic] || !p.isLagging() {
			others.entries, others.partitions = append(others.entries, plan.entries[i]), append(others.partitions, p)
			lagging = lagging || p.isLagging()
		}
	}
	if !lagging {
		return plan
	}
	return others
}
