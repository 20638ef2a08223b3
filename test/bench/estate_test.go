//go:build bench

package bench

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/testkit"
)

const (
	estatePartitions = 4 // of each topic
	estateRecords    = 3 // in each partition
	estateGroups     = 50
	// estateQuiet is the default quiet period of a switchover.
	estateQuiet = 5 * time.Second
	// estateIdleTime covers the intervals of all repeated work on the target.
	estateIdleTime = 30 * time.Second
)

// The steps of an estate's trip, in order.
const (
	stepAdd        = "from target add until protected"
	stepFailover   = "failover"
	stepReverse    = "from reverse until protected"
	stepSwitchover = "switchover without its quiet period"
)

// measureEstates moves many small topics from one Kafka broker to another and back. It compares the moves with what
// Kafka itself needs, and each size with the one before it.
func (b *targets) measureEstates(t *testing.T) {
	earlier := map[int]*estate{} // by the number of nodes
	for _, topics := range envInts(t, "KAGAMI_BENCH_ESTATE", "250,1000") {
		var floor time.Duration
		t.Run(fmt.Sprint("floor-", topics), func(t *testing.T) { floor = b.measureFloor(t, estateTopics(topics)) })
		for _, nodes := range envInts(t, "KAGAMI_BENCH_ESTATE_NODES", "1,3") {
			t.Run(fmt.Sprintf("trip-%d-%d", topics, nodes), func(t *testing.T) {
				e := b.startEstate(t, estateTopics(topics), nodes, "")
				e.trip()
				e.compare(floor, earlier[nodes])
				earlier[nodes] = e
			})
		}
	}
}

// compareReversals times a reversal of the largest estate, with this version and with the baseline if there is one.
func (b *targets) compareReversals(t *testing.T) {
	topics := estateTopics(slices.Max(envInts(t, "KAGAMI_BENCH_ESTATE", "1000")))
	measure := func(nodes int, program string) (e *estate, losses int) {
		t.Run(fmt.Sprint("nodes-", nodes), func(t *testing.T) {
			e = b.startEstate(t, topics, nodes, program)
			e.kagami("target", "add", "--yes", "--target", e.c.bootstrap)
			e.kagami("status", "--wait", "20m")
			e.kagami("failover", "--yes")
			e.writeEstate(t, e.c, topics)
			losses = -e.countLostLeaderships()
			e.step(stepReverse, e.a, "reverse", "--yes", "--target", e.a.bootstrap)
			losses += e.countLostLeaderships()
		})
		require.False(t, t.Failed())
		return e, losses
	}
	for _, nodes := range envInts(t, "KAGAMI_BENCH_ESTATE_NODES", "1,3") {
		e, losses := measure(nodes, "")
		b.add(e.name+"times that a node gave up its leaderships", float64(losses), atMost(0), "")
		if baseline := os.Getenv("KAGAMI_BENCH_BASELINE"); baseline != "" {
			old, oldLosses := measure(nodes, baseline)
			b.add(e.name+stepReverse+", relative to the baseline",
				e.took[stepReverse].Seconds()/old.took[stepReverse].Seconds(), noTarget,
				fmt.Sprintf("its nodes gave up their leaderships at least %d times", oldLosses))
		}
	}
}

// countLostLeaderships counts log lines, of which a node writes at most one per minute.
func (e *estate) countLostLeaderships() (count int) {
	for _, node := range e.nodes.nodes {
		count += strings.Count(node.Process().Log(), "this node stops leading")
	}
	return count
}

func estateTopics(count int) (topics []string) {
	for n := range count {
		topics = append(topics, fmt.Sprintf("estate-%04d", n))
	}
	return topics
}

// measureFloor returns how long two Kafka brokers need to exchange the leaders of all partitions and to alter all
// topics, which is the least that a handover asks of a target.
func (b *targets) measureFloor(t *testing.T, topics []string) time.Duration {
	t.Helper()
	s := startKafka(t, 2)
	b.fillEstate(t, s, topics)
	admin := s.side.Admin
	before, err := admin.ListTopics(b.ctx, topics...)
	require.NoError(t, err)
	var moves kadm.AlterPartitionAssignmentsReq
	before.EachPartition(func(p kadm.PartitionDetail) {
		follower := p.Replicas[1-slices.Index(p.Replicas, p.Leader)]
		moves.Assign(p.Topic, p.Partition, []int32{follower, p.Leader})
	})

	began := time.Now()
	_, err = admin.AlterPartitionAssignments(b.ctx, moves)
	require.NoError(t, err)
	require.NoError(t, testkit.Poll(b.ctx, func() error { return b.electPreferred(s, before) }))
	change := kadm.AlterConfig{Name: "max.message.bytes", Value: new("2000000")}
	altered, err := admin.AlterTopicConfigs(b.ctx, []kadm.AlterConfig{change}, topics...)
	require.NoError(t, err)
	for _, res := range altered {
		require.NoError(t, res.Err)
	}
	b.awaitLeaders(t, s, topics)
	floor := time.Since(began)
	b.add(fmt.Sprintf("Kafka moves the leaders of %d topics and alters them, s", len(topics)), floor.Seconds(),
		noTarget, "the floor")
	return floor
}

// electPreferred asks for elections, and fails until every partition has another leader than before.
func (b *targets) electPreferred(s *system, before kadm.TopicDetails) error {
	if _, err := s.side.Admin.ElectLeaders(b.ctx, kadm.ElectPreferredReplica, nil); err != nil {
		return err
	}
	now, err := s.side.Admin.ListTopics(b.ctx, before.Names()...)
	now.EachPartition(func(p kadm.PartitionDetail) {
		if p.Leader == before[p.Topic].Partitions[p.Partition].Leader {
			err = fmt.Errorf("%s-%d still has the leader %d", p.Topic, p.Partition, p.Leader)
		}
	})
	return err
}

func (b *targets) awaitLeaders(t *testing.T, s *system, topics []string) {
	t.Helper()
	require.NoError(t, testkit.Poll(b.ctx, func() error {
		ends, err := s.side.Admin.ListEndOffsets(b.ctx, topics...)
		if err != nil {
			return err
		}
		return ends.Error()
	}))
}

// fillEstate creates the topics with their records, and gives each to one of the groups.
func (b *targets) fillEstate(t *testing.T, s *system, topics []string) {
	t.Helper()
	for part := range slices.Chunk(topics, 100) {
		created, err := s.side.Admin.CreateTopics(b.ctx, estatePartitions, int16(s.replicas), nil, part...)
		require.NoError(t, err)
		require.NoError(t, created.Error())
		b.awaitLeaders(t, s, part)
	}
	b.writeEstate(t, s, topics)
	groups := make([]kadm.Offsets, min(estateGroups, len(topics)))
	for i, topic := range topics {
		for partition := range int32(estatePartitions) {
			groups[i%len(groups)].AddOffset(topic, partition, 1, -1)
		}
	}
	for i, offsets := range groups {
		require.NoError(t, s.side.Admin.CommitAllOffsets(b.ctx, fmt.Sprint("group-", i), offsets))
	}
}

func (b *targets) writeEstate(t *testing.T, s *system, topics []string) {
	t.Helper()
	var records []*kgo.Record
	for _, topic := range topics {
		for n := range int32(estatePartitions * estateRecords) {
			records = append(records, &kgo.Record{
				Topic: topic, Partition: n % estatePartitions, Value: []byte("value"),
			})
		}
	}
	producer := testkit.Client(t, s.bootstrap, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, producer.ProduceSync(b.ctx, records...).FirstErr())
}

// estate is one trip of the topics from the broker a to the broker c and back.
type estate struct {
	*targets
	t           *testing.T
	name        string
	program     string // empty for this version
	topics      []string
	a, c, nodes *system
	took        map[string]time.Duration // by step
}

// startEstate runs this version, unless program names another.
func (b *targets) startEstate(t *testing.T, topics []string, nodes int, program string) *estate {
	t.Helper()
	e := &estate{
		targets: b, t: t, topics: topics, took: map[string]time.Duration{},
		name:  fmt.Sprintf("%d topics, Kagami with %d nodes: ", len(topics), nodes),
		a:     startKafka(t, 1),
		c:     startBrokersWith(t, kafka.Options{Brokers: 1, ClusterID: kafka.OtherClusterID}),
		nodes: startProgram(t, program, nodes, nil),
	}
	e.program = program
	if program != "" {
		e.name = "Baseline with " + e.name
	}
	b.fillEstate(t, e.a, topics)
	source := map[string]*string{"bootstrap.servers": &e.a.bootstrap}
	require.NoError(t, e.nodes.admin(t).CreateClusterMirror(b.ctx, "m", source))
	e.kagami("mirror", "start", "--topics", "estate-.*")
	e.kagami("status", "--wait", "20m")
	return e
}

func (e *estate) kagami(args ...string) {
	e.t.Helper()
	began := time.Now()
	current, err := e2e.Program("kagami")
	require.NoError(e.t, err)
	out, err := exec.CommandContext(e.ctx, cmp.Or(e.program, current),
		append(args, "--bootstrap-server", e.nodes.bootstrap, "--mirror", "m")...).CombinedOutput()
	require.NoError(e.t, err, "%v: %s", args, out)
	e.t.Logf("kagami %v took %.1f s", args, time.Since(began).Seconds())
}

func (e *estate) trip() {
	alone := e.idleCores("idle")
	e.step(stepAdd, e.c, "target", "add", "--yes", "--target", e.c.bootstrap)
	fed := e.idleCores("idle-fed")
	e.add(e.name+"idle CPU relative to no target", fed/alone, atMost(2),
		fmt.Sprintf("%.0f%% of a core against %.0f%%", 100*fed, 100*alone))
	e.step(stepFailover, e.c, "failover", "--yes")
	e.writeEstate(e.t, e.c, e.topics)
	e.step(stepReverse, e.a, "reverse", "--yes", "--target", e.a.bootstrap)
	e.step(stepSwitchover, e.a, "switchover", "--yes")
	e.writeEstate(e.t, e.a, e.topics)
}

func (e *estate) profile(name string) (stop func()) {
	return profileNodes(e.t, fmt.Sprintf("estate-%d-%d-%s", len(e.topics), len(e.nodes.nodes), name), e.nodes.nodes)
}

func (e *estate) idleCores(profile string) float64 {
	defer e.profile(profile)()
	run := e.nodes.measure(e.t, func() int64 {
		require.NoError(e.t, pause(e.ctx, estateIdleTime))
		return 0
	})
	return run.CPU.Seconds() / run.Time.Seconds()
}

// step measures a command. standby is the broker that is fed at that time.
func (e *estate) step(name string, standby *system, command ...string) {
	defer e.profile(command[0])()
	before, _ := standby.usage(e.t)
	run := e.nodes.measure(e.t, func() int64 {
		e.kagami(command...)
		if name == stepAdd || name == stepReverse {
			e.kagami("status", "--wait", "20m")
		}
		return 0
	})
	after, _ := standby.usage(e.t)
	if name == stepSwitchover {
		run.Time -= estateQuiet
	}
	e.took[name] = run.Time
	notes := fmt.Sprintf("CPU seconds: Kagami %.1f, the target %.1f", run.CPU.Seconds(), (after - before).Seconds())
	e.add(e.name+name+", s", run.Time.Seconds(), noTarget, notes)
}

// compare adds the ratios. floor is 0 and smaller is nil if they have not been measured.
func (e *estate) compare(floor time.Duration, smaller *estate) {
	for _, step := range []string{stepAdd, stepFailover, stepReverse, stepSwitchover} {
		took := e.took[step].Seconds()
		if floor > 0 && (step == stepFailover || step == stepSwitchover) {
			e.add(e.name+step+", relative to the floor", took/floor.Seconds(), atMost(2), "")
		}
		if smaller != nil {
			growth := float64(len(e.topics)) / float64(len(smaller.topics))
			name := fmt.Sprintf("%s%s, relative to %d topics", e.name, step, len(smaller.topics))
			e.add(name, took/smaller.took[step].Seconds(), atMost(growth), "")
		}
	}
}
