//go:build integration

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

// TestTargetSeeds disturbs three nodes, their source and their target while applications run. An odd seed does so while
// the target is fed, and then applies some of the [targetChanges]. Once the status is protected a minute after the last
// of them, it kills the source, and fails over or promotes. An even one is a [reversalSeed]. KAGAMI_TARGET_SEEDS is the
// number of seeds, and KAGAMI_TARGET_SEED the first.
func TestTargetSeeds(t *testing.T) {
	seeds := EnvInt(t, "KAGAMI_TARGET_SEEDS", 0)
	first := EnvInt(t, "KAGAMI_TARGET_SEED", 1)
	if seeds == 0 {
		t.Skip("set KAGAMI_TARGET_SEEDS, or run make target-faults")
	}
	// runSeeds stops at the first failure, which may have left the clusters in any state.
	runSeeds := func(t *testing.T, numbers []int, run func(t *testing.T, seed int)) {
		t.Helper()
		for _, seed := range numbers {
			if !t.Run(fmt.Sprint(seed), func(t *testing.T) { run(t, seed) }) {
				return
			}
		}
	}
	var byParity [2][]int
	for seed := first; seed < first+seeds; seed++ {
		byParity[seed%2] = append(byParity[seed%2], seed)
	}
	if odd := byParity[1]; len(odd) > 0 {
		t.Run("standing", func(t *testing.T) {
			c := startAdministeredTarget(t)
			runSeeds(t, odd, func(t *testing.T, seed int) {
				t.Helper()
				runStandingSeed(newAdministration(t, c, seed))
			})
		})
	}
	if even := byParity[0]; len(even) > 0 {
		t.Run("reversal", func(t *testing.T) {
			large := startProxiedTarget(t, 3, kafka.OtherClusterID, nil)
			small := startProxiedTarget(t, 1, "", nil)
			runSeeds(t, even, func(t *testing.T, seed int) {
				t.Helper()
				newReversalSeed(t, large, small, seed).run()
			})
		})
	}
}

// proxiedTarget is a Kafka cluster that advertises a proxy for each listener.
type proxiedTarget struct {
	*kafka.Cluster
	links map[int][]*proxy.Faulty // by broker
}

// startProxiedTarget lets edit, unless it is nil, change the configs of each broker and add one listener.
func startProxiedTarget(
	t *testing.T,
	brokers int,
	clusterID string,
	edit func(int, map[string]string),
	login ...kgo.Opt,
) proxiedTarget {
	t.Helper()
	c := proxiedTarget{links: map[int][]*proxy.Faulty{}}
	var voters []string
	for id := 1; id <= brokers; id++ {
		for range 3 {
			link, err := proxy.NewFaulty(proxy.AnyPort, "")
			require.NoError(t, err)
			t.Cleanup(link.Close)
			c.links[id] = append(c.links[id], link)
		}
		voters = append(voters, fmt.Sprint(id, "@", c.links[id][1].Addr()))
	}
	c.Cluster = kafka.Start(t, kafka.Options{
		Brokers: brokers, ClusterID: clusterID, ClientOptions: login,
		Properties: settings(fmt.Sprint("min.insync.replicas=", min(brokers, 2)), "broker.session.timeout.ms=9000",
			"controller.quorum.voters="+strings.Join(voters, ",")),
		EditProperties: func(id int, all map[string]string) {
			if edit != nil {
				edit(id, all)
			}
			var advertised []string
			for i, listener := range strings.Split(all["listeners"], ",") {
				name, address, _ := strings.Cut(listener, "://")
				c.links[id][i].SetTarget(address)
				advertised = append(advertised, name+"://"+c.links[id][i].Addr())
			}
			all["advertised.listeners"] = strings.Join(advertised, ",")
		},
	})
	return c
}

// setLinks affects the connections to a broker. Those that it makes itself continue.
func (c proxiedTarget) setLinks(id int, fault proxy.Fault) error {
	for _, link := range c.links[id] {
		link.Set(fault)
	}
	return nil
}

type targetSeed struct {
	*fedTarget
	c          proxiedTarget
	sourceNode *Node // Kagami, because its data can be restored from a copy; nil in a reversalSeed
	sourceAddr string
	acked      *acknowledgments // of the source
	// topics has a plain topic, a transactional one, and the output of a pipeline that reads the latter.
	topics   []string
	pipeline pipelineStage
	random   *rand.Rand
}

// prepareSeed returns a seed without clusters, and the prefix of its topics.
func prepareSeed(seed int) (_ *targetSeed, prefix string) {
	prefix = fmt.Sprintf("seed%d-", seed)
	s := &targetSeed{
		topics: []string{prefix + "plain", prefix + "txn", prefix + "out"}, acked: &acknowledgments{},
		random: rand.New(rand.NewPCG(uint64(seed), 0)),
	}
	s.pipeline = pipelineStage{from: s.topics[1], to: s.topics[2]}
	return s, prefix
}

func (s *targetSeed) deleteTopics(sides ...*Side) {
	for _, id := range s.nodes.Running() { // a running feed would create the topics again
		_ = s.nodes.Node(id).Kill9()
	}
	for _, side := range sides {
		_, _ = side.Admin.DeleteTopics(s.ctx, s.topics...)
	}
}

// supervise runs applications until stop is called, and restarts each after an error.
func (s *targetSeed) supervise(bootstrap string, applications ...func(context.Context, string) error) (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	for _, run := range applications {
		running.Go(func() { _ = testkit.Poll(ctx, func() error { return run(ctx, bootstrap) }) }) // it ends with ctx
	}
	stop = func() { cancel(); running.Wait() }
	s.t.Cleanup(stop)
	return stop
}

// produceUntilError writes to all partitions of a topic. If it is transactional, it aborts every fourth transaction.
func (s *targetSeed) produceUntilError(ctx context.Context, bootstrap, topic string, transactional bool) error {
	opts := []kgo.Opt{
		kgo.WithContext(ctx), kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()),
		kgo.WithHooks(s.acked),
	}
	if transactional {
		opts = append(opts, kgo.TransactionalID(topic))
	}
	cl, err := testkit.NewClient(bootstrap, opts...)
	if err != nil {
		return err
	}
	closeClient := sync.OnceFunc(cl.Close) // only that fails the records in flight to a dead broker
	defer closeClient()
	defer context.AfterFunc(ctx, closeClient)()
	for i, pace := 0, time.Tick(100*time.Millisecond); err == nil; i++ {
		if transactional {
			err = cl.BeginTransaction()
		}
		value := fmt.Sprint(time.Now().UnixNano())
		err = errors.Join(err,
			cl.ProduceSync(ctx, kgo.StringRecord(value), kgo.StringRecord(value), kgo.StringRecord(value)).FirstErr())
		<-pace
		if transactional && err == nil {
			err = cl.EndTransaction(ctx, i%4 != 0)
		}
	}
	return err
}

func (s *targetSeed) producers() []func(context.Context, string) error {
	return []func(context.Context, string) error{
		func(ctx context.Context, bootstrap string) error {
			return s.produceUntilError(ctx, bootstrap, s.topics[0], false)
		},
		func(ctx context.Context, bootstrap string) error {
			return s.produceUntilError(ctx, bootstrap, s.topics[1], true)
		},
	}
}

// startApplications returns once the pipeline has committed new results in every partition.
func (s *targetSeed) startApplications() (stop func()) {
	results := func() (counts [3]int) {
		for _, r := range (&fixture{t: s.t, ctx: s.ctx, b: s.a}).readAll(s.pipeline.to, kgo.ReadCommitted()) {
			counts[r.Partition]++
		}
		return counts
	}
	before := results()
	stop = s.supervise(s.sourceAddr, append(s.producers(), s.pipeline.run)...)
	testkit.Eventually(s.t, func() bool {
		now := results()
		return now[0] > before[0] && now[1] > before[1] && now[2] > before[2]
	}, "the pipeline runs")
	return stop
}

// abortOpenTransactions ends what the stopped applications have left open on the source.
// A new epoch is not always enough, because a crash of the source can leave one of their transactions hanging.
func (s *targetSeed) abortOpenTransactions() {
	for _, id := range s.topics[1:] {
		testkit.Await(s.t, "a new epoch of "+id, func() error {
			cl := testkit.Client(s.t, s.sourceAddr, kgo.TransactionalID(id))
			defer cl.Close()
			producer, _, err := cl.ProducerID(s.ctx)
			if err != nil {
				return err
			}
			// A transaction that Kagami has left open has another producer, and still fails the test.
			_, err = abortTransactions(s.ctx, s.t, s.sourceAddr, id, func(o listedTransaction) bool {
				return o.ProducerID == producer
			})
			return err
		})
	}
}

// listedTransaction is a row of kagami transaction list.
type listedTransaction struct {
	Partition, StartOffset, ProducerID int64
	State                              string
}

// abortTransactions follows the troubleshooting guide for transactions that a coordinator has lost track of in a crash.
// It aborts the selected ones of the topic's open transactions, and returns how many others there are.
func abortTransactions(
	ctx context.Context, t *testing.T, bootstrap, topic string, selected func(listedTransaction) bool,
) (others int, _ error) {
	t.Helper()
	transaction := func(args ...string) (string, error) {
		res, err := Run(ctx, "kagami", append([]string{"transaction", "--bootstrap-server", bootstrap}, args...)...)
		if err == nil && res.Code != 0 {
			err = errors.New(res.Stderr)
		}
		return res.Stdout, err
	}
	listed, err := transaction("list", topic, "--json")
	if err != nil {
		return 0, err
	}
	var open []listedTransaction
	err = json.Unmarshal([]byte(listed), &open)
	for _, o := range open {
		if !selected(o) {
			others++
			continue
		}
		t.Logf("abort a hanging transaction in %s: %+v", topic, o)
		_, failed := transaction("abort", topic, "--yes", "--partition", fmt.Sprint(o.Partition),
			"--start-offset", fmt.Sprint(o.StartOffset))
		err = errors.Join(err, failed)
	}
	return others, err
}

// disturbSource, disturbKagami, disturbNode and disturbKafka each begin a fault, and return the function that ends it.
func (s *targetSeed) disturbSource() (heal func() error) {
	switch s.random.IntN(6) {
	case 0:
		s.t.Log("kill the source")
		require.NoError(s.t, s.sourceNode.Kill9())
		return func() error { return s.sourceNode.Start(s.ctx) }
	case 1:
		s.t.Log("freeze the source")
		require.NoError(s.t, s.sourceNode.Process().Signal(syscall.SIGSTOP))
		return func() error { return s.sourceNode.Process().Signal(syscall.SIGCONT) }
	}
	return func() error { return nil }
}

func (s *targetSeed) disturbKagami() (heal func() error) {
	id := 1 + s.random.IntN(3)
	if s.random.IntN(3) > 0 {
		id = s.nodeWithRole("controller", "m", s.topics[0])
	}
	if s.random.IntN(4) > 0 {
		return s.disturbNode(id)
	}
	s.t.Log("unregister the guest")
	report, err := s.adm.Target(s.ctx, messages.TargetRequest{Action: messages.TargetStatus, Mirror: "m"})
	require.NoError(s.t, err)
	_, err = (&kmsg.UnregisterBrokerRequest{BrokerID: report.Guest.BrokerID}).RequestWith(s.ctx, s.onTarget.a.cl)
	require.NoError(s.t, err)
	return func() error { return nil }
}

func (s *targetSeed) disturbNode(id int) (heal func() error) {
	switch s.random.IntN(3) {
	case 0:
		s.t.Logf("freeze node %d", id)
		require.NoError(s.t, s.nodes.Pause(id))
		return func() error { return s.nodes.Continue(id) }
	case 1:
		s.t.Logf("isolate node %d", id)
		require.NoError(s.t, s.nodes.Isolate(id))
		return func() error { return s.nodes.Reconnect(id) }
	}
	return s.killNodes(id)
}

func (s *targetSeed) killNodes(ids ...int) (heal func() error) {
	s.t.Logf("kill the nodes %v", ids)
	for _, id := range ids {
		require.NoError(s.t, s.nodes.Node(id).Kill9())
	}
	return func() error { return s.nodes.Start(s.ctx, ids...) }
}

// disturbKafka affects one or all brokers of c, each of which is a controller too.
func (s *targetSeed) disturbKafka(c proxiedTarget) (heal func() error) {
	ids := []int{1 + s.random.IntN(len(c.IDs()))}
	if s.random.IntN(4) == 0 {
		ids = c.IDs()
	}
	each := func(do func(id int) error) error {
		errs := make([]error, len(ids))
		var all sync.WaitGroup
		for i, id := range ids {
			all.Go(func() { errs[i] = do(id) })
		}
		all.Wait()
		return errors.Join(errs...)
	}
	switch s.random.IntN(3) {
	case 0:
		s.t.Logf("isolate the brokers %v", ids)
		require.NoError(s.t, each(func(id int) error { return c.setLinks(id, proxy.BlackHole) }))
		return func() error { return each(func(id int) error { return c.setLinks(id, proxy.Open) }) }
	case 1:
		s.t.Logf("freeze the brokers %v", ids)
		require.NoError(s.t, each(func(id int) error { return c.Process(id).Signal(syscall.SIGSTOP) }))
		return func() error { return each(func(id int) error { return c.Process(id).Signal(syscall.SIGCONT) }) }
	}
	s.t.Logf("kill the brokers %v", ids)
	require.NoError(s.t, each(c.Kill))
	return func() error { return each(func(id int) error { return c.Restart(s.ctx, id) }) }
}

// loseRecords restores the source from a copy, after the target has got later records. A broker of the target misses
// that.
func (s *targetSeed) loseRecords() {
	a := s.sourceNode
	backup := filepath.Join(s.t.TempDir(), "data")
	topic := s.topics[0]
	missing := 1 + s.random.IntN(3)
	s.t.Logf("truncate the source while broker %d is down", missing)
	require.NoError(s.t, errors.Join(a.Stop(), os.CopyFS(backup, os.DirFS(a.DataDir())), a.Start(s.ctx)))
	require.NoError(s.t, Produce(s.ctx, a.Bootstrap(), topic, Records{Count: 300}))
	s.awaitFed(s.c.IDs(), topic)
	require.NoError(s.t, s.c.Kill(missing))
	require.NoError(s.t,
		errors.Join(a.Stop(), os.RemoveAll(a.DataDir()), os.CopyFS(a.DataDir(), os.DirFS(backup)), a.Start(s.ctx)))
	require.NoError(s.t, Produce(s.ctx, a.Bootstrap(), topic, Records{Count: 150 * (1 + s.random.IntN(3)), From: 1000}))
	s.awaitState("m", "FAILED", topic)
	// A node that has just returned takes its leaderships back, and a request that arrives during that move must be
	// repeated.
	testkit.Await(s.t, "a copy that follows the source", func() error {
		res, err := Run(s.ctx, "kagami", "mirror", "recover", "--force", "--topics", topic, "-b", s.bootstrap())
		ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
		defer cancel()
		if behind := AwaitEnds(ctx, s.a, s.b, topic); err == nil && behind != nil {
			err = fmt.Errorf("%w: %s", behind, res.Stderr)
		}
		return err
	})
	s.awaitEqual(topic)
	require.NoError(s.t, s.c.Restart(s.ctx, missing))
}

func runStandingSeed(s *administration) {
	stop := s.startApplications()
	for range 2 {
		healKagami := s.disturbKagami()
		s.runFor(time.Duration(s.random.IntN(3000)) * time.Millisecond)
		heals := []func() error{healKagami, s.disturbKafka(s.c), s.disturbSource()}
		s.random.Shuffle(len(heals), func(i, j int) { heals[i], heals[j] = heals[j], heals[i] })
		for _, heal := range heals {
			s.runFor(time.Duration(s.random.IntN(5000)) * time.Millisecond)
			require.NoError(s.t, heal())
		}
	}
	stop()
	s.abortOpenTransactions()
	if s.random.IntN(2) == 0 {
		s.loseRecords()
	}
	s.awaitProtected()
	s.awaitFed(s.c.IDs(), s.topics...)
	s.applyRandomChanges()

	before := s.snapshotLogs(s.b, s.topics...)
	stop = s.startApplications()
	s.runFor(time.Duration(1000+s.random.IntN(2000)) * time.Millisecond)
	require.NoError(s.t, s.sourceNode.Kill9())
	stop()
	exact := s.random.IntN(2) == 0
	if exact {
		s.t.Log("fail over")
		s.failOver()
		s.onTarget.requireReturned(s.snapshotLogs(s.b, s.topics...))
		s.requireUsable(before, func() {})
	} else {
		s.t.Log("promote")
		s.requireMoved(s.promoteFrozen())
		s.requirePromotionHolds(before)
	}
	s.requirePipelineContinues(exact)
	s.requireNoTrace(s.topics...)
}

// requirePipelineContinues requires a result on the target for all input there, and with exact only one.
func (s *targetSeed) requirePipelineContinues(exact bool) {
	onTarget := &fixture{t: s.t, ctx: s.ctx, b: s.onTarget.a}
	cl := onTarget.dial(s.c.Bootstrap())
	for partition := range int32(3) {
		require.NoError(s.t, cl.ProduceSync(s.ctx, &kgo.Record{
			Topic: s.pipeline.from, Partition: partition, Value: []byte("last"),
		}).FirstErr())
	}
	var lastFailure atomic.Pointer[error]
	defer s.supervise(s.c.Bootstrap(), func(ctx context.Context, bootstrap string) error {
		err := s.pipeline.run(ctx, bootstrap)
		lastFailure.Store(&err)
		return err
	})()
	var want, got []string
	defer func() {
		if s.t.Failed() {
			s.explainStall(lastFailure.Load())
		}
	}()
	testkit.Eventually(s.t, func() bool {
		got = slices.DeleteFunc(valuesOf(onTarget.readAll(s.pipeline.to, kgo.ReadCommitted())), func(v string) bool {
			return v == transactedValue
		})
		return len(slices.DeleteFunc(slices.Clone(got), func(v string) bool {
			return !strings.HasPrefix(v, "last")
		})) >= 3
	}, "the pipeline reaches the end of its input")
	for _, r := range onTarget.readAll(s.pipeline.from, kgo.ReadCommitted()) {
		want = append(want, string(s.pipeline.result(r).Value))
	}
	if exact {
		(&disaster{estate: &estate{fixture: onTarget}}).requireSameResults(s.pipeline.to, want, got)
	}
	require.Subset(s.t, got, want)
}

// explainStall logs what can keep the pipeline from continuing on the target. failure is that of its last run, or nil.
func (s *targetSeed) explainStall(failure *error) {
	if failure != nil {
		s.t.Logf("the pipeline's last run failed: %v", *failure)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.ctx), time.Minute)
	defer cancel()
	for _, args := range [][]string{
		{"group", "lag", s.pipeline.to}, {"topic", "describe", s.pipeline.from}, {"topic", "describe", s.pipeline.to},
		{"transaction", "list", s.pipeline.from}, {"transaction", "list", s.pipeline.to},
		{"transaction", "list", messages.ConsumerOffsetsTopic},
	} {
		res, err := Run(ctx, "kagami", append(args, "--bootstrap-server", s.c.Bootstrap())...)
		s.t.Logf("kagami %s: %v\n%s%s", strings.Join(args, " "), err, res.Stdout, res.Stderr)
	}
}

// promoteFrozen freezes all nodes, promotes the target and returns the output.
func (s *targetSeed) promoteFrozen() string {
	for _, id := range s.nodes.IDs() {
		require.NoError(s.t, s.nodes.Pause(id))
	}
	res, err := Run(s.ctx, "kagami", "target", "promote", "--yes", s.settings)
	require.NoError(s.t, err)
	require.Zero(s.t, res.Code, res.Stderr)
	return res.Stdout
}

// requirePromotionHolds lets the frozen nodes continue with their old view of the target once it has accepted records.
func (s *targetSeed) requirePromotionHolds(before map[messages.TopicPartition]logSnapshot) {
	s.requireUsable(before, func() {
		for _, id := range s.nodes.IDs() {
			require.NoError(s.t, s.nodes.Continue(id))
		}
		s.awaitStatus("unlocked on the target without this cluster")
	})
}

// requireUsable requires that the target has the earlier records and no open transaction, and that it keeps what it
// accepts.
func (s *targetSeed) requireUsable(before map[messages.TopicPartition]logSnapshot, meanwhile func()) {
	for _, topic := range s.topics {
		require.NoError(s.t, s.transact(topic))
	}
	var accepted map[messages.TopicPartition]logSnapshot
	testkit.Await(s.t, "the end of all transactions", func() error {
		accepted = s.onTarget.snapshotLogs(s.onTarget.a, s.topics...)
		for tp, log := range accepted {
			if log.stable != log.End {
				return fmt.Errorf("%s is stable up to %d of %d", tp, log.stable, log.End)
			}
		}
		return nil
	})
	for tp, log := range before {
		require.GreaterOrEqual(s.t, len(accepted[tp].records[1]), len(log.records[1]), tp)
		require.Equal(s.t, log.records[1], accepted[tp].records[1][:len(log.records[1])], tp)
	}
	meanwhile()
	require.Equal(s.t, accepted, s.onTarget.snapshotLogs(s.onTarget.a, s.topics...))
}
