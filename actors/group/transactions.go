package group

import (
	"context"
	"errors"
	"fmt"

	"kagami/actors/lifecycle"
	"kagami/cluster/replica"
	"kagami/fsm/group"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/groups"
	"kagami/messages/txns"
	"kagami/persistence"
)

// EndTxn writes a transaction marker to a __consumer_offsets partition, which commits or discards
// the transaction's pending offsets.
func (co *Coordinator) EndTxn(ctx context.Context, partition int32, m txns.Marker) error {
	ref, ok := co.shards.Running()[partition]
	if !ok {
		return fmt.Errorf("groups of shard %d: %w", partition, messages.ErrNotLeader)
	}
	resp, err := lifecycle.Call[groups.Response, groups.Request](ctx, ref, groups.EndTxn{Marker: m}, nil)
	if errors.Is(err, messages.ErrNotCoordinator) {
		return messages.ErrNotLeader
	}
	if err != nil {
		return fmt.Errorf("write a marker to shard %d: %w", partition, err)
	}
	if done, ok := resp.(*groups.Done); ok {
		return done.Err
	}
	return fmt.Errorf("%w: unexpected response %T", messages.ErrInvalidRequest, resp)
}

// txnGuards is implemented by replicas that track transaction verification (KIP-890).
type txnGuards interface{ EndTxnGuard(m txns.Marker) }

// checkTxn rejects a transaction marker or a transactional offset commit that conflicts with the
// producer state in the log, for example because its producer epoch is outdated. For an accepted
// marker, it also ends the replica's verification of that transaction (KIP-890).
func (s *groupShard) checkTxn(req groups.Request) error {
	switch r := req.(type) {
	case groups.EndTxn:
		if err := replica.CheckMarker(s.Replica.Log(), r.Marker); err != nil {
			return err
		}
		if g, ok := s.Replica.(txnGuards); ok {
			g.EndTxnGuard(r.Marker)
		}
	case groups.Commit:
		if r.Txn == nil {
			return nil
		}
		if e, ok := s.Replica.Log().Producer(r.Txn.ID); ok && e.ProducerEpoch > r.Txn.Epoch {
			return fmt.Errorf("%w: producer %d has epoch %d, current is %d",
				persistence.ErrInvalidProducerEpoch, r.Txn.ID, r.Txn.Epoch, e.ProducerEpoch)
		}
		if r.TxnValid != nil && !r.TxnValid() {
			return fmt.Errorf("%w: the transaction of producer %d has already ended",
				messages.ErrInvalidTxnState, r.Txn.ID)
		}
	}
	return nil
}

// replayGroupMarker applies a COMMIT or ABORT marker during a replay.
func replayGroupMarker(core *group.Core, h batch.Header, raw []byte) {
	c, err := batch.ParseControl(raw)
	if err == nil && (c.Type == batch.ControlCommit || c.Type == batch.ControlAbort) {
		core.ApplyMarker(h.ProducerID, c.Type == batch.ControlCommit)
	}
}

// groupBatchProps returns the batch header fields for a write. As in Kafka, a transactional batch
// has base sequence 0.
func groupBatchProps(w group.Write) batch.Props {
	props := batch.Plain()
	if w.Txn != nil {
		props.Attributes = batch.AttrTransactional
		props.ProducerID = w.Txn.ID
		props.ProducerEpoch = w.Txn.Epoch
		props.BaseSequence = 0
	}
	return props
}
