package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

// TxnHistory runs transactional clients while a test injects faults, and records what they observe.
// There are three kinds of client. Transformers run consume-transform-produce loops in a consumer
// group. Writers commit, abort or abandon multi-partition transactions. Consumers read with
// read_committed. Check compares the observations with the final logs.
type TxnHistory struct {
	bootstrap string
	opts      TxnHistoryOptions

	stopFeed, stopWork context.CancelFunc
	feeders, workers   sync.WaitGroup

	mu         sync.Mutex
	fed        map[int32]int64 // number of acknowledged input records, by partition
	attempts   map[string]*txnAttempt
	reads      []map[txnPosition]string // for each consumer, the values that it read, by partition and offset
	violations []string
	next       int
}

// TxnHistoryOptions configures the workload. The counts and Timeout are required.
type TxnHistoryOptions struct {
	Partitions            int32
	Transformers, Writers int
	// ConsumerProtocol selects the KIP-848 group protocol.
	ConsumerProtocol bool
	// Compacted must be set if __transaction_state is being compacted. Check then does not expect
	// that topic to contain a record of every commit.
	Compacted bool
	// OtherIDs lists the transactional IDs of other clients, which Check ignores.
	OtherIDs []string
	// Timeout is the transaction timeout. It must exceed the time to recover from a node failure.
	Timeout time.Duration
}

// The topics and group id that a TxnHistory uses.
const (
	txnIn    = "txn-in"
	txnOut   = "txn-out"
	txnWide  = "txn-wide"
	txnGroup = "txn-group"
)

type txnPosition struct {
	topic     string
	partition int32
	offset    int64
}

// txnOutcome is a transaction's result as known to its client.
type txnOutcome int

const (
	txnUnknown   txnOutcome = iota // the outcome is unknown, because EndTxn did not return successfully
	txnCommitted                   // the commit was acknowledged
	txnAborted                     // the client aborted or abandoned the transaction
)

// txnAttempt is one transaction of one producer.
type txnAttempt struct {
	id      string // transactional id
	number  int    // sequence number of the transaction, counted across all producers
	records int    // number of records sent
	outcome txnOutcome
}

func (a *txnAttempt) name() string { return fmt.Sprintf("%s|%d", a.id, a.number) }

// txnClientOptions returns client options with short timeouts, so that a client does not wait long for
// a node that is suspended by SIGSTOP.
func txnClientOptions(opts ...kgo.Opt) []kgo.Opt {
	all := []kgo.Opt{
		kgo.ProduceRequestTimeout(3 * time.Second), kgo.RequestTimeoutOverhead(2 * time.Second),
		kgo.RetryTimeout(5 * time.Second), kgo.MetadataMaxAge(time.Second), kgo.DialTimeout(2 * time.Second),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0), kgo.FetchMaxWait(200 * time.Millisecond),
		kgo.AlwaysRetryEOF(),
	}
	return append(all, opts...)
}

// StartTxnHistory starts the clients on existing topics. The caller must call Stop or Check.
func StartTxnHistory(bootstrap string, opts TxnHistoryOptions) (*TxnHistory, error) {
	h := &TxnHistory{bootstrap: bootstrap, opts: opts, fed: map[int32]int64{}, attempts: map[string]*txnAttempt{}}
	feeding, stopFeed := context.WithCancel(context.Background())
	working, stopWork := context.WithCancel(context.Background())
	h.stopFeed = stopFeed
	h.stopWork = stopWork
	feeder, err := newProducer(bootstrap, append(slices.Clone(historyClient), kgo.RecordRetries(1<<20))...)
	if err != nil {
		return nil, err
	}
	h.feeders.Go(func() {
		err := producePeriodically(feeding, feeder, txnIn, opts.Partitions, func(r *kgo.Record) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.fed[r.Partition]++
		})
		if err != nil {
			h.addViolation("produce input: %v", err)
		}
	})
	for i := range opts.Transformers {
		h.workers.Go(func() { h.transform(working, fmt.Sprintf("transformer-%d", i)) })
	}
	for i := range opts.Writers {
		h.workers.Go(func() { h.write(working, fmt.Sprintf("writer-%d", i), i) })
	}
	for range 2 {
		seen := map[txnPosition]string{}
		h.reads = append(h.reads, seen)
		cl, err := testkit.NewClient(h.bootstrap, txnClientOptions(h.readCommittedOptions(txnOut, txnWide)...)...)
		if err != nil {
			h.Stop()
			return nil, fmt.Errorf("create consumer: %w", err)
		}
		h.workers.Go(func() { h.read(working, cl, seen) })
	}
	return h, nil
}

func (h *TxnHistory) readCommittedOptions(topics ...string) []kgo.Opt {
	return []kgo.Opt{
		kgo.ConsumeTopics(topics...), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeStartOffset(kgo.NewOffset().At(0)),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()),
	}
}

func (h *TxnHistory) addViolation(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.violations = append(h.violations, fmt.Sprintf(format, args...))
}

// producePeriodically writes one record to each partition at a fixed interval until ctx ends. It then
// flushes and closes cl. It calls acked for every acknowledged record.
func producePeriodically(
	ctx context.Context, cl *kgo.Client, topic string, partitions int32, acked func(*kgo.Record),
) error {
	defer cl.Close()
	tick := time.NewTicker(40 * time.Millisecond)
	defer tick.Stop()
	var failed atomic.Pointer[error]
	for ; ctx.Err() == nil; <-tick.C {
		for p := range partitions {
			cl.Produce(context.WithoutCancel(ctx), &kgo.Record{Topic: topic, Partition: p, Value: []byte("x")},
				func(r *kgo.Record, err error) {
					if err != nil {
						failed.Store(&err)
						return
					}
					acked(r)
				})
		}
	}
	flush, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Minute)
	defer cancel()
	if err := cl.Flush(flush); err != nil || failed.Load() == nil {
		return err
	}
	return *failed.Load()
}

// recordBegin records a new transaction with an unknown outcome.
func (h *TxnHistory) recordBegin(id string) *txnAttempt {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.next++
	a := &txnAttempt{id: id, number: h.next}
	h.attempts[a.name()] = a
	return a
}

func (h *TxnHistory) recordOutcome(a *txnAttempt, outcome txnOutcome) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a.outcome = outcome
}

// transform copies records from the input topic to the output topic in transactions, and aborts
// every fifth transaction. It recreates its client after an error.
func (h *TxnHistory) transform(ctx context.Context, id string) {
	protocol := []kgo.Opt{kgo.HeartbeatInterval(500 * time.Millisecond), kgo.SessionTimeout(6 * time.Second)}
	if h.opts.ConsumerProtocol {
		protocol = []kgo.Opt{kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer())}
	}
	for ctx.Err() == nil {
		s, err := kgo.NewGroupTransactSession(testkit.Options(h.bootstrap,
			txnClientOptions(append(protocol, kgo.TransactionalID(id), kgo.ConsumerGroup(txnGroup),
				kgo.ConsumeTopics(txnIn),
				kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
				kgo.TransactionTimeout(h.opts.Timeout))...)...)...)
		if err != nil {
			h.addViolation("create %s: %v", id, err)
			return
		}
		for n := 0; ctx.Err() == nil && h.transformOnce(ctx, s, id, n%5 != 4); n++ {
		}
		s.Close()
	}
}

// transformOnce copies one poll's records to the output topic in a transaction. It returns false
// after an error that requires a new client.
func (h *TxnHistory) transformOnce(ctx context.Context, s *kgo.GroupTransactSession, id string, commit bool) bool {
	fetches := s.PollRecords(ctx, 40)
	if fetches.NumRecords() == 0 {
		return true
	}
	if err := s.Begin(); err != nil {
		return false
	}
	a := h.recordBegin(id)
	written := kgo.AbortingFirstErrPromise(s.Client())
	all := context.WithoutCancel(ctx)
	fetches.EachRecord(func(r *kgo.Record) {
		a.records++
		s.Produce(all, &kgo.Record{
			Topic:     txnOut,
			Partition: r.Partition,
			Value:     fmt.Appendf(nil, "%s|%d/%d", a.name(), r.Partition, r.Offset),
		}, written.Promise())
	})
	commit = written.Err() == nil && commit
	if !commit {
		h.recordOutcome(a, txnAborted)
	}
	end, cancel := context.WithTimeout(all, 30*time.Second)
	defer cancel()
	done, err := s.End(end, kgo.TransactionEndTry(commit))
	switch {
	case err != nil:
		return false
	case done:
		h.recordOutcome(a, txnCommitted)
	default:
		h.recordOutcome(a, txnAborted)
	}
	return true
}

// write runs multi-partition transactions. Out of every eight, it aborts one and abandons
// another.
func (h *TxnHistory) write(ctx context.Context, id string, number int) {
	for n := number; ctx.Err() == nil; {
		cl, err := testkit.NewClient(h.bootstrap,
			txnClientOptions(kgo.TransactionalID(id), kgo.TransactionTimeout(h.opts.Timeout))...)
		if err != nil {
			h.addViolation("create %s: %v", id, err)
			return
		}
		for going := true; going && ctx.Err() == nil; n++ {
			going = h.writeOnce(ctx, cl, id, n)
		}
		cl.Close()
	}
}

func (h *TxnHistory) writeOnce(ctx context.Context, cl *kgo.Client, id string, n int) bool {
	if cl.BeginTransaction() != nil {
		return false
	}
	a := h.recordBegin(id)
	written := kgo.AbortingFirstErrPromise(cl)
	all, cancel := context.WithTimeout(context.WithoutCancel(ctx), 40*time.Second)
	defer cancel()
	for i := range 1 + n%7 {
		a.records++
		cl.Produce(all, &kgo.Record{
			Topic:     txnWide,
			Partition: int32(n+i) % h.opts.Partitions,
			Value:     fmt.Appendf(nil, "%s|%d", a.name(), i),
		}, written.Promise())
	}
	commit := written.Err() == nil && n%8 != 5
	if !commit || n%8 == 7 {
		h.recordOutcome(a, txnAborted)
	}
	if n%8 == 7 {
		return false
	}
	switch err := cl.EndTransaction(all, kgo.TransactionEndTry(commit)); {
	case err != nil:
		return false
	case commit:
		h.recordOutcome(a, txnCommitted)
	}
	return true
}

// read records what a read_committed consumer sees and checks that its offsets increase.
func (h *TxnHistory) read(ctx context.Context, cl *kgo.Client, seen map[txnPosition]string) {
	defer cl.Close()
	next := map[string]int64{}
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		fetches.EachError(func(topic string, p int32, err error) {
			if lost := (*kgo.ErrDataLoss)(nil); errors.As(err, &lost) || errors.Is(err, kerr.OffsetOutOfRange) {
				h.addViolation("a reader of %s-%d: %v", topic, p, err)
			}
		})
		h.mu.Lock()
		fetches.EachRecord(func(r *kgo.Record) {
			at := fmt.Sprintf("%s-%d", r.Topic, r.Partition)
			if r.Offset < next[at] {
				h.violations = append(h.violations,
					fmt.Sprintf("a reader of %s goes back from %d to %d", at, next[at], r.Offset))
			}
			next[at] = r.Offset + 1
			seen[txnPosition{r.Topic, r.Partition, r.Offset}] = string(r.Value)
		})
		h.mu.Unlock()
	}
}

// Committed returns the number of acknowledged commits.
func (h *TxnHistory) Committed() int { return h.countByOutcome()[txnCommitted] }

func (h *TxnHistory) countByOutcome() map[txnOutcome]int {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := map[txnOutcome]int{}
	for _, a := range h.attempts {
		out[a.outcome]++
	}
	return out
}

// Counts summarizes the transactions by outcome.
func (h *TxnHistory) Counts() string {
	n := h.countByOutcome()
	return fmt.Sprintf("%d committed, %d aborted, %d of unknown outcome", n[txnCommitted], n[txnAborted], n[txnUnknown])
}

// Stop stops all clients. It is idempotent.
func (h *TxnHistory) Stop() {
	h.stopFeed()
	h.feeders.Wait()
	h.stopWork()
	h.workers.Wait()
}

// checkTxns compares the clients' observations with the final read_committed log. A committed
// transaction must appear exactly once, an aborted one not at all, and one with an unknown
// outcome entirely or not at all. Each producer's transactions must be in order, and each
// consumer must have seen a prefix of the log.
func checkTxns(attempts map[string]*txnAttempt, log map[txnPosition]string, reads []map[txnPosition]string) []string {
	var violations []string
	found := map[string]int{}
	times := map[string]int{}
	for _, at := range slices.SortedFunc(maps.Keys(log), compareTxnPositions) {
		value := log[at]
		i := strings.LastIndex(value, "|")
		found[value[:i]]++
		if times[value]++; times[value] == 2 {
			violations = append(violations, value+" is there twice")
		}
		if attempts[value[:i]] == nil {
			violations = append(violations, value+" wasn't sent")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(attempts)) {
		a := attempts[name]
		n := found[name]
		switch {
		case n == a.records && a.outcome != txnAborted, n == 0 && a.outcome != txnCommitted:
		default:
			violations = append(violations,
				fmt.Sprintf("%s: %d of %d records are there, outcome %d", name, n, a.records, a.outcome))
		}
	}
	violations = append(violations, checkTxnOrder(attempts, log)...)
	for i, seen := range reads {
		violations = append(violations, checkTxnReads(i, log, seen)...)
	}
	return violations
}

func compareTxnPositions(a, b txnPosition) int {
	if c := strings.Compare(a.topic, b.topic); c != 0 {
		return c
	}
	if a.partition != b.partition {
		return int(a.partition - b.partition)
	}
	return int(a.offset - b.offset)
}

// checkTxnOrder reports transactions of one producer that are out of order within a partition.
func checkTxnOrder(attempts map[string]*txnAttempt, log map[txnPosition]string) []string {
	var violations []string
	last := map[string]int{}
	for _, at := range slices.SortedFunc(maps.Keys(log), compareTxnPositions) {
		a := attempts[log[at][:strings.LastIndex(log[at], "|")]]
		if a == nil {
			continue
		}
		series := fmt.Sprintf("%s in %s-%d", a.id, at.topic, at.partition)
		if a.number < last[series] {
			violations = append(violations, fmt.Sprintf("%s: %d after %d", series, a.number, last[series]))
		}
		last[series] = a.number
	}
	return violations
}

// checkTxnReads reports records that a consumer skipped, or consumed although they are not in the
// final log.
func checkTxnReads(reader int, log, seen map[txnPosition]string) []string {
	var violations []string
	type part struct {
		topic     string
		partition int32
	}
	upTo := map[part]int64{}
	for at, value := range seen {
		if log[at] != value {
			violations = append(violations,
				fmt.Sprintf("reader %d saw %q at %v, there is %q", reader, value, at, log[at]))
		}
		p := part{at.topic, at.partition}
		upTo[p] = max(upTo[p], at.offset)
	}
	for at, value := range log {
		if _, ok := seen[at]; !ok && at.offset < upTo[part{at.topic, at.partition}] {
			violations = append(violations, fmt.Sprintf("reader %d didn't see %q at %v", reader, value, at))
		}
	}
	return violations
}
