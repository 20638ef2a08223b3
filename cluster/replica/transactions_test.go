package replica

import (
	"errors"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/txns"
	"kagami/persistence"
	"kagami/test/sample"
)

// idempotentBatch returns a batch of n records from an idempotent producer.
func idempotentBatch(p txns.Producer, sequence int32, attributes int16, n int) []byte {
	rs := make([]batch.Record, n)
	for i := range rs {
		rs[i] = batch.Record{Timestamp: 1, Value: []byte("v")}
	}
	return batch.Append(nil, batch.Props{
		ProducerID: p.ID, ProducerEpoch: p.Epoch, BaseSequence: sequence, Attributes: attributes,
	}, rs...)
}

// The first batch of a transaction is accepted only if no marker has ended the transaction since it
// was verified with the coordinator (KIP-890).
func TestFirstTransactionalBatchNeedsValidGuard(t *testing.T) {
	n := startNode(t, t.TempDir())
	defer n.stop()
	n.writeMetadata(topicRecords("t", 1, 1)...)
	r := n.get("t", 0)
	ctx := t.Context()
	me := txns.Producer{ID: 7, Epoch: 2}
	write := func(p txns.Producer, sequence int32, guard *persistence.TxnGuard) error {
		opts := anyEpoch
		opts.Txn = guard
		_, err := r.produce(ctx, idempotentBatch(p, sequence, batch.AttrTransactional, 1), opts)
		return err
	}
	mark := func(epoch int16, v txns.Version) error {
		return r.AppendMarker(ctx, txns.Marker{
			Producer: txns.Producer{ID: 7, Epoch: epoch}, Commit: true, CoordinatorEpoch: 4, Version: v,
		}, 1)
	}
	require.ErrorIs(t, write(me, 0, nil), persistence.ErrInvalidTxnState)
	guard := r.GuardTxn(me, txns.V2, 0)
	require.ErrorIs(t, write(me, 3, guard), persistence.ErrOutOfOrderSequence, "a transaction begins at 0")
	require.NoError(t, write(me, 0, guard))
	r.ReleaseTxn(me.ID, guard)
	require.Nil(t, r.GuardTxn(me, txns.V2, 1), "an open transaction needs no guard")
	require.NoError(t, write(me, 1, nil))
	require.NoError(t, mark(3, txns.V2))

	next := txns.Producer{ID: 7, Epoch: 3}
	guard = r.GuardTxn(next, txns.V2, 0)
	require.NoError(t, mark(3, txns.V2), "a retry of the previous marker")
	require.True(t, r.HoldsTxn(next, guard), "the retried marker must not affect the next transaction")
	require.NoError(t, write(next, 0, guard))
	require.ErrorIs(t, mark(3, txns.V2), persistence.ErrInvalidProducerEpoch,
		"the epoch is that of the open transaction")
	require.NoError(t, mark(4, txns.V2))
	require.ErrorIs(t, write(next, 1, guard), persistence.ErrInvalidProducerEpoch)
	r.ReleaseTxn(next.ID, guard)

	old := txns.Producer{ID: 7, Epoch: 4}
	guard = r.GuardTxn(old, txns.V0, 0)
	require.NoError(t, mark(4, txns.V0))
	require.False(t, r.HoldsTxn(old, guard))
	require.ErrorIs(t, write(old, 0, guard), persistence.ErrInvalidTxnState,
		"the transaction ended between verification and append")
	r.ReleaseTxn(old.ID, guard)
	require.Empty(t, r.byID)
	require.Empty(t, r.users)
}

// If a producer's first batch fails verification with the transaction coordinator, its second batch
// must not be appended ahead of the retry (KAFKA-14920). The test also checks that the verification
// guards that enforce this are limited in number, and that transaction markers remove them.
func TestLaterBatchCannotOvertakeRejectedBatch(t *testing.T) {
	n := startNode(t, t.TempDir())
	defer n.stop()
	n.writeMetadata(topicRecords("t", 1, 1)...)
	r := n.get("t", 0)
	me := txns.Producer{ID: 7, Epoch: 2}
	write := func(sequence int32) error {
		guard := r.GuardTxn(me, txns.V0, sequence)
		defer r.ReleaseTxn(me.ID, guard)
		opts := anyEpoch
		opts.Txn = guard
		_, err := r.produce(t.Context(), idempotentBatch(me, sequence, batch.AttrTransactional, 1), opts)
		return err
	}
	// Begin verifying a transactional batch and give up without appending it, as happens when the
	// coordinator is unavailable. The producer's verification guard stays behind.
	r.ReleaseTxn(me.ID, r.GuardTxn(me, txns.V0, 0))
	require.ErrorIs(t, write(1), persistence.ErrOutOfOrderSequence)
	require.NoError(t, write(0))
	require.NoError(t, write(1))
	require.Empty(t, r.byID)

	for id := range int64(2 * txnGuardsRefusedMax) {
		r.ReleaseTxn(100+id, r.GuardTxn(txns.Producer{ID: 100 + id}, txns.V0, 0))
	}
	require.Len(t, r.byID, txnGuardsRefusedMax)
	require.Empty(t, r.users)
	for id := range int64(2 * txnGuardsRefusedMax) {
		r.EndTxnGuard(txns.Marker{Producer: txns.Producer{ID: 100 + id}})
	}
	require.Empty(t, r.byID)
}

// Markers are rejected for a stale producer epoch, a stale coordinator epoch and read-only mirror
// partitions.
func TestMarkersAreFenced(t *testing.T) {
	n := startNode(t, t.TempDir())
	defer n.stop()
	n.writeMetadata(topicRecords("t", 1, 1)...)
	r := n.get("t", 0)
	ctx := t.Context()
	marker := func(epoch int16, coordinator int32, v txns.Version) error {
		return r.AppendMarker(ctx, txns.Marker{
			Producer: txns.Producer{ID: 7, Epoch: epoch}, CoordinatorEpoch: coordinator, Version: v,
		}, 1)
	}
	require.NoError(t, marker(5, 3, txns.V0))
	require.NoError(t, marker(5, 3, txns.V0))
	require.ErrorIs(t, marker(4, 3, txns.V0), persistence.ErrInvalidProducerEpoch)
	require.ErrorIs(t, marker(5, 2, txns.V0), messages.ErrTxnCoordinatorFenced)
	require.NoError(t, marker(6, 4, txns.V2))
	before := r.State().End
	r.SetAdmit(false)
	require.ErrorIs(t, marker(7, 4, txns.V2), messages.ErrReadOnlyTopic)
	r.SetAdmit(true)
	_, err := r.SetMode(ctx, messages.ModeMirroring)
	require.NoError(t, err)
	require.ErrorIs(t, marker(7, 4, txns.V2), messages.ErrReadOnlyTopic)
	require.Equal(t, before, r.State().End)
}

type produceResult struct {
	first int64 // base offset
	err   error
}

// producerModel implements Kafka's sequence number rules for one producer.
type producerModel struct {
	known   bool
	epoch   int16
	batches []modelBatch // the five most recent batches
}

type modelBatch struct {
	first, last int32
	offset      int64
}

func (m *producerModel) produce(epoch int16, first int32, n int, end int64) produceResult {
	last := addSequence(first, n-1)
	if m.known && epoch == m.epoch {
		for _, b := range m.batches {
			if b.first == first && b.last == last {
				return produceResult{first: b.offset}
			}
		}
	}
	expected := int32(0)
	if k := len(m.batches); k > 0 && epoch == m.epoch {
		expected = addSequence(m.batches[k-1].last, 1)
	}
	switch {
	case m.known && epoch < m.epoch:
		return produceResult{err: persistence.ErrInvalidProducerEpoch}
	case m.known && first != expected:
		return produceResult{err: persistence.ErrOutOfOrderSequence}
	}
	if !m.known || epoch != m.epoch {
		*m = producerModel{known: true, epoch: epoch}
	}
	m.batches = append(m.batches, modelBatch{first, last, end})
	m.batches = m.batches[max(0, len(m.batches)-5):]
	return produceResult{first: end}
}

// addSequence adds n to a sequence number, wrapping at 2^31.
func addSequence(sequence int32, n int) int32 {
	return int32((int64(sequence) + int64(n)) & math.MaxInt32)
}

// The replica's checks of producer sequences must give the same results as producerModel, under
// duplicate and missing batches, producer epoch changes, sequence wraparound, restarts, truncations
// and leader epoch bumps.
func TestProducerSequenceChecksMatchModel(t *testing.T) {
	for seed := range sample.Count[uint64](6) {
		r := rand.New(rand.NewPCG(seed, 7))
		n := startNode(t, t.TempDir())
		n.writeMetadata(topicRecords("t", 1, 1)...)
		part := n.get("t", 0)
		var history []map[int64]producerModel // model states after each append, for rolling back
		var ends []int64
		models := map[int64]*producerModel{}
		remember := func() {
			at := map[int64]producerModel{}
			for id, m := range models {
				c := *m
				c.batches = append([]modelBatch(nil), m.batches...)
				at[id] = c
			}
			history = append(history, at)
			ends = append(ends, part.State().End)
		}
		remember()
		for step := range 250 {
			switch k := r.IntN(100); {
			case k < 3:
				n.stop()
				n.start()
				var err error
				part, err = n.replicas.Get(messages.TopicPartition{Topic: "t"})
				require.NoError(t, err)
				require.NoError(t, part.Claim(t.Context(), part.State().LeaderEpoch+1))
				history = nil
				ends = nil
				remember()
			case k < 6 && len(history) > 1: // truncate, as a failback would
				i := r.IntN(len(history))
				_, err := part.SetMode(t.Context(), messages.ModeSealed)
				require.NoError(t, err)
				_, err = part.Truncate(t.Context(), ends[i], testRemoval)
				require.NoError(t, err)
				_, err = part.SetMode(t.Context(), messages.ModeWritable)
				require.NoError(t, err)
				models = map[int64]*producerModel{}
				for id, e := range history[i] {
					models[id] = &e
				}
				history = history[:i+1]
				ends = ends[:i+1]
			case k < 8:
				require.NoError(t, part.Claim(t.Context(), part.State().LeaderEpoch+1))
			default:
				id := int64(r.IntN(3))
				m := models[id]
				if m == nil {
					m = &producerModel{}
					models[id] = m
				}
				epoch := m.epoch
				first := int32(0)
				count := 1 + r.IntN(3)
				if k := len(m.batches); k > 0 {
					first = addSequence(m.batches[k-1].last, 1)
				}
				switch r.IntN(8) {
				case 0:
					first = addSequence(first, r.IntN(3)) // may skip sequence numbers
				case 1:
					if k := len(m.batches); k > 0 { // resend an earlier batch
						b := m.batches[r.IntN(k)]
						first = b.first
						count = int(addSequence(b.last, 1) - b.first)
						if count <= 0 {
							count = 1
						}
					}
				case 2:
					epoch += int16(r.IntN(3) - 1)
					first = int32(r.IntN(5) / 4)
				case 3:
					if !m.known {
						first = math.MaxInt32 - int32(r.IntN(4))
					}
				}
				epoch = max(epoch, 0)
				end := part.State().End
				want := m.produce(epoch, first, count, end)
				if !m.known {
					delete(models, id)
				}
				info, err := part.produce(t.Context(),
					idempotentBatch(txns.Producer{ID: id, Epoch: epoch}, first, 0, count), anyEpoch)
				got := produceResult{first: info.FirstOffset, err: err}
				if dup, ok := errors.AsType[*persistence.DuplicateError](err); ok {
					got = produceResult{first: dup.FirstOffset}
				}
				require.ErrorIs(t, got.err, want.err, "seed %d step %d: producer %d epoch %d sequence %d",
					seed, step, id, epoch, first)
				if want.err == nil {
					require.NoError(t, got.err, "seed %d step %d: producer %d epoch %d sequence %d",
						seed, step, id, epoch, first)
					require.Equal(t, want.first, got.first, "seed %d step %d", seed, step)
				}
				if part.State().End > end {
					remember()
				}
			}
		}
		n.stop()
	}
}
