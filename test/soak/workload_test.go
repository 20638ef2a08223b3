//go:build soak

package soak

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

const (
	bulkRecordBytes  = 4 << 10
	smallRecordBytes = 100
	bulkProducers    = 3
	smallInterval    = 500 * time.Millisecond
)

// producerKinds describes the producers of each workload. Bulk producers write much at once, which the
// leader replicates directly to its followers. Those that are pipelined split it into batches of the Java
// client's default size, several of which are in flight. The other producers send small batches to all
// partitions, and those batches are replicated through JetStream.
var producerKinds = [...]struct{ transactional, bulk, pipelined bool }{
	{true, true, false}, {true, true, true}, {false, true, true}, {true, false, false}, {false, false, false},
}

// workload is a topic with its producers and its consumer.
type workload struct {
	*soak
	topic      string
	rate       float64 // bytes per second
	retention  int64   // retention.bytes
	partitions []partition
	sourceDir  string // the source's log directory while the topic is mirrored
	ledger     *ledger
	values     []byte // random bytes; each record value is a slice of this buffer

	stopping  atomic.Bool
	producing atomic.Int64 // number of running producers
	lastError atomic.Value // text of the latest client error, which helps to explain a timeout

	records, commits, aborts, interrupted, comparedBytes atomic.Int64
}

// partition holds the progress of one partition.
type partition struct {
	// Offsets that the producers, the consumer and the comparison have reached.
	produced, consumed, compared atomic.Int64
	// newest holds, for each producer, the creation time in Unix milliseconds of its last consumed record.
	newest [len(producerKinds)]atomic.Int64
}

// value returns the value of a producer's record with the given number. Both arguments are stored
// in the record's key, so the consumer can recompute and check the value.
func (w *workload) value(producer int, number uint64) []byte {
	value := w.values[number*(bulkRecordBytes+1)%uint64(len(w.values)-bulkRecordBytes):]
	if producerKinds[producer].bulk {
		return value[:bulkRecordBytes]
	}
	return value[:smallRecordBytes]
}

// check ends the run with a failure if err is not nil.
func (w *workload) check(err error) {
	if err != nil {
		w.fail(fmt.Errorf("topic %s: %w", w.topic, err))
	}
}

func (w *workload) noteError(err error) {
	w.lastError.Store(fmt.Sprintf("%s at %s", err, time.Now().Format(time.TimeOnly)))
}

// newClient returns a client with short timeouts, so that it does not wait long for a node that is
// suspended by SIGSTOP.
func newClient(bootstrap string, opts ...kgo.Opt) *kgo.Client {
	cl, err := testkit.NewClient(bootstrap, append(opts, kgo.AlwaysRetryEOF(),
		kgo.ProduceRequestTimeout(5*time.Second), kgo.RequestTimeoutOverhead(5*time.Second),
		kgo.RetryTimeout(20*time.Second),
		kgo.MetadataMinAge(500*time.Millisecond), kgo.MetadataMaxAge(10*time.Second),
		kgo.RetryBackoffFn(func(int) time.Duration { return 250 * time.Millisecond }))...)
	if err != nil {
		panic(err) // Only invalid options cause an error.
	}
	return cl
}

// consume checks every committed record on the nodes until the run ends.
func (w *workload) consume() {
	cl := newClient(w.nodes.Bootstrap(), kgo.ConsumeTopics(w.topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(),
		kgo.ConsumeStartOffset(kgo.NewOffset().At(0)), kgo.ConsumeResetOffset(kgo.NoResetOffset()),
		kgo.FetchMaxWait(time.Second), kgo.FetchMaxPartitionBytes(4<<20))
	defer cl.Close()
	for w.sleep(50 * time.Millisecond) { // The pause saves CPU time by making responses larger.
		fetches := cl.PollFetches(w.ctx)
		fetches.EachError(func(_ string, p int32, err error) {
			err = fmt.Errorf("consume partition %d: %w", p, err)
			w.noteError(err)
			// The client reports a checksum mismatch only as text.
			if _, lost := errors.AsType[*kgo.ErrDataLoss](err); lost || errors.Is(err, kerr.OffsetOutOfRange) ||
				strings.Contains(err.Error(), " crc ") {
				w.check(err)
			}
		})
		fetches.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				w.check(w.checkRecord(r))
			}
			w.partitions[r.Partition].consumed.Store(r.Offset + 1)
		})
	}
}

// checkRecord checks a consumed record's value and passes the record to the ledger, which tracks
// acknowledged writes. The key is the producer's index followed by the record's number.
func (w *workload) checkRecord(r *kgo.Record) error {
	if len(r.Key) != 9 || int(r.Key[0]) >= len(producerKinds) {
		return fmt.Errorf("partition %d has the unknown key %x at offset %d", r.Partition, r.Key, r.Offset)
	}
	producer := int(r.Key[0])
	number := binary.BigEndian.Uint64(r.Key[1:])
	if !bytes.Equal(r.Value, w.value(producer, number)) {
		return fmt.Errorf("partition %d has a wrong value at offset %d", r.Partition, r.Offset)
	}
	w.records.Add(1)
	w.partitions[r.Partition].newest[producer].Store(r.Timestamp.UnixMilli())
	return w.ledger.read(lane{producer, r.Partition}, number, r.Offset)
}

// checkProgress returns an error unless the consumer has read records that were created after
// since. It requires such a record from each small-batch producer in every partition. If bulk is
// set, it also requires one from each bulk producer in any partition.
func (w *workload) checkProgress(since time.Time, bulk bool) error {
	for producer, kind := range producerKinds {
		var idle []int
		for p := range w.partitions {
			if w.partitions[p].newest[producer].Load() <= since.UnixMilli() {
				idle = append(idle, p)
			}
		}
		if (!kind.bulk && len(idle) > 0) || (bulk && len(idle) == len(w.partitions)) {
			return fmt.Errorf("no new record of producer %d %+v in partitions %v of %s; last client error: %v",
				producer, kind, idle, w.topic, w.lastError.Load())
		}
	}
	return nil
}

// nearRetention reports whether retention could soon delete records whose copies have not been
// compared with each other yet.
func (w *workload) nearRetention() bool {
	for i := range w.partitions {
		if p := &w.partitions[i]; (p.produced.Load()-p.compared.Load())*bulkRecordBytes > w.retention*3/4 {
			return true
		}
	}
	return false
}

// startProducers runs the producers until w.stopping is set. They leave no transaction open.
func (w *workload) startProducers(bootstrap string) {
	w.stopping.Store(false)
	for index := range producerKinds {
		p := w.newProducer(index, bootstrap)
		w.producing.Add(1)
		go func() {
			defer w.producing.Add(-1)
			for !p.runSession() && w.sleep(250*time.Millisecond) {
			}
		}()
	}
}

// producer writes records as described by one entry of producerKinds. It is not safe for concurrent
// use.
type producer struct {
	*workload
	index               int
	transactional, bulk bool
	bootstrap           string
	random              *rand.Rand
	due                 time.Time // when the next write is due at the configured rate
	earliest            time.Time // earliest start of the next write; limits the rate of a producer that is late
}

func (w *workload) newProducer(index int, bootstrap string) *producer {
	kind := producerKinds[index]
	return &producer{
		workload: w, index: index, transactional: kind.transactional, bulk: kind.bulk, bootstrap: bootstrap,
		random: rand.New(rand.NewPCG(w.random.Uint64(), 0)), due: time.Now(),
	}
}

func (p *producer) connect() *kgo.Client {
	opts := []kgo.Opt{
		kgo.DefaultProduceTopic(p.topic), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ManualFlushing(), kgo.UnknownTopicRetries(-1), kgo.StopProducerOnDataLossDetected(),
	}
	if producerKinds[p.index].pipelined {
		opts = append(opts, kgo.ProducerBatchMaxBytes(16<<10))
	}
	if p.transactional {
		opts = append(opts, kgo.TransactionalID(fmt.Sprint(p.topic, "-", p.index)), kgo.TransactionTimeout(time.Minute))
	}
	return newClient(p.bootstrap, opts...)
}

// errAbandoned makes a producer restart with an open transaction, as if it had crashed.
var errAbandoned = errors.New("abandoned the transaction")

// runSession writes with one client. It returns true when the producer must stop, and false if the
// client must be replaced after an error.
func (p *producer) runSession() (stopped bool) {
	cl := p.connect()
	defer cl.Close()
	// Initializing the producer id also ends any transaction that the previous client left open.
	if _, _, err := cl.ProducerID(p.ctx); err != nil {
		p.noteError(err)
		return false
	}
	for p.awaitTurn() {
		var err error
		if p.transactional {
			err = p.transact(cl)
		} else if err = p.send(cl, nil); errors.Is(err, kerr.OutOfOrderSequenceNumber) ||
			errors.Is(err, kerr.UnknownProducerID) {
			p.check(fmt.Errorf("the server has lost the state of producer %d: %w", p.index, err))
		}
		if err != nil && !errors.Is(err, errAbandoned) {
			p.interrupted.Add(1)
			p.noteError(err)
		}
		// After an error, only a transactional producer replaces its client. Without a
		// transactional id, a new client would not fence the requests that the old client still has
		// in flight.
		if err != nil && p.transactional {
			return false
		}
	}
	return true
}

// awaitTurn waits until the next write is due. A large-batch producer also waits while retention
// could delete unchecked records. It returns false if the producer must stop.
func (p *producer) awaitTurn() bool {
	p.sleep(max(time.Until(p.due), time.Until(p.earliest)))
	for p.bulk && p.nearRetention() && !p.stopping.Load() && p.sleep(200*time.Millisecond) {
	}
	return !p.stopping.Load() && p.ctx.Err() == nil
}

// transact runs one transaction. It aborts 15% of the transactions and leaves 1% open.
func (p *producer) transact(cl *kgo.Client) error {
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	txn := &write{}
	if err := p.send(cl, txn); err != nil {
		return err
	}
	switch percent := p.random.IntN(100); {
	case percent == 0:
		p.aborts.Add(1)
		return errAbandoned
	case percent <= 15:
		p.aborts.Add(1)
		return cl.EndTransaction(p.ctx, kgo.TryAbort)
	}
	p.ledger.committing(txn)
	if err := cl.EndTransaction(p.ctx, kgo.TryCommit); err != nil {
		return err
	}
	p.commits.Add(1)
	p.check(p.ledger.acknowledged(txn))
	return nil
}

// plan chooses the partitions and the number of records per partition for one write, and schedules
// the following write. After a delay, the producer catches up at twice its normal rate.
func (p *producer) plan() (partitions []int, records int) {
	partitions = p.random.Perm(len(p.partitions))
	records = 1 + p.random.IntN(2)
	interval := smallInterval
	if p.bulk {
		partitions, records = partitions[:3], 16+p.random.IntN(224) // A partition gets between 64 KiB and 1 MB.
		interval = time.Duration(
			float64(len(partitions)*records*bulkRecordBytes) / (p.rate / bulkProducers) * float64(time.Second))
	}
	p.due, p.earliest = p.due.Add(interval), time.Now().Add(interval/2)
	return partitions, records
}

// send produces records to several partitions and waits for the responses. txn is nil outside
// a transaction.
func (p *producer) send(cl *kgo.Client, txn *write) error {
	var responses sync.WaitGroup
	var failed error // No lock is needed, because the client runs its callbacks one at a time.
	partitions, records := p.plan()
	for i := range len(partitions) * records {
		w := txn
		if txn == nil {
			w = &write{allowed: true}
		}
		e := p.ledger.send(w, lane{p.index, int32(partitions[i/records])})
		key := binary.BigEndian.AppendUint64([]byte{byte(p.index)}, e.number)
		responses.Add(1)
		cl.Produce(context.Background(), &kgo.Record{
			Partition: e.partition, Key: key, Value: p.value(p.index, e.number),
		}, func(r *kgo.Record, err error) {
			defer responses.Done()
			if err != nil {
				failed = err
				return
			}
			if produced := &p.partitions[e.partition].produced; r.Offset >= produced.Load() {
				produced.Store(r.Offset + 1)
			}
			p.check(p.ledger.stored(e, r.Offset))
			if txn == nil {
				p.check(p.ledger.acknowledged(w))
			}
		})
	}
	if err := cl.Flush(p.ctx); err != nil {
		return err
	}
	responses.Wait()
	return failed
}
