//go:build bench

package bench

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/e2e"
)

// NodeLoss is the result of killing one of three nodes. Durations are measured from the kill.
type NodeLoss struct {
	Led int // number of partitions that the killed node led

	Detected time.Duration // time until a surviving node declares the killed node dead
	Assigned time.Duration // time until all surviving nodes report a live leader for every partition
	Serving  time.Duration // time until every partition has a leader that serves requests
	Fetching time.Duration // time until every partition has mirrored a new record
	Half     time.Duration // time until half of the killed node's partitions have mirrored a new record
	CPU      time.Duration // CPU time of the two survivors
}

// String formats the recovery times for the notes column of the report.
func (l NodeLoss) String() string {
	return fmt.Sprintf("led %d; detected %s, assigned %s, serving %s, half fetching %s; CPU %s", l.Led,
		formatSeconds(l.Detected), formatSeconds(l.Assigned), formatSeconds(l.Serving), formatSeconds(l.Half),
		formatSeconds(l.CPU))
}

// recoveryWatcher polls the surviving nodes after a node was killed, and records the durations in
// NodeLoss.
type recoveryWatcher struct {
	start   time.Time
	dead    int32
	topics  []string
	clients []*kgo.Client // one per surviving node
	want    map[string]map[int32]int64

	mu   sync.Mutex
	loss *NodeLoss
}

// watchInterval is the polling interval. A shorter one would give more precise times but put more
// load on the nodes.
const watchInterval = 25 * time.Millisecond

// newRecoveryWatcher returns a watcher that waits for the log end offsets in want.
func newRecoveryWatcher(
	survivors []*e2e.Node, dead int, topics []string, want map[string]map[int32]int64, l *NodeLoss,
) (*recoveryWatcher, error) {
	w := &recoveryWatcher{dead: int32(dead), topics: topics, want: want, loss: l}
	for _, n := range survivors {
		cl, err := kgo.NewClient(kgo.SeedBrokers(n.Bootstrap()))
		if err != nil {
			w.close()
			return nil, fmt.Errorf("create client: %w", err)
		}
		w.clients = append(w.clients, cl)
	}
	return w, nil
}

func (w *recoveryWatcher) close() {
	for _, cl := range w.clients {
		cl.Close()
	}
}

// run returns when every partition is mirroring again.
func (w *recoveryWatcher) run(ctx context.Context, start time.Time) error {
	w.start = start
	errs := make([]error, 2)
	var both sync.WaitGroup
	both.Go(func() { errs[0] = w.awaitLeaders(ctx) })
	both.Go(func() { errs[1] = w.awaitEndOffsets(ctx) })
	both.Wait()
	return errors.Join(errs...)
}

func (w *recoveryWatcher) updateResult(f func(l *NodeLoss, since time.Duration)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w.loss, time.Since(w.start))
}

// awaitLeaders waits until every survivor reports a live leader for every partition.
func (w *recoveryWatcher) awaitLeaders(ctx context.Context) error {
	for _, cl := range w.clients {
		for {
			left, err := w.countLeaderless(ctx, cl)
			if err != nil {
				return err
			}
			if left == 0 {
				break
			}
			if err := pause(ctx, watchInterval); err != nil {
				return err
			}
		}
	}
	w.updateResult(func(l *NodeLoss, since time.Duration) { l.Assigned = since })
	return nil
}

func (w *recoveryWatcher) countLeaderless(ctx context.Context, cl *kgo.Client) (int, error) {
	req := kmsg.NewPtrMetadataRequest()
	for _, topic := range w.topics {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = &topic
		req.Topics = append(req.Topics, t)
	}
	resp, err := cl.SeedBrokers()[0].RetriableRequest(ctx, req)
	if err != nil {
		return 0, fmt.Errorf("request metadata: %w", err)
	}
	left := 0
	for _, t := range resp.(*kmsg.MetadataResponse).Topics {
		for _, p := range t.Partitions {
			if p.Leader == w.dead || p.Leader < 0 {
				left++
			}
		}
	}
	return left, nil
}

// awaitEndOffsets waits until every partition has reached its expected log end offset.
func (w *recoveryWatcher) awaitEndOffsets(ctx context.Context) error {
	type partition struct {
		topic string
		n     int32
	}
	unserved := map[partition]bool{}
	behind := map[partition]bool{}
	for topic, ps := range w.want {
		for n := range ps {
			unserved[partition{topic, n}] = true
			behind[partition{topic, n}] = true
		}
	}
	for len(behind) > 0 {
		for _, cl := range w.clients {
			requested := map[string][]int32{}
			for p := range behind {
				requested[p.topic] = append(requested[p.topic], p.n)
			}
			err := listEndOffsets(ctx, cl, requested, func(topic string, n int32, end int64) {
				p := partition{topic, n}
				delete(unserved, p)
				if end >= w.want[topic][n] {
					delete(behind, p)
				}
			})
			if err != nil {
				return err
			}
		}
		w.updateResult(func(l *NodeLoss, since time.Duration) {
			if len(unserved) == 0 && l.Serving == 0 {
				l.Serving = since
			}
			if len(behind) <= l.Led/2 && l.Half == 0 {
				l.Half = since
			}
			l.Fetching = since
		})
		if err := pause(ctx, watchInterval); err != nil {
			return err
		}
	}
	return nil
}

// listEndOffsets calls visit for each of the requested partitions that cl's seed broker leads.
func listEndOffsets(
	ctx context.Context, cl *kgo.Client, requested map[string][]int32, visit func(topic string, n int32, end int64),
) error {
	if len(requested) == 0 {
		return nil
	}
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	for topic, ps := range requested {
		t := kmsg.NewListOffsetsRequestTopic()
		t.Topic = topic
		for _, n := range ps {
			p := kmsg.NewListOffsetsRequestTopicPartition()
			p.Partition = n
			p.Timestamp = -1
			p.CurrentLeaderEpoch = -1
			t.Partitions = append(t.Partitions, p)
		}
		req.Topics = append(req.Topics, t)
	}
	resp, err := cl.SeedBrokers()[0].RetriableRequest(ctx, req)
	if err != nil {
		return fmt.Errorf("list end offsets: %w", err)
	}
	for _, t := range resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 {
				visit(t.Topic, p.Partition, p.Offset)
			}
		}
	}
	return nil
}

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// firstLogged returns the time of the first log line after the given time that contains all the
// words, or the zero time.
func firstLogged(log string, after time.Time, words ...string) time.Time {
	const layout = "2006-01-02T15:04:05.000Z0700"
	for line := range strings.Lines(log) {
		stamp, rest, _ := strings.Cut(line, "\t")
		at, err := time.Parse(layout, stamp)
		if err != nil || at.Before(after) {
			continue
		}
		has := true
		for _, word := range words {
			has = has && strings.Contains(rest, word)
		}
		if has {
			return at
		}
	}
	return time.Time{}
}

// sourceEndOffsets returns the source's log end offsets by topic and partition.
func sourceEndOffsets(
	ctx context.Context, source *e2e.Node, topics []kadm.TopicDetail,
) (map[string]map[int32]int64, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(source.Bootstrap()))
	if err != nil {
		return nil, fmt.Errorf("create client: %w", err)
	}
	defer cl.Close()
	want := map[string]map[int32]int64{}
	requested := map[string][]int32{}
	for _, t := range topics {
		want[t.Topic], requested[t.Topic] = map[int32]int64{}, t.Partitions.Numbers()
	}
	err = listEndOffsets(ctx, cl, requested, func(topic string, n int32, end int64) { want[topic][n] = end })
	return want, err
}
