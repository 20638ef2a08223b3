package fetch

// With one request in flight, a link is idle for a round trip after every response. A partition's
// next fetch offset is unknown until its response arrives, but other partitions can be requested
// meanwhile. So on a high-latency link (see window.go), the worker divides the lagging partitions
// between two requests on the same connection. The source then finds the next request waiting when
// it has sent a response.
//
// These requests use no fetch session, because a session allows only one request at a time.

import (
	"context"
	"slices"

	"kagami/messages"
)

// pipelineDepth is the maximum number of requests that a worker has in flight.
const pipelineDepth = 2

// fetchPipelined sends overlapping requests for as long as the link has high latency and several
// partitions lag. It reports whether it sent any. No request is in flight when it returns.
func (l *fetchLoop) fetchPipelined(ctx context.Context) (sent bool) {
	if l.window.scale == 1 {
		return false
	}
	done := make(chan *fetchCall, pipelineDepth)
	var first *fetchCall
	for inFlight := 0; ; inFlight-- {
		for ; inFlight < pipelineDepth && ctx.Err() == nil; inFlight++ {
			call := l.nextPipelinedCall()
			if call == nil {
				break
			}
			sent = true
			if inFlight == 0 {
				first = call
			}
			l.pipelined.Go(func() {
				l.conn.roundTrip(ctx, call)
				done <- call
			})
		}
		if inFlight == 0 {
			return sent
		}
		call := <-done
		if call == first {
			// A long wait for a response normally raises the fetch size. The first request overlapped no
			// other, so its long wait is expected. Report a wait of zero for it.
			call.wait = 0
			first = nil
		}
		l.finishPipelinedCall(ctx, call)
	}
}

// nextPipelinedCall prepares a request that may overlap another one. It marks the request's
// partitions as in flight and reserves memory for the response. It returns nil if no such request
// should be sent now.
func (l *fetchLoop) nextPipelinedCall() *fetchCall {
	now := l.clock.Now()
	mayPipeline := l.window.scale != 1 && !now.Before(l.backoffUntil) && l.conn.verified()
	if !mayPipeline || l.appendersSaturated() {
		return nil
	}
	plan, ok := l.planner.pipelineShare(l.planner.planFetch(now, &l.session, &l.window))
	if !ok {
		return nil
	}
	call := l.newFetchCall(plan)
	// Give up instead of waiting if the memory budget is exhausted. The request that is already in
	// flight has reserved memory that only this goroutine releases, so waiting could deadlock.
	if !l.cfg.Budget.tryReserve(call.reserved) {
		return nil
	}
	call.release = l.holdReservation(call.reserved)
	new(session).fillRequest(call.req, plan.entries, plan.byID, 0)
	// Session epoch -1 closes the fetch session, if there is one.
	call.req.SessionID, call.req.SessionEpoch = l.session.id, -1
	l.session.restart(false)
	for _, p := range plan.partitions {
		p.inFlight = true
	}
	return call
}

// pipelineShare selects from all the partitions for one of two overlapping requests: about half of
// the worker's lagging partitions, plus those that do not lag. ok is false if too few partitions
// lag. It is also false if any partition is throttled, because the throttle accounts for only one
// request at a time.
func (pl *planner) pipelineShare(all fetchPlan) (plan fetchPlan, ok bool) {
	lagging := 0
	for _, p := range pl.order {
		if p.isLagging() {
			lagging++
		}
	}
	if lagging < pipelineDepth || slices.ContainsFunc(pl.order, (*partition).isThrottled) {
		return plan, false
	}
	plan = fetchPlan{
		pipelined: true,
		byID:      all.byID,
		names:     all.names,
		members:   make(map[messages.TopicPartition]plannedPartition),
	}
	taken := 0
	for i, p := range all.partitions {
		if p.isLagging() {
			if taken*pipelineDepth >= lagging {
				continue
			}
			taken++
		}
		plan.entries = append(plan.entries, all.entries[i])
		plan.partitions = append(plan.partitions, p)
		plan.members[p.tp] = all.members[p.tp]
	}
	return plan, taken > 0
}

// finishPipelinedCall handles the response to an overlapping request, makes its partitions
// available for the next request and releases its memory. After a reconnect it discards the
// response, because the broker on the new connection has not been verified. The next request is
// then sent alone, and the worker checks the cluster id and compares the logs.
func (l *fetchLoop) finishPipelinedCall(ctx context.Context, call *fetchCall) {
	if call.err != nil || l.conn.verified() {
		l.finishFetch(ctx, call)
	}
	for _, p := range call.plan.partitions {
		p.inFlight = false
	}
	call.release()
}
