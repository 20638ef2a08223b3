package fetch

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/fetch/auth"
	"kagami/internal/network"
	"kagami/messages"
)

const (
	// fetchVersionByName is the last Fetch version that identifies topics by name.
	fetchVersionByName = 12
	// busyPause is how long the fetch loop waits for partitions that are still appending before it
	// sends a request without them. busyWait caps the MaxWaitMillis of that request, so that those
	// partitions are fetched again soon.
	busyPause = 10 * time.Millisecond
	busyWait  = 50 * time.Millisecond
	// forever is a wait without a timeout.
	forever = time.Duration(math.MaxInt64)
	// throttlePollInterval is how often an exhausted throttle is checked again.
	throttlePollInterval = 200 * time.Millisecond
	// reserveMin is the minimum number of bytes that a request reserves for its response in the
	// Budget, the node's memory limit for fetched data.
	reserveMin = 64 << 10
)

// fetchPlan lists the partitions of one Fetch request. If the list has not changed since the
// previous request, the plan reuses the previous plan's maps and slices. Reallocating them for
// every request would dominate garbage collection on a node with many idle partitions.
type fetchPlan struct {
	entries    []fetchEntry
	byID       bool // true if every topic has an id, so the request need not use names
	members    map[messages.TopicPartition]plannedPartition
	names      map[messages.TopicID]string
	partitions []*partition // partitions[i] belongs to entries[i]
	serial     uint64       // incremented when entries differ from those of the previous request
	// busy is set if a partition was left out of the request because its earlier responses are still
	// waiting to be appended.
	busy      bool
	retryAt   time.Time // earliest end of a partition's backoff, or zero
	throttled bool
	sent      time.Time
	pipelined bool // the request uses no fetch session and may overlap another one
}

type plannedPartition struct {
	p           *partition
	offset      int64
	maxBytes    int32
	refetchLast bool
}

// run plans and sends Fetch requests until ctx ends.
func (w *Worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		now := w.clock.Now()
		if now.Before(w.backoffUntil) {
			if w.clock.Sleep(ctx, w.backoffUntil.Sub(now)) != nil {
				return
			}
			continue
		}
		select {
		case <-w.wake:
			// Discard a pending wakeup. This iteration sees the latest state anyway, and the stale wakeup
			// would end the next wait early.
		default:
		}
		if w.appendersSaturated() {
			w.waitForWakeup(ctx, forever)
			continue
		}
		if w.fetchPipelined(ctx) {
			continue
		}
		plan := w.planFetch(now)
		if plan.busy {
			w.waitForWakeup(ctx, busyPause)
			plan = w.planFetch(w.clock.Now())
		}
		switch {
		case ctx.Err() != nil:
		case len(plan.entries) > 0:
			w.fetch(ctx, plan)
		case !plan.retryAt.IsZero():
			w.waitForWakeup(ctx, plan.retryAt.Sub(w.clock.Now()))
		case plan.throttled:
			w.waitForWakeup(ctx, throttlePollInterval)
		default:
			w.waitForWakeup(ctx, forever)
		}
	}
}

// waitForWakeup waits until d has passed, wakeLoop is called or ctx ends.
func (w *Worker) waitForWakeup(ctx context.Context, d time.Duration) {
	var expired chan struct{}
	if d != forever {
		expired = make(chan struct{})
		stop := w.clock.AfterFunc(d, func() { close(expired) })
		defer stop()
	}
	select {
	case <-w.wake:
	case <-expired:
	case <-ctx.Done():
	}
}

// planFetch selects the partitions for the next request.
func (w *Worker) planFetch(now time.Time) fetchPlan {
	orderChanged := w.refreshOrder()
	plan := fetchPlan{entries: w.spareEntries[:0], partitions: w.sparePartitions[:0]}
	quotaExceeded, remaining, throttled := false, Unlimited, 0
	if w.cfg.Throttle != nil {
		quotaExceeded, remaining = w.cfg.Throttle.Exceeded(), w.cfg.Throttle.Remaining()
	}
	for _, p := range w.order {
		if p.inFlight {
			continue
		}
		if w.recordsMustWait(p, now) {
			plan.throttled = true // poll the horizon like an exhausted throttle
			continue
		}
		entry, ready, until := p.nextFetchEntry(now, w.cfg.Credit, quotaExceeded, &w.window)
		switch ready {
		case fetchable:
			if entry.throttled {
				// Request only as many throttled partitions as the remaining quota allows at
				// PartitionMaxBytes each, but at least one. Otherwise a single response could use up many
				// seconds' worth of a low quota.
				if throttled > 0 && remaining < int64(w.cfg.PartitionMaxBytes) {
					plan.throttled = true
					p.lag.setDelay(delayThrottle)
					continue
				}
				throttled++
				remaining -= int64(w.cfg.PartitionMaxBytes)
			}
			plan.entries, plan.partitions = append(plan.entries, entry), append(plan.partitions, p)
		case skipBusy:
			plan.busy = true
		case skipBackoff:
			if plan.retryAt.IsZero() || until.Before(plan.retryAt) {
				plan.retryAt = until
			}
		case skipThrottled:
			p.lag.setDelay(delayThrottle)
			plan.throttled = true
		case skipRemoved:
		}
	}
	return w.completePlan(w.withoutServedTopics(plan), orderChanged)
}

// completePlan adds a serial number and lookup maps to the partitions selected for a Fetch request.
// It reuses the previous request's number and maps if nothing has changed, as with idle partitions.
func (w *Worker) completePlan(plan fetchPlan, orderChanged bool) fetchPlan {
	last := &w.lastPlan
	if !orderChanged && len(plan.entries) > 0 && slices.Equal(plan.entries, last.entries) {
		w.spareEntries, w.sparePartitions = plan.entries, plan.partitions
		plan.entries, plan.partitions, plan.members, plan.names, plan.byID, plan.serial = last.entries, last.partitions, last.members, last.names, last.byID, last.serial
		return plan
	}
	plan.serial, plan.byID = last.serial+1, true
	plan.members, plan.names = make(map[messages.TopicPartition]plannedPartition, len(plan.entries)), make(map[messages.TopicID]string)
	for i, p := range plan.partitions {
		plan.members[p.tp] = plannedPartition{p: p, offset: plan.entries[i].position.offset, maxBytes: plan.entries[i].position.maxBytes, refetchLast: plan.entries[i].refetchLast}
		plan.byID = plan.byID && !p.id.IsZero()
		plan.names[p.id] = p.tp.Topic
	}
	w.spareEntries, w.sparePartitions = last.entries, last.partitions // Reuse the previous request's slices for the next one.
	w.lastPlan = plan
	return plan
}

// refreshOrder updates w.order, the order in which partitions are requested, after partitions were
// added to or removed from the worker. It reports whether there was such a change.
func (w *Worker) refreshOrder() (changed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.changed {
		return false
	}
	w.changed = false
	for _, tp := range w.removedPartitions {
		w.session.markRemoved(tp)
	}
	w.removedPartitions = nil
	kept := w.order[:0]
	seen := make(map[*partition]bool, len(w.partitions))
	for _, p := range w.order {
		if w.partitions[p.tp] == p && !p.isRemoved() {
			kept = append(kept, p)
			seen[p] = true
		}
	}
	for _, p := range w.partitions {
		if !seen[p] && !p.isRemoved() {
			kept = append(kept, p)
		}
	}
	w.order = kept
	return true
}

// cappedFetch limits the version of a Fetch request. kgo would negotiate the highest version, but
// topics without ids require version 12 or lower.
type cappedFetch struct {
	*kmsg.FetchRequest
	highest int16
}

func capFetchVersion(req *kmsg.FetchRequest, byID bool) cappedFetch {
	if byID {
		return cappedFetch{req, req.MaxVersion()}
	}
	return cappedFetch{req, fetchVersionByName}
}

// MaxVersion returns the highest version that kgo may negotiate.
func (c cappedFetch) MaxVersion() int16 { return c.highest }

// fetchCall is one Fetch request and its result.
type fetchCall struct {
	plan     fetchPlan
	req      *kmsg.FetchRequest
	limit    int32  // requested maximum size of the response
	reserved int64  // bytes reserved for the response in the node's memory budget
	release  func() // releases them

	resp     kmsg.Response
	err      error
	wait     time.Duration // time to first byte
	elapsed  time.Duration
	transfer time.Duration // elapsed without wait
	received int64         // bytes that arrived meanwhile, including those of an overlapping response
}

// fetch sends one request in the fetch session and handles its response.
func (w *Worker) fetch(ctx context.Context, plan fetchPlan) {
	call := w.newFetchCall(plan)
	if w.cfg.Budget.Reserve(ctx, call.reserved) != nil {
		return
	}
	call.release = w.holdReservation(call.reserved)
	defer call.release()
	w.session.fillRequest(call.req, plan.entries, plan.byID, plan.serial)
	w.roundTrip(ctx, call)
	if call.err == nil {
		call.err = w.verifyClusterID(ctx)
	}
	w.finishFetch(ctx, call)
}

// newFetchCall prepares a request, except for its partitions and its fetch session.
func (w *Worker) newFetchCall(plan fetchPlan) *fetchCall {
	limit := w.pace.Limit(w.window.size(w.cfg.MaxBytes))
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	req.MaxWaitMillis = int32(min(w.cfg.MaxWait, longPollMax).Milliseconds())
	if plan.busy || plan.pipelined {
		req.MaxWaitMillis = min(req.MaxWaitMillis, int32(busyWait.Milliseconds()))
	}
	req.MinBytes = w.cfg.MinBytes
	req.MaxBytes = limit
	for _, entry := range plan.entries {
		// A broker returns the first batch whole. One that has not done so is given room for it.
		req.MaxBytes = max(req.MaxBytes, w.pace.Limit(entry.position.maxBytes), entry.partialBytes)
	}
	return &fetchCall{plan: plan, req: req, limit: limit, reserved: max(reserveMin, min(w.lastBytes, int64(limit)))}
}

// roundTrip sends the request and stores the result in call. It is safe to call from a goroutine
// other than the fetch loop's.
func (w *Worker) roundTrip(ctx context.Context, call *fetchCall) {
	call.plan.sent = w.clock.Now()
	receivedBefore := w.received.Bytes()
	call.resp, call.err = w.client.SeedBrokers()[0].Request(ctx, capFetchVersion(call.req, call.plan.byID))
	call.wait, call.elapsed = w.latency.last(), w.clock.Now().Sub(call.plan.sent)
	call.transfer, call.received = call.elapsed-call.wait, w.received.Bytes()-receivedBefore
}

// finishFetch handles the result of a request and adapts the size of the next one.
func (w *Worker) finishFetch(ctx context.Context, call *fetchCall) {
	resp, ok := call.resp.(*kmsg.FetchResponse)
	if call.err == nil && ok {
		backlog := w.appendBacklog()
		bounded := w.handleResponse(ctx, call.plan, resp, int64(call.limit))
		w.rotateFetchOrder(resp, call.plan, call.transfer >= slowResponse)
		w.pace.Observe(call.received, call.transfer)
		w.window.adjust(windowSample{bounded: bounded, wait: call.wait, elapsed: call.elapsed, bytes: w.lastBytes, backlog: int64(backlog)})
	} else if ctx.Err() == nil {
		if isOversized(call.err) {
			w.failOversizedPartitions(ctx, call.plan)
		}
		w.handleConnectionError(call.plan, &ConnectionError{Address: w.cfg.Address, Request: "Fetch", Err: call.err})
	}
}

// handleConnectionError backs off after a request that received no response. The partitions stay
// on the worker and remain in MIRRORING.
func (w *Worker) handleConnectionError(plan fetchPlan, err *ConnectionError) {
	now := w.clock.Now()
	// Send a full fetch request next instead of an incremental one, because it is unknown whether the
	// source advanced the fetch session's epoch.
	w.session.restart(true)
	w.failedRequests++
	w.window.scale, w.pace = 1, network.Pace{} // The next connection may take another path.
	w.outage.Store(true)
	w.backoffUntil = now.Add(w.cfg.Backoff)
	for _, m := range plan.members {
		m.p.lag.recordError(now, err)
		m.p.topicVerified.Store(false)
		m.p.requireComparison()
	}
	level := zapcore.WarnLevel
	switch {
	case w.failedRequests > 1:
		level = zapcore.DebugLevel // Only the first failure of an outage is a warning.
	case auth.IsFailure(err), errors.Is(err, ErrOtherCluster):
		level = zapcore.ErrorLevel
	}
	w.log.Log(level, "fetch from source broker failed; retrying after a backoff", zap.Error(err), zap.Duration("backoff", w.cfg.Backoff))
}

// handleResponse distributes a response to its partitions. limit is the requested maximum response
// size. bounded reports whether larger limits would probably have returned more data.
func (w *Worker) handleResponse(ctx context.Context, plan fetchPlan, resp *kmsg.FetchResponse, limit int64) (bounded bool) {
	now := w.clock.Now()
	if w.failedRequests > 0 {
		w.log.Info("source broker is reachable again", zap.Int("failed_requests", w.failedRequests))
		w.failedRequests = 0
		w.outage.Store(false)
	}
	if resp.ThrottleMillis > 0 {
		w.backoffUntil = now.Add(min(time.Duration(resp.ThrottleMillis)*time.Millisecond, throttleMax))
	}
	if resp.ErrorCode != 0 {
		w.handleResponseError(plan, now, resp.ErrorCode)
		return false
	}
	incremental := w.session.epoch != 0
	if !plan.pipelined && !w.session.handleResponse(resp.Version, resp.SessionID) {
		w.log.Debug("discarded a fetch response with an unexpected session id; starting a new fetch session", zap.Int32("session_id", resp.SessionID))
		return false
	}
	w.sessionErrors = 0
	if !plan.pipelined {
		w.requireComparisonAfterReconnect(incremental)
	}
	brokers := make(map[int32]kmsg.FetchResponseBroker, len(resp.Brokers))
	for _, b := range resp.Brokers {
		brokers[b.NodeID] = b
	}
	var total int64
	var gather gathering
	e := fetchTiming{sent: plan.sent, received: now, throttled: resp.ThrottleMillis > 0}
	inResponse := make(map[messages.TopicPartition]struct{}, len(resp.Topics))
	for _, t := range resp.Topics {
		name := t.Topic
		if resp.Version > fetchVersionByName {
			name = plan.names[t.TopicID]
		}
		for i := range t.Partitions {
			tp := messages.TopicPartition{Topic: name, Partition: t.Partitions[i].Partition}
			if m, ok := plan.members[tp]; ok {
				inResponse[tp] = struct{}{}
				n := w.queueResponse(ctx, m, &t.Partitions[i], brokers, queuedResponse{version: resp.Version, fetchTiming: e})
				total += n
				bounded = bounded || n > int64(m.maxBytes/2)
				gather.add(t.Partitions[i].RecordBatches, m.p.isLagging())
			}
		}
	}
	w.observeUnlisted(ctx, plan, inResponse, resp.Version, e, incremental)
	w.lastBytes = total
	w.stats.recordResponse(total)
	bounded = bounded || total > limit/2
	if !bounded && !plan.busy {
		w.delayNextRequest(plan.sent.Add(gather.interval()))
	}
	return resp.ThrottleMillis == 0 && bounded
}

// observeUnlisted updates the lag of the requested partitions that the response does not list. An incremental
// response omits a partition that has not changed, and a throttled one may omit any.
func (w *Worker) observeUnlisted(ctx context.Context, plan fetchPlan, inResponse map[messages.TopicPartition]struct{}, version int16, e fetchTiming, incremental bool) {
	for i, p := range plan.partitions {
		switch _, listed := inResponse[plan.entries[i].tp]; {
		case listed:
		case e.throttled:
			p.lag.setDelay(delaySourceQuota)
		case incremental:
			w.recheckLowHighWatermark(ctx, p, plan.entries[i])
			w.releasePurge(ctx, p, plan.entries[i], version, e)
			if !p.observeUnchanged(e) {
				w.session.restart(true)
			}
		}
	}
}

func (w *Worker) delayNextRequest(until time.Time) {
	if until.After(w.backoffUntil) {
		w.backoffUntil = until
	}
}

// handleResponseError handles the top-level error code of a Fetch response.
func (w *Worker) handleResponseError(plan fetchPlan, now time.Time, code int16) {
	policy := policyFor(code)
	err := codeError("Fetch", code, nil)
	w.log.Log(policy.Level, "source broker rejected a fetch request; the request will be retried", zap.Int16("error_code", code), zap.String("error_name", policy.Name), zap.String("action", policy.Action.String()))
	const sessionIDNotFound = 70
	w.session.restart(code != sessionIDNotFound)
	w.sessionErrors++
	if policy.Action == actionNewSession && w.sessionErrors == 1 {
		return // Retry immediately with a full request.
	}
	w.delayNextRequest(now.Add(w.cfg.Backoff))
	for _, m := range plan.members {
		m.p.lag.recordError(now, err)
	}
}

// queueResponse queues one partition's response and returns the size of its batches in bytes.
func (w *Worker) queueResponse(ctx context.Context, m plannedPartition, kp *kmsg.FetchResponseTopicPartition, brokers map[int32]kmsg.FetchResponseBroker, queued queuedResponse) int64 {
	if err := checkFetchedPartition(kp); err != nil {
		kp, queued.fail = &kmsg.FetchResponseTopicPartition{ErrorCode: kerr.UnknownServerError.Code}, err
	}
	reply := PartitionResponse{
		Code: kp.ErrorCode, HighWatermark: kp.HighWatermark, LogStart: kp.LogStartOffset,
		DivergingEpoch: kp.DivergingEpoch.Epoch, DivergingEnd: kp.DivergingEpoch.EndOffset,
		Leader: Leader{ID: messages.NodeID(kp.CurrentLeader.LeaderID), Epoch: kp.CurrentLeader.LeaderEpoch},
	}
	if reply.LogStart > reply.HighWatermark {
		// Kafka reads the two values one after the other, so this is not an error. Wait for a consistent
		// pair before removing records.
		reply.LogStart = messages.NoOffset
	}
	if b, ok := brokers[kp.CurrentLeader.LeaderID]; ok {
		reply.Leader.Host, reply.Leader.Port = b.Host, b.Port
	}
	n := int64(len(kp.RecordBatches))
	if n > 0 { // Do not store an empty slice, which would keep the entire response buffer in memory.
		reply.Batches = slices.Clip(kp.RecordBatches)
	}
	if w.cfg.Throttle != nil && n > 0 && m.p.isThrottled() {
		w.cfg.Throttle.Record(int(n))
	}
	queued.offset, queued.response, m.p.reportedHW = m.offset, reply, reply.HighWatermark
	if queued.refetchLast = m.refetchLast; queued.refetchLast {
		queued.offset++
	}
	taken, wake := m.p.enqueue(queued, frameBytesMax)
	if !taken {
		return n
	}
	w.cfg.Budget.Take(n)
	if wake {
		w.scheduleAppender(ctx, m.p)
	}
	return n
}

// rotateFetchOrder moves the partitions that received data to the end of the request order, so that
// they cannot fill every response and starve the others. Within a fetch session the source rotates
// the partitions itself, so this is needed only after a slow response, whose topics may leave the session.
func (w *Worker) rotateFetchOrder(resp *kmsg.FetchResponse, plan fetchPlan, slow bool) {
	w.servedTopics = nil
	if w.session.epoch != 0 && !slow || len(w.order) < 2 {
		return
	}
	served := make(map[*partition]bool)
	for _, t := range resp.Topics {
		name := t.Topic
		if resp.Version > fetchVersionByName {
			name = plan.names[t.TopicID]
		}
		for _, p := range t.Partitions {
			if len(p.RecordBatches) > 0 {
				served[plan.members[messages.TopicPartition{Topic: name, Partition: p.Partition}].p] = true
			}
		}
	}
	unserved := make([]*partition, 0, len(w.order))
	var full []*partition
	for _, p := range w.order {
		if served[p] {
			full = append(full, p)
		} else {
			unserved = append(unserved, p)
		}
	}
	w.order = append(unserved, full...)
	if slow {
		w.servedTopics = make(map[string]bool)
		for _, p := range full {
			w.servedTopics[p.tp.Topic] = true
		}
	}
}
