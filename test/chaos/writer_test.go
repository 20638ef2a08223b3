//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

type recordPosition struct {
	partition int32
	offset    int64
}

// topic tracks a topic's background producer and its acknowledged records.
type topic struct {
	name       string
	generation int // number of producer restarts; it keeps record values unique across restarts

	mu    sync.Mutex
	acked map[string]recordPosition
	sent  int
	errs  []error

	stop context.CancelFunc
	done chan struct{}
}

func newTopic(name string) *topic { return &topic{name: name, acked: map[string]recordPosition{}} }

// startProducer starts an idempotent producer in the background.
func (tp *topic) startProducer(bootstrap string, pause time.Duration) error {
	cl, err := testkit.NewClient(bootstrap, retryingProducer()...)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	tp.stop = stop
	tp.done = make(chan struct{})
	tp.generation++
	generation := tp.generation
	go func() {
		defer close(tp.done)
		defer cl.Close()
		tp.run(ctx, cl, generation, pause)
	}()
	return nil
}

func (tp *topic) run(ctx context.Context, cl *kgo.Client, generation int, pause time.Duration) {
	rng := rand.New(rand.NewPCG(uint64(generation), 5))
	tick := time.NewTicker(pause)
	defer tick.Stop()
	for i := 0; ; i++ {
		for j := range 3 {
			value := fmt.Appendf(nil, "%s/%d/%d/%d ", tp.name, generation, i, j)
			for range rng.IntN(300) {
				value = append(value, byte('a'+rng.IntN(26)))
			}
			tp.mu.Lock()
			tp.sent++
			tp.mu.Unlock()
			cl.Produce(context.WithoutCancel(ctx), &kgo.Record{
				Topic: tp.name, Key: fmt.Appendf(nil, "%d", rng.IntN(1000)), Value: value,
			}, tp.recordResult)
		}
		select {
		case <-ctx.Done():
			flush, cancel := context.WithTimeout(context.WithoutCancel(ctx), 40*time.Second)
			defer cancel()
			if err := cl.Flush(flush); err != nil {
				tp.mu.Lock()
				tp.errs = append(tp.errs, fmt.Errorf("flush: %w", err))
				tp.mu.Unlock()
			}
			return
		case <-tick.C:
		}
	}
}

func (tp *topic) recordResult(r *kgo.Record, err error) {
	tp.mu.Lock()
	defer tp.mu.Unlock()
	if err != nil {
		tp.errs = append(tp.errs, err)
		return
	}
	tp.acked[string(r.Value)] = recordPosition{r.Partition, r.Offset}
}

// stopProducer flushes and stops the producer and returns its errors.
func (tp *topic) stopProducer() error {
	if tp.stop == nil {
		return nil
	}
	tp.stop()
	<-tp.done
	tp.stop = nil
	tp.mu.Lock()
	defer tp.mu.Unlock()
	err := errors.Join(tp.errs...)
	tp.errs = nil
	return err
}

// cancelProducer stops the producer without waiting for it.
func (tp *topic) cancelProducer() {
	if tp.stop != nil {
		tp.stop()
	}
}

// forgetRecords stops tracking the acknowledged records for which keep returns false, and returns
// how many there were. Use it for records that a failback is expected to truncate.
func (tp *topic) forgetRecords(keep func(recordPosition) bool) int {
	tp.mu.Lock()
	defer tp.mu.Unlock()
	n := 0
	for v, p := range tp.acked {
		if !keep(p) {
			delete(tp.acked, v)
			n++
		}
	}
	return n
}
