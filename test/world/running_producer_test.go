package world

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/memnet"
	"kagami/test/sample"
	"kagami/test/testkit"
)

// runningProducer is an idempotent producer that is never restarted. It reaches every broker through one address,
// which the test turns to another site.
type runningProducer struct {
	*world
	topic string
	cl    *kgo.Client
	route *route

	mu      sync.Mutex
	results []produced
}

// produced is the result of a record.
type produced struct {
	record
	err error
}

// addRunningProducer returns a producer for partition 0 of a topic, which has already written there.
func (s *site) addRunningProducer(topic string) *runningProducer {
	p := &runningProducer{world: s.world, topic: topic, route: newRoute("producer", s)}
	p.cl = testkit.Client(s.t, s.address, kgo.Dialer(p.route.dialer(func(s *site) string { return s.address })),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	p.write(2)
	return p
}

// write sends records in separate batches, without waiting for their responses.
func (p *runningProducer) write(count int) {
	for range count {
		p.cl.Produce(p.t.Context(), &kgo.Record{Topic: p.topic, Value: fmt.Append(nil, "running", p.serial.Add(1))},
			func(r *kgo.Record, err error) {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.results = append(p.results, produced{newRecord(r), err})
			})
		p.wait(200 * time.Millisecond)
	}
}

// writeUnanswered sends records whose responses are lost, and gives the mirror time to copy them.
func (p *runningProducer) writeUnanswered(count int) {
	p.route.deaf.Store(true)
	p.write(count)
	p.wait(2 * time.Second)
}

// turnTo points the address at s. It requires that the producer continues there, and that s has each record that it
// acknowledges at the acknowledged offset. The read also applies the rule against duplicates.
func (p *runningProducer) turnTo(s *site) {
	p.logf("the producer's address is turned to %s", s)
	p.mu.Lock()
	p.results = nil
	p.mu.Unlock()
	p.route.turnTo(s)
	p.write(2)
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
	defer cancel()
	require.NoError(p.t, p.cl.Flush(ctx))
	now := s.read(p.topic)
	p.mu.Lock()
	defer p.mu.Unlock()
	require.Greater(p.t, len(p.results), 2, "nothing was retried")
	for _, r := range p.results {
		require.NoError(p.t, r.err)
		require.Equal(p.t, r.String(), now.readable[r.value].String())
	}
}

func TestRunningProducerWritesEachRecordOnce(t *testing.T) {
	t.Parallel()
	for name, scenario := range sample.Rows(map[string]func(*world, *team, *runningProducer){
		"failover": func(w *world, _ *team, p *runningProducer) {
			p.writeUnanswered(4)
			w.loseAndFailOver(w.b)
			p.turnTo(w.b)
		},
		"lost tail": func(w *world, _ *team, p *runningProducer) {
			w.b.impairLink(untilRepaired, memnet.Link{Cut: true})
			p.write(3)
			p.writeUnanswered(2)
			w.loseAndFailOver(w.b)
			p.turnTo(w.b)
		},
		"restarts": func(w *world, _ *team, p *runningProducer) {
			p.writeUnanswered(4)
			w.loseAndFailOver(w.b)
			w.b.close()
			w.b.start()
			p.turnTo(w.b)
			p.writeUnanswered(4)
			w.b.close()
			w.b.start()
			p.turnTo(w.b)
		},
		"failback": func(w *world, red *team, p *runningProducer) {
			p.writeUnanswered(4)
			first := w.loseAndFailOver(w.b)
			p.turnTo(w.b)
			w.endFault(first.disaster)
			red.failBack()
			w.wait(busyTime)
			p.writeUnanswered(4)
			w.loseAndFailOver(w.a)
			p.turnTo(w.a)
		},
	}) {
		t.Run(name, func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", workload{plain: true, interval: time.Second})
				w.protectAndSettle()
				p := w.a.addRunningProducer(red.input())
				defer p.cl.Close()
				scenario(w, red, p)
			})
		})
	}
}

func TestRunningProducerRetriesRecordsThatARollbackHasMoved(t *testing.T) {
	t.Parallel()
	for name, lostTail := range sample.Rows(map[string]bool{"all copied": false, "lost tail": true}) {
		t.Run(name, func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addIdleTeamWithPausedAudit()
				p := w.a.addRunningProducer(red.input())
				defer p.cl.Close()
				torn := testkit.Client(w.t, w.a.address, kgo.TransactionalID("torn"),
					kgo.RecordPartitioner(kgo.ManualPartitioner()))
				require.NoError(w.t, torn.BeginTransaction())
				require.NoError(w.t, torn.ProduceSync(w.t.Context(),
					&kgo.Record{Topic: red.audit(), Value: []byte("torn")}, &kgo.Record{
						Topic: red.input(), Value: []byte("torn"),
					}).FirstErr())
				require.NoError(w.t, torn.EndTransaction(w.t.Context(), kgo.TryCommit))
				torn.Close()
				p.write(2)
				if lostTail {
					w.b.impairLink(untilRepaired, memnet.Link{Cut: true})
					p.write(2)
				}
				p.writeUnanswered(4)
				require.EqualValues(w.t, 1, w.failOverLater(w.b, busyTime).rolledBack())
				p.turnTo(w.b)
			})
		})
	}
}
