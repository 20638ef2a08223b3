package broker

// ShareFetch: served versions 1-2 (KIP-932).
//
// v2 adds a strict record limit (KIP-1206) and lock renewal (KIP-1222). Session epoch 0 opens a share
// session and -1 closes it, as does closing the connection. Closing releases the member's records.
//
// A request first applies its acknowledgements. It then waits until it has acquired a record or MaxWait
// has expired. MinBytes and BatchSize are ignored. The response is sent once the acknowledgements are
// durable. Control batches are never acquired. A record's last delivery attempt is made without the
// other records of its partition.

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/share"
	"kagami/internal/wakeup"
	"kagami/messages"
)

const (
	// shareFetchBytesMax limits the records of a response, which are held in memory.
	shareFetchBytesMax = 8 << 20
	acquireRecordLimit = 1 // the ShareAcquireMode that makes MaxRecords strict
)

func (s *Server) handleShareFetch(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.ShareFetchRequest)
	resp := req.ResponseKind().(*kmsg.ShareFetchResponse)
	q := s.newShareRequest(r)
	fetch, err := q.beginFetch(ctx, req)
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	q.acknowledge(ctx, req.IsRenewAck)
	if req.MaxRecords > 0 && len(fetch) > 0 {
		q.fetch(ctx, req, fetch)
	}
	q.finish(ctx, req.ShareSessionEpoch)

	resp.AcquisitionLockTimeoutMillis = int32(q.settings.LockDuration.Milliseconds())
	nodes := map[messages.NodeID]nodeAddress{}
	for _, t := range q.targets {
		hasResult := len(t.acks) != 0 || t.err != nil || t.Records != 0
		if req.ShareSessionEpoch != share.EpochOpen && !hasResult {
			continue
		}
		p := kmsg.ShareFetchResponseTopicPartition{
			Partition: t.Partition, ErrorCode: r.errorCode(t.err), ErrorMessage: errorText(t.err),
			AcknowledgeErrorCode: r.errorCode(t.ackErr), AcknowledgeErrorMessage: errorText(t.ackErr),
			Records: t.Batches,
		}
		if p.Records == nil {
			p.Records = []byte{} // the field is not nullable
		}
		p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = q.currentLeader(t, nodes)
		for _, a := range t.Acquired {
			p.AcquiredRecords = append(p.AcquiredRecords, kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{
				FirstOffset:   a.First,
				LastOffset:    a.Last,
				DeliveryCount: a.Deliveries,
			})
		}
		if n := len(resp.Topics); n == 0 || resp.Topics[n-1].TopicID != t.Topic {
			resp.Topics = append(resp.Topics, kmsg.ShareFetchResponseTopic{TopicID: t.Topic})
		}
		last := &resp.Topics[len(resp.Topics)-1]
		last.Partitions = append(last.Partitions, p)
	}
	for _, n := range nodes {
		resp.NodeEndpoints = append(resp.NodeEndpoints, kmsg.ShareFetchResponseNodeEndpoint(n))
	}
	s.traffic.bytesOut.Add(int64(shareRecordBytes(resp)))
	return respond(resp)
}

func shareRecordBytes(resp *kmsg.ShareFetchResponse) (n int) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			n += len(p.Records)
		}
	}
	return n
}

func (q *shareRequest) beginFetch(ctx context.Context, req *kmsg.ShareFetchRequest) ([]share.Ref, error) {
	if req.IsRenewAck && req.MaxRecords|req.MaxBytes|req.MinBytes|req.MaxWaitMillis != 0 {
		return nil, fmt.Errorf("%w: a request that renews locks must set MaxRecords, MaxBytes, "+
			"MinBytes and MaxWaitMs to 0", messages.ErrInvalidRequest)
	}
	session := share.Request{Epoch: req.ShareSessionEpoch}
	for _, topic := range req.Topics {
		for _, p := range topic.Partitions {
			if len(session.Add) == share.PartitionsMax {
				return nil, share.ErrTooManyPartitions
			}
			t := q.target(share.Ref{Topic: topic.TopicID, Partition: p.Partition})
			session.Add = append(session.Add, t.Ref)
			for _, a := range p.AcknowledgementBatches {
				t.acks = append(t.acks, share.Ack{First: a.FirstOffset, Last: a.LastOffset, Types: a.AcknowledgeTypes})
			}
			if len(t.acks) > 0 && session.Epoch == share.EpochOpen {
				return nil, fmt.Errorf("%w: a request that opens a share session cannot acknowledge records",
					messages.ErrInvalidRequest)
			}
		}
	}
	for _, topic := range req.ForgottenTopicsData {
		for _, p := range topic.Partitions {
			if len(session.Forget) == share.PartitionsMax {
				return nil, share.ErrTooManyPartitions
			}
			session.Forget = append(session.Forget, share.Ref{Topic: topic.TopicID, Partition: p})
		}
	}
	return q.begin(ctx, req.GroupID, req.MemberID, session)
}

// fetch acquires records from the partitions, and waits for some if none are available.
func (q *shareRequest) fetch(ctx context.Context, req *kmsg.ShareFetchRequest, refs []share.Ref) {
	limits := share.Limits{
		Records: int64(req.MaxRecords), Exact: req.ShareAcquireMode == acquireRecordLimit, AtLeastOne: true,
		Bytes: min(int(req.MaxBytes), q.s.cfg.FetchBytesMax, shareFetchBytesMax),
	}
	deadline := q.s.clock.Now().Add(min(millis(req.MaxWaitMillis), q.s.cfg.FetchWaitMax))
	if ready, _ := q.acquire(ctx, refs, limits, deadline); ready {
		return
	}
	wake := make(chan struct{}, 1)
	notify := func() { wakeup.Send(wake) }
	for _, ref := range refs {
		if t := q.target(ref); t.state != nil {
			defer t.replica.Watch(notify)()
			defer t.state.Watch(wake)()
		}
	}
	waiter := pendingFetch{s: q.s, r: q.r}
	for q.s.clock.Now().Before(deadline) {
		ready, retryAt := q.acquire(ctx, refs, limits, deadline)
		if ready {
			return
		}
		stop := q.s.clock.AfterFunc(retryAt.Sub(q.s.clock.Now()), notify)
		woken := waiter.waitForChange(ctx, wake, nil)
		stop()
		if !woken {
			return
		}
	}
}

// acquire tries each partition once, until the limits are reached. If it acquires nothing, it returns when
// a lock expires, or deadline if that is earlier. A failed partition does not make the response ready,
// so that a client cannot spin on an error while its other partitions are idle.
func (q *shareRequest) acquire(
	ctx context.Context, refs []share.Ref, limits share.Limits, deadline time.Time,
) (ready bool, retryAt time.Time) {
	retryAt = deadline
	loadBy := q.s.clock.Now().Add(shareLoadWait)
	for _, ref := range refs {
		if ready && (limits.Records <= 0 || limits.Bytes <= 0) {
			break
		}
		t := q.target(ref)
		access, ok := q.resolve(t, loadBy)
		if !ok {
			continue
		}
		t.Delivery, t.err = t.state.Acquire(ctx, access, limits)
		t.err = shareError(t.err)
		if t.Store != nil {
			q.store(ctx, t.Store, new(error)) // no acknowledgement depends on the result
		}
		if !t.RetryAt.IsZero() && t.RetryAt.Before(retryAt) {
			retryAt = t.RetryAt
		}
		if t.Records > 0 {
			ready = true
			limits.AtLeastOne = false
			limits.Records = limits.Records - t.Records
			limits.Bytes = limits.Bytes - len(t.Batches)
		}
	}
	return ready, retryAt
}
