package e2e

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/batch"
	"kagami/test/testkit"
)

// ProduceHistory runs producers and consumers while a test injects faults, and records what they
// observe. It uses two idempotent producers, a non-idempotent one, and for each node a "pinned"
// producer that writes only to that node. Check compares the observations with the final log.
type ProduceHistory struct {
	cluster    *Cluster
	topic      string
	id         [16]byte
	partitions int32

	cancel  context.CancelFunc
	running sync.WaitGroup

	mu         sync.Mutex
	acked      map[string]recordPosition // partition and offset at which each record value was acknowledged
	read       map[recordPosition]string // record value that consumers read at each partition and offset
	violations []string                  // errors that the clients noticed while running, which Check reports
	counts     map[string]int            // acknowledgements by producer kind

	lastAck      map[int32]time.Time // latest acknowledgement to an idempotent producer, by partition
	longestStall time.Duration       // longest time between two acks for one partition; TakeLongestStall resets it
}

type recordPosition struct {
	partition int32
	offset    int64
}

// These constants name the kinds of producer: idempotent, non-idempotent (plain), and writing to
// one fixed node (pinned). Each record value starts with its producer's kind.
const (
	kindIdempotent = "idempotent"
	kindPlain      = "plain"
	kindPinned     = "pinned"
)

// historyClient holds client options with short timeouts. They are needed because a node suspended
// by SIGSTOP keeps its connections open without responding. A node that is killed just after it
// accepted a connection causes an EOF, which franz-go does not retry by default.
var historyClient = []kgo.Opt{
	kgo.AlwaysRetryEOF(),
	kgo.ProduceRequestTimeout(3 * time.Second), kgo.RequestTimeoutOverhead(2 * time.Second),
	kgo.RetryTimeout(5 * time.Second),
	kgo.MetadataMaxAge(time.Second), kgo.RecordRetries(1 << 20),
	kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ConnIdleTimeout(time.Minute), kgo.DialTimeout(2 * time.Second),
}

// historyPause is the interval at which a producer writes to each partition.
const historyPause = 15 * time.Millisecond

// historyKey returns a large record key for one value in 50, and nil otherwise. Nodes send large
// batches directly to each other and small ones through JetStream, so the test exercises both
// paths.
func historyKey(value string) []byte {
	if crc32.ChecksumIEEE([]byte(value))%50 != 0 {
		return nil
	}
	return make([]byte, 70<<10)
}

// StartProduceHistory starts the clients on a writable topic. The caller must call Stop or Check.
func StartProduceHistory(c *Cluster, topic kadm.TopicDetail) (*ProduceHistory, error) {
	ctx, cancel := context.WithCancel(context.Background())
	h := &ProduceHistory{
		cluster: c, topic: topic.Topic, id: topic.ID, partitions: int32(len(topic.Partitions)), cancel: cancel,
		acked: map[string]recordPosition{},
		read:  map[recordPosition]string{}, counts: map[string]int{}, lastAck: map[int32]time.Time{},
	}
	var clients []*kgo.Client
	start := func(opts ...kgo.Opt) (*kgo.Client, error) {
		cl, err := newProducer(c.Bootstrap(), append(slices.Clone(historyClient), opts...)...)
		if err == nil {
			clients = append(clients, cl)
		}
		return cl, err
	}
	for i, kind := range []string{kindIdempotent, kindIdempotent, kindPlain} {
		var opts []kgo.Opt
		if kind == kindPlain {
			opts = append(opts, kgo.DisableIdempotentWrite(), kgo.MaxProduceRequestsInflightPerBroker(1))
		}
		cl, err := start(opts...)
		if err != nil {
			return nil, h.abortStart(err, clients)
		}
		h.running.Go(func() { h.produce(ctx, cl, kind, i) })
	}
	for range 2 {
		cl, err := start(h.readFromStart()...)
		if err != nil {
			return nil, h.abortStart(err, clients)
		}
		h.running.Go(func() { h.consume(ctx, cl) })
	}
	for _, id := range c.IDs() {
		h.running.Go(func() { h.produceToNode(ctx, id) })
	}
	return h, nil
}

func (h *ProduceHistory) abortStart(err error, clients []*kgo.Client) error {
	h.cancel()
	for _, cl := range clients {
		cl.Close()
	}
	return err
}

func (h *ProduceHistory) addViolation(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.violations = append(h.violations, fmt.Sprintf(format, args...))
}

// recordAck records an acknowledgement. It reports a violation if the value was already
// acknowledged.
func (h *ProduceHistory) recordAck(kind, value string, at recordPosition) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if before, twice := h.acked[value]; twice {
		h.violations = append(h.violations, fmt.Sprintf("%s acknowledged at %v and at %v", value, before, at))
	}
	h.acked[value] = at
	h.counts[kind]++
	if kind != kindIdempotent {
		return
	}
	now := time.Now()
	if last, ok := h.lastAck[at.partition]; ok {
		h.longestStall = max(h.longestStall, now.Sub(last))
	}
	h.lastAck[at.partition] = now
}

// produce writes numbered values to every partition until ctx ends, then flushes.
func (h *ProduceHistory) produce(ctx context.Context, cl *kgo.Client, kind string, number int) {
	defer cl.Close()
	tick := time.NewTicker(historyPause)
	defer tick.Stop()
	all := context.WithoutCancel(ctx)
	for n := 0; ctx.Err() == nil; n++ {
		for p := range h.partitions {
			value := fmt.Sprintf("%s-%d-%d-%d", kind, number, p, n)
			// Produce blocks when the buffer is full, which bounds the backlog.
			cl.Produce(all, &kgo.Record{Topic: h.topic, Partition: p, Key: historyKey(value), Value: []byte(value)},
				func(r *kgo.Record, err error) {
					if err != nil {
						h.addViolation("%s wasn't acknowledged: %v", value, err)
						return
					}
					h.recordAck(kind, value, recordPosition{r.Partition, r.Offset})
				})
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	flush, cancel := context.WithTimeoutCause(all, 2*time.Minute, errors.New("flush timed out"))
	defer cancel()
	if err := cl.Flush(flush); err != nil {
		h.addViolation("%s-%d: %v: %v", kind, number, err, context.Cause(flush))
	}
}

func (h *ProduceHistory) readFromStart() []kgo.Opt {
	// Disable automatic offset resets, because they would hide data loss.
	return []kgo.Opt{
		kgo.ConsumeTopics(h.topic), kgo.ConsumeStartOffset(kgo.NewOffset().At(0)),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()), kgo.FetchMaxWait(200 * time.Millisecond),
	}
}

// consume reads until ctx ends. It checks that offsets increase and that all consumers see the
// same value at an offset.
func (h *ProduceHistory) consume(ctx context.Context, cl *kgo.Client) {
	defer cl.Close()
	next := map[int32]int64{}
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		fetches.EachError(func(_ string, p int32, err error) {
			if lost := (*kgo.ErrDataLoss)(nil); errors.As(err, &lost) || errors.Is(err, kerr.OffsetOutOfRange) {
				h.addViolation("a reader of partition %d: %v", p, err)
			}
		})
		fetches.EachRecord(func(r *kgo.Record) {
			if r.Offset < next[r.Partition] {
				h.addViolation("a reader of partition %d goes back from %d to %d",
					r.Partition, next[r.Partition], r.Offset)
			}
			next[r.Partition] = r.Offset + 1
			h.mu.Lock()
			defer h.mu.Unlock()
			at := recordPosition{r.Partition, r.Offset}
			if before, known := h.read[at]; known && before != string(r.Value) {
				h.violations = append(h.violations, fmt.Sprintf("readers see %q and %q at %v", before, r.Value, at))
			}
			h.read[at] = string(r.Value)
		})
	}
}

// produceToNode produces to one node regardless of leadership, to catch a deposed leader that still
// acknowledges writes. It never retries.
func (h *ProduceHistory) produceToNode(ctx context.Context, id int) {
	cl, err := newProducer(h.cluster.Node(id).Bootstrap(), historyClient...)
	if err != nil {
		h.addViolation("pin to node %d: %v", id, err)
		return
	}
	defer cl.Close()
	tick := time.NewTicker(3 * historyPause)
	defer tick.Stop()
	for n := 0; ctx.Err() == nil; n++ {
		p := int32(n) % h.partitions
		value := fmt.Sprintf("%s-%d-%d-%d", kindPinned, id, p, n)
		one, cancel := context.WithTimeout(ctx, 5*time.Second)
		offset, err := h.produceRaw(one, cl.Broker(id), p, value)
		cancel()
		if err == nil {
			h.recordAck(kindPinned, value, recordPosition{p, offset})
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (h *ProduceHistory) produceRaw(ctx context.Context, b *kgo.Broker, partition int32, value string) (int64, error) {
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = 3000
	t := kmsg.NewProduceRequestTopic()
	p := kmsg.NewProduceRequestTopicPartition()
	// Set both the topic name and its id, because the negotiated version decides which is sent.
	t.Topic, t.TopicID, p.Partition = h.topic, h.id, partition
	p.Records = batch.Append(nil, batch.Plain(), batch.Record{
		Timestamp: testkit.Timestamp(),
		Key:       historyKey(value),
		Value:     []byte(value),
	})
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	raw, err := b.Request(ctx, req)
	if err != nil {
		return 0, err
	}
	resp := raw.(*kmsg.ProduceResponse)
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return 0, errors.New("the response has unexpected partitions")
	}
	got := resp.Topics[0].Partitions[0]
	return got.BaseOffset, kerr.ErrorForCode(got.ErrorCode)
}

// Stop flushes the producers and stops all clients.
func (h *ProduceHistory) Stop() {
	h.cancel()
	h.running.Wait()
}

// Counts summarizes how many records were acknowledged and consumed.
func (h *ProduceHistory) Counts() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var out []string
	for _, kind := range slices.Sorted(maps.Keys(h.counts)) {
		out = append(out, fmt.Sprintf("%s %d", kind, h.counts[kind]))
	}
	return fmt.Sprintf("acknowledged: %s; read: %d", strings.Join(out, ", "), len(h.read))
}

// CheckProgress returns an error unless every partition has acknowledged a record of an idempotent
// producer after since.
func (h *ProduceHistory) CheckProgress(since time.Time) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for p := range h.partitions {
		if !h.lastAck[p].After(since) {
			return fmt.Errorf("%s-%d has acknowledged no new record", h.topic, p)
		}
	}
	return nil
}

// TakeLongestStall returns the longest time for which a partition acknowledged no record of the
// idempotent producers, and resets that measurement.
func (h *ProduceHistory) TakeLongestStall() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	gap := h.longestStall
	h.longestStall = 0
	return gap.Round(time.Millisecond)
}

// Check stops the clients and verifies that every acknowledged or consumed record is still at
// its offset, that each producer's records are in order, and that only the non-idempotent
// producer wrote duplicates.
func (h *ProduceHistory) Check(ctx context.Context, side *Side) error {
	h.Stop()
	log, err := h.finalLog(ctx, side)
	if err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	violations := append(slices.Clone(h.violations), checkHistory(h.acked, h.read, log)...)
	if len(violations) > 0 {
		return fmt.Errorf("%d violations:\n%s",
			len(violations), strings.Join(violations[:min(len(violations), 20)], "\n"))
	}
	for _, kind := range []string{kindIdempotent, kindPlain, kindPinned} {
		if h.counts[kind] == 0 {
			return fmt.Errorf("no %s record was acknowledged", kind)
		}
	}
	if len(h.read) == 0 {
		return errors.New("nothing was read")
	}
	return nil
}

// finalLog reads the whole topic and returns each record's value by partition and offset.
func (h *ProduceHistory) finalLog(ctx context.Context, side *Side) (map[recordPosition]string, error) {
	var ends map[int32]Ends
	err := testkit.Poll(ctx, func() (err error) {
		ends, err = side.TopicEnds(ctx, h.topic)
		return err
	})
	if err != nil {
		return nil, err
	}
	cl, err := newProducer(h.cluster.Bootstrap(), h.readFromStart()...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	left := map[int32]bool{}
	for p, e := range ends {
		left[p] = e.End > 0
	}
	maps.DeleteFunc(left, func(_ int32, some bool) bool { return !some })
	log := map[recordPosition]string{}
	for len(left) > 0 {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err0(); err != nil {
			return nil, err
		}
		fetches.EachRecord(func(r *kgo.Record) {
			log[recordPosition{r.Partition, r.Offset}] = string(r.Value)
			if r.Offset+1 >= ends[r.Partition].End {
				delete(left, r.Partition)
			}
		})
	}
	return log, nil
}

// checkHistory compares what producers had acknowledged and what consumers read with the final log.
// It returns a description of each record that was lost, moved, duplicated or reordered.
func checkHistory(acked map[string]recordPosition, read, log map[recordPosition]string) []string {
	var violations []string
	places := map[string][]recordPosition{}
	for at, value := range log {
		places[value] = append(places[value], at)
	}
	for value, at := range acked {
		if log[at] != value {
			violations = append(violations, fmt.Sprintf("%s was acknowledged at %v, there is %q", value, at, log[at]))
		}
	}
	for at, value := range read {
		if log[at] != value {
			violations = append(violations, fmt.Sprintf("%q was read at %v, there is %q", value, at, log[at]))
		}
	}
	type series struct {
		producer string
		number   int
		first    int64
	}
	byProducer := map[string][]series{}
	for value, at := range places {
		kind, _, _ := strings.Cut(value, "-")
		if len(at) > 1 && kind != kindPlain {
			violations = append(violations, fmt.Sprintf("%s is in the log %d times: %v", value, len(at), at))
		}
		i := strings.LastIndex(value, "-")
		var number int
		if _, err := fmt.Sscan(value[i+1:], &number); err != nil || kind == kindPinned {
			// Skip the order check for values without a number, and for producers that write to one
			// fixed node. Such a producer's write can time out and still be stored after its next
			// write.
			continue
		}
		first := slices.MinFunc(at, func(a, b recordPosition) int { return int(a.offset - b.offset) })
		byProducer[value[:i]] = append(byProducer[value[:i]], series{value[:i], number, first.offset})
	}
	for producer, all := range byProducer {
		slices.SortFunc(all, func(a, b series) int { return a.number - b.number })
		for i := 1; i < len(all); i++ {
			if all[i].first < all[i-1].first {
				violations = append(violations, fmt.Sprintf("%s: number %d at %d, number %d at %d",
					producer, all[i-1].number, all[i-1].first, all[i].number, all[i].first))
			}
		}
	}
	slices.Sort(violations)
	return violations
}
