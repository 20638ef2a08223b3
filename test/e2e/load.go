package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

// Records describes the records that [Produce] generates. Only Count is required.
type Records struct {
	Count      int
	From       int  // index of the first record, which determines keys, values and timestamps
	Size       int  // value size in bytes; defaults to 100
	Headers    int  // headers per record, one of them with an empty value
	NullKeys   bool // every second record has no key
	NullValues bool // every third record has no value
	Keys       int  // number of distinct keys; by default all keys are unique
	Random     bool // values are incompressible
	Seed       uint64
	PerFlush   int // records per flush, which limits the batch size; defaults to 40
}

// loadStart is the timestamp of record 0. It is fixed per process so that generated records
// are reproducible.
var loadStart = time.Now().Add(-time.Hour)

// generate returns the record with index i. Values are moderately compressible unless Random is
// set.
func (r Records) generate(topic string, i int, rng *rand.Rand) *kgo.Record {
	rec := &kgo.Record{Topic: topic, Timestamp: loadStart.Add(time.Duration(i) * time.Millisecond)}
	key := i
	if r.Keys > 0 {
		key = i % r.Keys
	}
	if !r.NullKeys || i%2 == 0 {
		rec.Key = fmt.Appendf(nil, "key-%d", key)
	}
	if !r.NullValues || i%3 != 0 {
		size := r.Size
		if size == 0 {
			size = 100
		}
		rec.Value = make([]byte, size)
		j := 0
		for ; r.Random && j+8 <= size; j += 8 {
			binary.LittleEndian.PutUint64(rec.Value[j:], rng.Uint64())
		}
		for ; j < size; j++ {
			rec.Value[j] = "abcdefghijklmnop"[rng.IntN(16)]
		}
		copy(rec.Value, fmt.Sprintf("value-%d ", i))
	}
	for h := range r.Headers {
		header := kgo.RecordHeader{Key: fmt.Sprintf("h%d", h)}
		if h > 0 {
			header.Value = fmt.Appendf(nil, "%d of %d", h, i)
		}
		rec.Headers = append(rec.Headers, header)
	}
	return rec
}

// Produce writes records in several batches and waits until all are stored.
func Produce(ctx context.Context, bootstrap, topic string, records Records, opts ...kgo.Opt) error {
	cl, err := newProducer(bootstrap, opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	return produce(ctx, cl, topic, records)
}

func newProducer(bootstrap string, opts ...kgo.Opt) (*kgo.Client, error) {
	all := []kgo.Opt{
		kgo.ProducerBatchMaxBytes(1_000_000), kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0),
	}
	cl, err := testkit.NewClient(bootstrap, append(all, opts...)...)
	if err != nil {
		return nil, fmt.Errorf("create producer: %w", err)
	}
	return cl, nil
}

func produce(ctx context.Context, cl *kgo.Client, topic string, records Records) error {
	rng := rand.New(rand.NewPCG(records.Seed, 1))
	perFlush := records.PerFlush
	if perFlush == 0 {
		perFlush = 40
	}
	var first error
	var once sync.Once
	for i := range records.Count {
		cl.Produce(ctx, records.generate(topic, records.From+i, rng), func(_ *kgo.Record, err error) {
			if err != nil {
				once.Do(func() { first = err })
			}
		})
		if i%perFlush == perFlush-1 {
			if err := cl.Flush(ctx); err != nil {
				return fmt.Errorf("write %s: %w", topic, err)
			}
		}
	}
	if err := cl.Flush(ctx); err != nil {
		return fmt.Errorf("write %s: %w", topic, err)
	}
	if first != nil {
		return fmt.Errorf("write %s: %w", topic, first)
	}
	return nil
}

// ProduceTransactions writes count pairs of interleaved transactions, mixed with plain records,
// and aborts every third transaction. If leaveOpen is set, one more transaction stays open until
// the caller calls the returned function.
func ProduceTransactions(
	ctx context.Context, bootstrap, topic string, count int, leaveOpen bool, opts ...kgo.Opt,
) (end func(), err error) {
	var cls [2]*kgo.Client
	closeAll := func() {
		for _, cl := range cls {
			if cl != nil {
				cl.Close()
			}
		}
	}
	defer func() {
		if err != nil || !leaveOpen {
			closeAll()
		}
	}()
	for i := range cls {
		o := append([]kgo.Opt{
			kgo.TransactionalID(fmt.Sprintf("%s-tx-%d", topic, i)), kgo.TransactionTimeout(10 * time.Minute),
		}, opts...)
		if cls[i], err = newProducer(bootstrap, o...); err != nil {
			return nil, err
		}
	}
	for i := range count {
		for j, cl := range cls { // Both transactions are open at once.
			if err := cl.BeginTransaction(); err != nil {
				return nil, fmt.Errorf("begin transaction: %w", err)
			}
			if err := produce(ctx, cl, topic, Records{Count: 5, Seed: uint64(i*2 + j)}); err != nil {
				return nil, err
			}
		}
		if err := Produce(ctx, bootstrap, topic, Records{Count: 2, Seed: uint64(i)}, opts...); err != nil {
			return nil, err
		}
		for j, cl := range cls {
			commit := kgo.TransactionEndTry((i+j)%3 != 0)
			if err := cl.EndTransaction(ctx, commit); err != nil {
				return nil, fmt.Errorf("end transaction: %w", err)
			}
		}
	}
	// Wait for the transaction markers, because Kafka acknowledges EndTxn before it writes them.
	side := &Side{Name: bootstrap, Admin: kadm.NewClient(cls[0]), cl: cls[0]}
	if err := testkit.Poll(ctx, func() error { return side.checkNoOpenTransaction(ctx, topic) }); err != nil {
		return nil, err
	}
	if !leaveOpen {
		return func() {}, nil
	}
	if err := cls[0].BeginTransaction(); err != nil {
		return nil, fmt.Errorf("begin transaction: %w", err)
	}
	end = func() {
		// If the abort fails, the transaction eventually times out.
		_ = cls[0].EndTransaction(context.WithoutCancel(ctx), kgo.TryAbort)
		closeAll()
	}
	return end, produce(ctx, cls[0], topic, Records{Count: 5, Seed: 99})
}

// Load is a background producer.
type Load struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error
	acked  atomic.Int64

	mu     sync.Mutex
	stored map[string][]string // acknowledged "partition:offset" by value, if KeepOffsets is set
}

// LoadOptions configures [StartLoad].
type LoadOptions struct {
	Topics      []string
	Size        int           // value size in bytes; defaults to 200
	Pause       time.Duration // interval between bursts; defaults to 2 ms
	Burst       int           // records per topic in each burst; defaults to 5
	KeepOffsets bool          // if true, the offset of every acknowledged record is kept for Load.Stored
	Client      []kgo.Opt
}

// StartLoad starts an idempotent producer in the background. The caller must stop it.
func StartLoad(bootstrap string, opts LoadOptions) (*Load, error) {
	cl, err := newProducer(bootstrap, append([]kgo.Opt{kgo.RecordRetries(1 << 20)}, opts.Client...)...)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &Load{cancel: cancel, done: make(chan struct{}), stored: map[string][]string{}}
	if opts.Pause == 0 {
		opts.Pause = 2 * time.Millisecond
	}
	if opts.Burst == 0 {
		opts.Burst = 5
	}
	go func() {
		defer close(l.done)
		defer cl.Close()
		l.err = l.run(ctx, cl, opts)
	}()
	return l, nil
}

func (l *Load) run(ctx context.Context, cl *kgo.Client, opts LoadOptions) error {
	records := Records{Size: opts.Size, Headers: 1}
	if records.Size == 0 {
		records.Size = 200
	}
	rng := rand.New(rand.NewPCG(7, 7))
	tick := time.NewTicker(opts.Pause)
	defer tick.Stop()
	var failed atomic.Pointer[error]
	for i := 0; ; i++ {
		select {
		case <-ctx.Done():
			flush, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), time.Minute,
				errors.New("flush timed out"))
			defer cancel()
			if err := cl.Flush(flush); err != nil {
				return fmt.Errorf("flush load: %w", context.Cause(flush))
			}
			if err := failed.Load(); err != nil {
				return *err
			}
			return nil
		case <-tick.C:
		}
		for _, topic := range opts.Topics {
			for b := range opts.Burst {
				cl.Produce(context.WithoutCancel(ctx), records.generate(topic, i*opts.Burst+b, rng),
					func(r *kgo.Record, err error) {
						if err != nil {
							failed.CompareAndSwap(nil, &err)
							return
						}
						l.acked.Add(1)
						if opts.KeepOffsets {
							l.mu.Lock()
							l.stored[string(r.Value)] = append(l.stored[string(r.Value)],
								fmt.Sprintf("%d:%d", r.Partition, r.Offset))
							l.mu.Unlock()
						}
					})
			}
		}
	}
}

// Acked returns the number of records acknowledged so far.
func (l *Load) Acked() int64 { return l.acked.Load() }

// Stop flushes and stops the producer and returns its first error. It is idempotent.
func (l *Load) Stop() error {
	l.cancel()
	<-l.done
	return l.err
}

// Stored returns the acknowledged "partition:offset" of each value. Call it only after Stop.
func (l *Load) Stored() map[string][]string { return l.stored }
