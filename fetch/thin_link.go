package fetch

// On a link with little bandwidth, the worker keeps each response small (see network.Pace), so that the lag stays known
// and every topic is fetched often. This file handles the responses that are slow nevertheless.

import (
	"sync"

	"kagami/internal/network"
)

const (
	// slowResponse is the transfer time at or above which lagging topics take turns in the requests (see
	// withoutServedTopics).
	slowResponse = network.PaceInterval / 2
	// overlongResponse is the transfer time above which the fetch window shrinks. A large window keeps two requests in
	// flight, which would double the time that the other topics wait.
	overlongResponse = network.PaceInterval * 3 / 2
	// reserveTimeMax is the longest time for which a request holds its reservation in the Budget. Without this limit, a
	// source that sends slowly could block the workers of other sources.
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

// withoutServedTopics lets lagging topics take turns after a slow response. It removes from the plan the lagging
// partitions of the topics that had records in that response, provided that another topic lags too. The source rotates
// partitions and not topics, so a small topic would otherwise wait one slow response for every partition of a large
// one. When a removed partition returns to the fetch session, the source serves it last.
func (pl *planner) withoutServedTopics(plan fetchPlan) fetchPlan {
	if len(pl.servedTopics) == 0 {
		return plan
	}
	others := plan
	lagging := false
	others.entries = nil
	others.partitions = nil
	for i, p := range plan.partitions {
		if !pl.servedTopics[p.tp.Topic] || !p.isLagging() {
			others.entries = append(others.entries, plan.entries[i])
			others.partitions = append(others.partitions, p)
			lagging = lagging || p.isLagging()
		}
	}
	if !lagging {
		return plan
	}
	return others
}
