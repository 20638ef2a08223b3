//go:build integration

package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/kafka/proxy"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

const (
	promiseSeeds = 1 // number of seeds to run unless KAGAMI_PROMISE_SEEDS is set
	promiseTick  = 100 * time.Millisecond
	// promiseTicksMin gives a window that wrongly advances the time to overtake a record that is missing.
	promiseTicksMin = 12
)

// TestWindowIsAPromiseAboutTheSource changes an Apache Kafka cluster at random while it takes writes.
// Whenever the status states a window, every record acknowledged before that window must have been
// copied. During the last change the source is lost, and the failover must not understate the loss.
// With odd seeds, the destination has three nodes.
func TestWindowIsAPromiseAboutTheSource(t *testing.T) {
	t.Parallel()
	source := startPromiseSource(t)
	first := numberFromEnv(t, "KAGAMI_PROMISE_SEED", 1)
	for i := range numberFromEnv(t, "KAGAMI_PROMISE_SEEDS", promiseSeeds) {
		seed := first + i
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			r := &promiseRun{
				t: t, source: source, rand: rand.New(rand.NewPCG(seed, 0)), prefix: fmt.Sprintf("s%d-", seed),
			}
			defer t.Logf("repeat with: make promise SEED=%d", seed)
			r.start(seed%2 == 1)
			r.run()
		})
	}
}

// promiseRun is the state of TestWindowIsAPromiseAboutTheSource for one seed.
type promiseRun struct {
	t       *testing.T
	source  *promiseSource
	rand    *rand.Rand
	prefix  string // of this seed's topics
	topics  []string
	address string // of the destination
	dst     *kgo.Client
	acked   []ackedRecord
	ticks   int
}

func (r *promiseRun) start(threeNodes bool) {
	const refresh = "mirror.metadata.refresh.interval.ms=30000" // the default
	r.source.controller.Set(proxy.Open)
	r.source.setLinks(proxy.Open)
	r.addTopic(2, "1")
	r.addTopic(1, "2")
	if threeNodes {
		r.address = strings.Join(nodetest.StartCluster(r.t, refresh).Addrs(), ",")
	} else {
		r.address = nodetest.Start(r.t, r.t.TempDir(), refresh).Kafka()
	}
	mirrors, cl, _ := nodetest.Connect(r.t, r.address)
	r.dst = cl
	nodetest.CreateMirror(r.t, mirrors, "m", map[string]*string{
		"bootstrap.servers":     new(r.source.links[1].Addr() + "," + r.source.links[2].Addr()),
		"mirror.topics.include": new(r.prefix + ".*"),
	})
}

func (r *promiseRun) run() {
	changes := []func() (undo func()){
		r.createTopic, r.addPartitions, r.moveLeader, r.cutOffController, r.denyRead, r.breakLink,
	}
	r.rand.Shuffle(len(changes), func(i, j int) { changes[i], changes[j] = changes[j], changes[i] })
	undo := func() {}
	for _, change := range changes {
		undo()
		r.awaitProtected()
		undo = change()
		for range promiseTicksMin + r.rand.IntN(promiseTicksMin) {
			r.tick()
		}
	}
	// Sometimes the source also grows just before it is lost.
	[]func() func(){r.createTopic, r.addPartitions, func() func() { return nil }}[r.rand.IntN(3)]()
	r.tick()
	r.source.setLinks(proxy.Reset)
	r.failOver()
}

func (r *promiseRun) anyTopic() string { return r.topics[r.rand.IntN(len(r.topics))] }

// change repeats a change of the source until it succeeds. It first reconnects the controller.
func (r *promiseRun) change(what string, apply func(*kadm.Client) error) {
	r.t.Log(time.Now().Format(time.StampMilli), what)
	r.source.controller.Set(proxy.Open)
	testkit.Await(r.t, what, func() error {
		if err := r.source.checkISRs(r.t.Context(), r.prefix, 2); err != nil {
			return err
		}
		return apply(kadm.NewClient(r.source.direct[1]))
	})
}

func (r *promiseRun) addTopic(leader int32, minISR string) {
	topic := fmt.Sprint(r.prefix, len(r.topics))
	r.change("create "+topic, func(*kadm.Client) error { return r.source.create(r.t.Context(), topic, leader, minISR) })
	r.topics = append(r.topics, topic)
}

func (r *promiseRun) createTopic() (undo func()) {
	r.addTopic(1+r.rand.Int32N(2), "1")
	return func() {}
}

func (r *promiseRun) addPartitions() (undo func()) {
	topic := r.anyTopic()
	r.change("add partitions to "+topic, func(adm *kadm.Client) error {
		created, err := adm.CreatePartitions(r.t.Context(), 2, topic)
		return errors.Join(err, created.Error())
	})
	return func() {}
}

func (r *promiseRun) elect(topic string, leader int) {
	r.change(fmt.Sprintf("make broker %d lead partition 0 of %s", leader, topic), func(*kadm.Client) error {
		return r.source.ElectLeader(r.t.Context(), topic, 0, leader)
	})
}

func (r *promiseRun) moveLeader() (undo func()) {
	r.elect(r.anyTopic(), 1+r.rand.IntN(2))
	return func() {}
}

// cutOffController leaves broker 2 reachable, and unaware that it no longer leads. The ISRs shrink, which
// puts the second topic below its minimum.
func (r *promiseRun) cutOffController() (undo func()) {
	r.elect(r.topics[0], 2)
	r.awaitProtected()
	r.t.Log("cut broker 2 off from the controller")
	r.source.controller.Set(proxy.Reset)
	testkit.Await(r.t, "broker 2 is fenced", func() error {
		r.tick()
		return r.source.checkISRs(r.t.Context(), r.prefix, 1)
	})
	fenced := time.Now()
	testkit.Await(r.t, "the mirror follows the new leader and sees the small ISR", func() error {
		// Only the first topic's window must advance. Below the minimum, a new leader may be unable to tell its end
		// offset.
		m, _ := r.tick()
		follows := slices.ContainsFunc(m.Topics, func(t client.TopicStatus) bool {
			return t.Name == r.topics[0] && t.MissingAfter.After(fenced)
		})
		if !follows || m.Status != protection.AtRisk || !strings.Contains(m.Reason, "min.insync.replicas") {
			return fmt.Errorf("the status is %+v", m.Exposure)
		}
		return nil
	})
	return func() { r.change("reconnect broker 2", func(*kadm.Client) error { return nil }) }
}

func (r *promiseRun) denyRead() (undo func()) {
	topic := r.anyTopic()
	r.change("deny reading "+topic, func(*kadm.Client) error { return r.source.denyRead(r.t.Context(), topic, true) })
	return func() {
		r.change("allow reading "+topic, func(*kadm.Client) error {
			return r.source.denyRead(r.t.Context(), topic, false)
		})
	}
}

func (r *promiseRun) breakLink() (undo func()) {
	broker := 1 + r.rand.IntN(2)
	fault := []proxy.Fault{proxy.BlackHole, proxy.Reset, proxy.HalfResponse}[r.rand.IntN(3)]
	r.t.Logf("%s on the link to broker %d", fault, broker)
	r.source.links[broker].Set(fault)
	return func() { r.source.setLinks(proxy.Open) }
}

// awaitProtected waits for a protected status whose window begins after the call.
func (r *promiseRun) awaitProtected() {
	called := time.Now()
	testkit.Await(r.t, "the mirror is protected", func() error {
		if m, covered := r.tick(); m.Status != protection.Protected || covered.Before(called) {
			return fmt.Errorf("the status is %+v", m.Exposure)
		}
		return nil
	})
}

// tick writes to the source, reads the status and checks its promise. It returns the status and the start
// of its window, which is zero if unknown.
func (r *promiseRun) tick() (m client.MirrorStatus, covered time.Time) {
	time.Sleep(promiseTick) // paces the load
	r.ticks++
	r.acked = append(r.acked, r.source.produce(r.t.Context(), r.prefix, fmt.Sprint(r.ticks))...)
	asked := time.Now()
	_, out, _ := runKagami(r.t, "status", "--json", "-b", r.address)
	var mirrors []client.MirrorStatus
	if json.Unmarshal([]byte(out), &mirrors) != nil || mirrors[0].RPOMillis < 0 {
		return m, covered // no promise was made
	}
	m = mirrors[0]
	covered = windowStart(asked, m.RPOMillis)
	ends := r.copiedEnds()
	for _, a := range r.acked {
		if end, _ := ends.Lookup(a.tp.Topic, a.tp.Partition); a.at.Before(covered) && a.offset >= end.Offset {
			r.t.Fatalf("offset %d of %s was acknowledged %s before the status was read, but the copy ends at %d: %s",
				a.offset, a.tp, asked.Sub(a.at), end.Offset, out)
		}
	}
	return m, covered
}

// windowStart allows for the rounding to milliseconds.
func windowStart(asked time.Time, millis int64) time.Time {
	return asked.Add(-time.Duration(millis+2) * time.Millisecond)
}

// copiedEnds returns the destination's end offsets. A partition that is not ready yet ends at 0.
func (r *promiseRun) copiedEnds() (ends kadm.ListedOffsets) {
	testkit.Await(r.t, "the destination's end offsets", func() (err error) {
		if ends, err = kadm.NewClient(r.dst).ListEndOffsets(r.t.Context()); err == nil {
			err = ends.Error()
		}
		return err
	})
	return ends
}

// failOver checks the last status and the failover's report against the records that consumers find.
func (r *promiseRun) failOver() {
	_, covered := r.tick()
	code, out, errs := runKagami(r.t, "failover", "--yes", "--json", "-b", r.address)
	require.Equal(r.t, exitOK, code, out+errs)
	var report failover.Report
	require.NoError(r.t, json.Unmarshal([]byte(out), &report))
	found := r.consume()
	unexplained := map[string]int64{}
	for _, a := range r.acked {
		if found[a.tp][a.offset] == a.value {
			continue
		}
		require.False(r.t, a.at.Before(covered), "offset %d of %s is lost, but was acknowledged before the window",
			a.offset, a.tp)
		// A topic that the report lacks must be inside the window of one that it has.
		listed := slices.ContainsFunc(report.Topics, func(t failover.TopicReport) bool { return t.Name == a.tp.Topic })
		announcesLoss := func(t failover.TopicReport) bool {
			return (t.Name == a.tp.Topic || !listed) && (t.Missing < 0 || !a.at.Before(t.MissingAfter))
		}
		if !slices.ContainsFunc(report.Topics, announcesLoss) {
			unexplained[a.tp.Topic]++
		}
	}
	for _, t := range report.Topics {
		unexplained[t.Name] -= max(0, t.Missing)
	}
	for topic, n := range unexplained {
		require.LessOrEqual(r.t, n, int64(0), "the report understates the loss of %s: %s", topic, out)
	}
	r.t.Logf("%d records, %d statuses, report: %s", len(r.acked), r.ticks, out)
}

// consume returns the values of all records of the destination, by offset.
func (r *promiseRun) consume() map[messages.TopicPartition]map[int64]string {
	found := map[messages.TopicPartition]map[int64]string{}
	left := map[messages.TopicPartition]int64{}
	starts := map[string]map[int32]kgo.Offset{}
	r.copiedEnds().Each(func(o kadm.ListedOffset) {
		tp := (messages.TopicPartition{Topic: o.Topic, Partition: o.Partition})
		if o.Offset > 0 {
			if starts[o.Topic] == nil {
				starts[o.Topic] = map[int32]kgo.Offset{}
			}
			found[tp], left[tp], starts[o.Topic][o.Partition] = map[int64]string{}, o.Offset, kgo.NewOffset().AtStart()
		}
	})
	cl := testkit.Client(r.t, r.address, kgo.ConsumePartitions(starts), kgo.KeepControlRecords())
	ctx, cancel := context.WithTimeout(r.t.Context(), testkit.Timeout)
	defer cancel()
	for len(left) > 0 {
		fetches := cl.PollFetches(ctx)
		require.NoError(r.t, fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) {
			tp := messages.TopicPartition{Topic: record.Topic, Partition: record.Partition}
			found[tp][record.Offset] = string(record.Value)
			if record.Offset+1 >= left[tp] {
				delete(left, tp)
			}
		})
	}
	return found
}
