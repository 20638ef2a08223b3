package fetch

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/fetch/auth"
	"kagami/internal/clock"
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
	// throttlePollInterval is how often an exhausted throttle is checked again.
	throttlePollInterval = 200 * time.Millisecond
	// reserveMin is the minimum number of bytes that a request reserves for its response in the
	// Budget, the node's memory limit for fetched data.
	reserveMin = 64 << 10
)

// fetchLoop sends a worker's Fetch requests, decides when and how much to fetch, and queues the responses for the
// appenders. Only the goroutine that calls run accesses its fields.
type fetchLoop struct {
	cfg       WorkerConfig
	log       *zap.Logger
	clock     clock.Clock
	conn      *connection
	planner   *planner
	appenders *appenderPool
	wake      wakeup
	stats     *workerStats

	session       session
	sessionErrors int // consecutive responses with a top-level error code
	window        window
	pace          network.Pace
	backoffUntil  time.Time      // end of a backoff, of a gathering pause or of the source's throttle time
	lastBytes     int64          // size of the batches in the last response
	pipelined     sync.WaitGroup // the goroutines that send overlapping requests
}

// run plans and sends Fetch requests until ctx ends.
func (l *fetchLoop) run(ctx context.Context) {
	defer l.pipelined.Wait()
	for ctx.Err() == nil {
		now := l.clock.Now()
		if now.Before(l.backoffUntil) {
			if l.clock.Sleep(ctx, l.backoffUntil.Sub(now)) != nil {
				return
			}
			continue
		}
		// Discard a pending wakeup. This iteration sees the latest state anyway, and the stale wakeup
		// would end the next wait early.
		l.wake.discard()
		if l.appendersSaturated() {
			l.wake.wait(ctx, l.clock, forever)
			continue
		}
		if l.fetchPipelined(ctx) {
			continue
		}
		plan := l.planner.planFetch(now, &l.session, &l.window)
		if plan.busy {
			l.wake.wait(ctx, l.clock, busyPause)
			plan = l.planner.planFetch(l.clock.Now(), &l.session, &l.window)
		}
		switch {
		case ctx.Err() != nil:
		case len(plan.entries) > 0:
			l.fetch(ctx, plan)
		case !plan.retryAt.IsZero():
			l.wake.wait(ctx, l.clock, plan.retryAt.Sub(l.clock.Now()))
		case plan.throttled:
			l.wake.wait(ctx, l.clock, throttlePollInterval)
		default:
			l.wake.wait(ctx, l.clock, forever)
		}
	}
}

// appendersSaturated reports whether the fetched data that is waiting for an appender goroutine
// exceeds both AppendersBytes and the size of two full responses. Fetching more would then only use
// memory.
func (l *fetchLoop) appendersSaturated() bool {
	return l.appenders.waitingBytes() > max(AppendersBytes, 2*int(l.window.size(l.cfg.MaxBytes)))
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
func (l *fetchLoop) fetch(ctx context.Context, plan fetchPlan) {
	call := l.newFetchCall(plan)
	if l.cfg.Budget.Reserve(ctx, call.reserved) != nil {
		return
	}
	call.release = l.holdReservation(call.reserved)
	defer call.release()
	l.session.fillRequest(call.req, plan.entries, plan.byID, plan.serial)
	l.conn.roundTrip(ctx, call)
	if call.err == nil {
		call.err = l.conn.verifyClusterID(ctx)
	}
	l.finishFetch(ctx, call)
}

// newFetchCall prepares a request, except for its partitions and its fetch session.
func (l *fetchLoop) newFetchCall(plan fetchPlan) *fetchCall {
	limit := l.pace.Limit(l.window.size(l.cfg.MaxBytes))
	req := kmsg.NewPtrFetchRequest()
	req.ReplicaID = -1
	req.MaxWaitMillis = int32(min(l.cfg.MaxWait, longPollMax).Milliseconds())
	if plan.busy || plan.pipelined {
		req.MaxWaitMillis = min(req.MaxWaitMillis, int32(busyWait.Milliseconds()))
	}
	req.MinBytes = l.cfg.MinBytes
	req.MaxBytes = limit
	for _, entry := range plan.entries {
		// A broker returns the first batch whole. One that has not done so is given room for it.
		req.MaxBytes = max(req.MaxBytes, l.pace.Limit(entry.position.maxBytes), entry.partialBytes)
	}
	return &fetchCall{plan: plan, req: req, limit: limit, reserved: max(reserveMin, min(l.lastBytes, int64(limit)))}
}

// finishFetch handles the result of a request and adapts the size of the next one.
func (l *fetchLoop) finishFetch(ctx context.Context, call *fetchCall) {
	resp, ok := call.resp.(*kmsg.FetchResponse)
	if call.err == nil && ok {
		backlog := l.appenders.backlog()
		bounded := l.handleResponse(ctx, call.plan, resp, int64(call.limit))
		l.planner.rotateFetchOrder(resp, call.plan, &l.session, call.transfer >= slowResponse)
		l.pace.Observe(call.received, call.transfer)
		l.window.adjust(windowSample{
			bounded: bounded,
			wait:    call.wait,
			elapsed: call.elapsed,
			bytes:   l.lastBytes,
			backlog: int64(backlog),
		})
	} else if ctx.Err() == nil {
		if isOversized(call.err) {
			l.failOversizedPartitions(ctx, call.plan)
		}
		l.handleConnectionError(call.plan, &ConnectionError{Address: l.cfg.Address, Request: "Fetch", Err: call.err})
	}
}

// handleConnectionError backs off after a request that received no response. The partitions stay
// on the worker and remain in MIRRORING.
func (l *fetchLoop) handleConnectionError(plan fetchPlan, err *ConnectionError) {
	now := l.clock.Now()
	// Send a full fetch request next instead of an incremental one, because it is unknown whether the
	// source advanced the fetch session's epoch.
	l.session.restart(true)
	first := l.conn.recordFailure()
	l.window.scale, l.pace = 1, network.Pace{} // The next connection may take another path.
	l.backoffUntil = now.Add(l.cfg.Backoff)
	for _, m := range plan.members {
		m.p.lag.recordError(now, err)
		m.p.topicVerified.Store(false)
		m.p.requireComparison()
	}
	level := zapcore.WarnLevel
	switch {
	case !first:
		level = zapcore.DebugLevel // Only the first failure of an outage is a warning.
	case auth.IsFailure(err), errors.Is(err, ErrOtherCluster):
		level = zapcore.ErrorLevel
	}
	l.log.Log(level, "fetch from source broker failed; retrying after a backoff", zap.Error(err),
		zap.Duration("backoff", l.cfg.Backoff))
}

// handleResponse distributes a response to its partitions. limit is the requested maximum response
// size. bounded reports whether larger limits would probably have returned more data.
func (l *fetchLoop) handleResponse(
	ctx context.Context, plan fetchPlan, resp *kmsg.FetchResponse, limit int64,
) (bounded bool) {
	now := l.clock.Now()
	l.conn.recordResponse()
	if resp.ThrottleMillis > 0 {
		l.backoffUntil = now.Add(min(time.Duration(resp.ThrottleMillis)*time.Millisecond, throttleMax))
	}
	if resp.ErrorCode != 0 {
		l.handleResponseError(plan, now, resp.ErrorCode)
		return false
	}
	incremental := l.session.epoch != 0
	if !plan.pipelined && !l.session.handleResponse(resp.Version, resp.SessionID) {
		l.log.Debug("discarded a fetch response with an unexpected session id; starting a new fetch session",
			zap.Int32("session_id", resp.SessionID))
		return false
	}
	l.sessionErrors = 0
	if !plan.pipelined && l.conn.takeReconnect() && !incremental {
		// The broker may have restarted and lost data. An incremental response rules that out, because a restart
		// ends the fetch session.
		l.planner.requireComparisons()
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
				n := l.queueResponse(ctx, m, &t.Partitions[i], brokers, queuedResponse{
					version:     resp.Version,
					fetchTiming: e,
				})
				total += n
				bounded = bounded || n > int64(m.maxBytes/2)
				gather.add(t.Partitions[i].RecordBatches, m.p.isLagging())
			}
		}
	}
	l.observeUnlisted(ctx, plan, inResponse, resp.Version, e, incremental)
	l.lastBytes = total
	l.stats.recordResponse(total)
	bounded = bounded || total > limit/2
	if !bounded && !plan.busy {
		l.delayNextRequest(plan.sent.Add(gather.interval()))
	}
	return resp.ThrottleMillis == 0 && bounded
}

// observeUnlisted updates the lag of the requested partitions that the response does not list. An incremental
// response omits a partition that has not changed, and a throttled one may omit any.
func (l *fetchLoop) observeUnlisted(
	ctx context.Context, plan fetchPlan, inResponse map[messages.TopicPartition]struct{}, version int16,
	e fetchTiming, incremental bool,
) {
	for i, p := range plan.partitions {
		switch _, listed := inResponse[plan.entries[i].tp]; {
		case listed:
		case e.throttled:
			p.lag.setDelay(delaySourceQuota)
		case incremental:
			l.recheckLowHighWatermark(ctx, p, plan.entries[i])
			l.releasePurge(ctx, p, plan.entries[i], version, e)
			if !p.observeUnchanged(e) {
				l.session.restart(true)
			}
		}
	}
}

func (l *fetchLoop) delayNextRequest(until time.Time) {
	if until.After(l.backoffUntil) {
		l.backoffUntil = until
	}
}

// handleResponseError handles the top-level error code of a Fetch response.
func (l *fetchLoop) handleResponseError(plan fetchPlan, now time.Time, code int16) {
	policy := policyFor(code)
	err := codeError("Fetch", code, nil)
	l.log.Log(policy.Level, "source broker rejected a fetch request; the request will be retried",
		zap.Int16("error_code", code), zap.String("error_name", policy.Name),
		zap.String("action", policy.Action.String()))
	const sessionIDNotFound = 70
	l.session.restart(code != sessionIDNotFound)
	l.sessionErrors++
	if policy.Action == actionNewSession && l.sessionErrors == 1 {
		return // Retry immediately with a full request.
	}
	l.delayNextRequest(now.Add(l.cfg.Backoff))
	for _, m := range plan.members {
		m.p.lag.recordError(now, err)
	}
}

// queueResponse queues one partition's response and returns the size of its batches in bytes.
func (l *fetchLoop) queueResponse(
	ctx context.Context, m plannedPartition, kp *kmsg.FetchResponseTopicPartition,
	brokers map[int32]kmsg.FetchResponseBroker, queued queuedResponse,
) int64 {
	if err := checkFetchedPartition(kp); err != nil {
		kp = &kmsg.FetchResponseTopicPartition{ErrorCode: kerr.UnknownServerError.Code}
		queued.fail = err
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
		reply.Leader.Host = b.Host
		reply.Leader.Port = b.Port
	}
	n := int64(len(kp.RecordBatches))
	if n > 0 { // Do not store an empty slice, which would keep the entire response buffer in memory.
		reply.Batches = slices.Clip(kp.RecordBatches)
	}
	if l.cfg.Throttle != nil && n > 0 && m.p.isThrottled() {
		l.cfg.Throttle.Record(int(n))
	}
	queued.offset = m.offset
	queued.response = reply
	m.p.reportedHW = reply.HighWatermark
	queued.refetchLast = m.refetchLast
	if queued.refetchLast {
		queued.offset++
	}
	taken, wake := m.p.enqueue(queued, frameBytesMax)
	if !taken {
		return n
	}
	l.cfg.Budget.Take(n)
	if wake {
		l.appenders.schedule(ctx, m.p)
	}
	return n
}
