//go:build integration

package e2e

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// javaGroup runs each member of a group in a separate JVM, so that members can be killed
// individually.
type javaGroup struct {
	*fixture
	bootstrap string
	group     string
	cl        *kgo.Client
	adm       *kadm.Client
	members   map[string]*kafka.Java
	values    int
}

func newJavaGroup(t *testing.T, bootstrap string) *javaGroup {
	t.Helper()
	kafka.RequireJava(t)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	cl := testkit.Client(t, bootstrap, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return &javaGroup{
		fixture: &fixture{t: t, ctx: ctx}, bootstrap: bootstrap, group: "java", cl: cl, adm: kadm.NewClient(cl),
		members: map[string]*kafka.Java{},
	}
}

func (g *javaGroup) createInputTopic(name string, partitions int32) {
	g.t.Helper()
	testkit.CreateTopic(g.t, g.cl, name, partitions, -1)
}

// produce spreads count records over a topic's partitions.
func (g *javaGroup) produce(topic string, partitions, count int) {
	g.t.Helper()
	records := make([]*kgo.Record, 0, count)
	for range count {
		records = append(records, &kgo.Record{
			Topic: topic, Partition: int32(g.values % partitions), Value: fmt.Appendf(nil, "v%06d", g.values),
		})
		g.values++
	}
	require.NoError(g.t, g.cl.ProduceSync(g.ctx, records...).FirstErr())
}

// join starts a member with key=value job settings. Keys with the prefix "set." are client
// configs.
func (g *javaGroup) join(name string, pairs ...string) {
	g.t.Helper()
	job := kafka.JavaJob{
		Kind: kafka.JavaGroup, Name: name, Bootstrap: g.bootstrap, Settings: map[string]string{},
		Client: settings("group.id="+g.group, "auto.offset.reset=earliest", "enable.auto.commit=false",
			"metadata.max.age.ms=1000"),
	}
	for _, pair := range pairs {
		k, v, _ := strings.Cut(pair, "=")
		if key, ok := strings.CutPrefix(k, "set."); ok {
			job.Client[key] = v
		} else {
			job.Settings[k] = v
		}
	}
	j, err := kafka.StartJava(g.ctx, g.t.TempDir(), job)
	require.NoError(g.t, err)
	g.members[name] = j
	g.t.Cleanup(func() {
		if g.t.Failed() {
			g.t.Logf("--- member %s:\n%s\n%s",
				name, j.Tail(15), strings.Join(j.ClientLog(name, "INFO|WARN|ERROR"), "\n"))
		}
		_ = j.Kill()
	})
}

// assignedPartitions returns the partitions currently assigned to a member.
func (g *javaGroup) assignedPartitions(name string) []string {
	has := map[string]bool{}
	for _, e := range g.members[name].Events(name, "given", "revoked", "lost") {
		for _, p := range e.Fields {
			if has[p] = e.Kind == "given"; !has[p] {
				delete(has, p)
			}
		}
	}
	out := make([]string, 0, len(has))
	for p := range has {
		out = append(out, p)
	}
	slices.Sort(out)
	return out
}

// awaitAssignment waits until no partition is assigned to two of the named members, and their
// partition counts, in ascending order, equal want.
func (g *javaGroup) awaitAssignment(want []int, names ...string) {
	g.t.Helper()
	testkit.Await(g.t, "balanced assignment", func() error {
		var all []string
		var counts []int
		for _, name := range names {
			if broken := g.members[name].Events(name, "error"); len(broken) > 0 {
				return fmt.Errorf("member %s failed: %v", name, broken[0].Fields)
			}
			owns := g.assignedPartitions(name)
			all = append(all, owns...)
			counts = append(counts, len(owns))
		}
		slices.Sort(counts)
		if n := len(all); n != len(slices.Compact(slices.Sorted(slices.Values(all)))) {
			return fmt.Errorf("a partition is assigned twice: %v", all)
		}
		if !slices.Equal(counts, want) {
			return fmt.Errorf("members have %v, want %v: %v", counts, want, all)
		}
		return nil
	})
}

// leave shuts a member down gracefully.
func (g *javaGroup) leave(name string) {
	g.t.Helper()
	require.NoError(g.t, g.members[name].Signal(syscall.SIGTERM))
	testkit.Await(g.t, "member "+name+" ends", func() error {
		if g.members[name].Running() {
			return fmt.Errorf("still running")
		}
		return nil
	})
}

func (g *javaGroup) crash(name string) {
	g.t.Helper()
	require.NoError(g.t, g.members[name].Kill())
}

// awaitAllConsumed waits until every produced record has been consumed and committed.
func (g *javaGroup) awaitAllConsumed(topics ...string) {
	g.t.Helper()
	testkit.Await(g.t, "everything is read", func() error {
		got := map[string]bool{}
		for name, j := range g.members {
			for _, e := range j.Events(name, "record") {
				got[e.Fields[0]] = true
			}
		}
		if len(got) < g.values {
			return fmt.Errorf("%d of %d values are read", len(got), g.values)
		}
		return nil
	})
	testkit.Await(g.t, "everything is committed", func() error {
		ends, err := g.adm.ListEndOffsets(g.ctx, topics...)
		if err != nil {
			return err
		}
		committed, err := g.adm.FetchOffsets(g.ctx, g.group)
		if err != nil {
			return err
		}
		var open error
		ends.Each(func(o kadm.ListedOffset) {
			if c, ok := committed.Lookup(o.Topic, o.Partition); o.Offset > 0 && (!ok || c.At != o.Offset) {
				open = fmt.Errorf("%s-%d: %d of %d is committed", o.Topic, o.Partition, c.At, o.Offset)
			}
		})
		return open
	})
}

// checkExclusiveOwnership fails if a partition was assigned to a member while another live
// member still owned it.
func (g *javaGroup) checkExclusiveOwnership(dead ...string) {
	g.t.Helper()
	type change struct {
		kafka.JavaEvent
		partition string
	}
	var all []change
	for name, j := range g.members {
		for _, e := range j.Events(name, "given", "revoked", "lost") {
			for _, p := range e.Fields {
				all = append(all, change{e, p})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b change) int {
		if c := a.At.Compare(b.At); c != 0 {
			return c
		}
		return strings.Compare(b.Kind, a.Kind) // Within one millisecond, order revocations before assignments.
	})
	owner := map[string]string{}
	for _, c := range all {
		if c.Kind != "given" {
			if owner[c.partition] == c.Job {
				delete(owner, c.partition)
			}
			continue
		}
		if o := owner[c.partition]; o != "" && o != c.Job && !slices.Contains(dead, o) {
			g.t.Errorf("%s is given to %s at %s while %s has it", c.partition, c.Job, c.At, o)
		}
		owner[c.partition] = c.Job
	}
}

// runGroupsTool runs kafka-consumer-groups.
func (g *javaGroup) runGroupsTool(args ...string) string {
	g.t.Helper()
	res, err := JavaTool(g.ctx, kafka.ConsumerGroups, append([]string{"--bootstrap-server", g.bootstrap}, args...)...)
	require.NoError(g.t, err)
	require.Zero(g.t, res.Code, "%s%s", res.Stdout, res.Stderr)
	return res.Stdout
}

const newProtocol = "set.group.protocol=consumer"

// Java consumers with group.protocol=consumer (KIP-848) join, leave and crash, and one subscribes
// by regular expression. The group consumes and commits every record.
func TestJavaConsumerProtocolGroupSurvivesMemberChanges(t *testing.T) {
	t.Parallel()
	n := StartNode(t, NodeOptions{
		Properties: fastRebalanceProperties(settings("group.consumer.session.timeout.ms=15000")),
	})
	w := newJavaGroup(t, n.Bootstrap())
	w.createInputTopic("g", 6)
	w.produce("g", 6, 60)
	w.join("a", "topics=g", newProtocol)
	w.join("b", "topics=g", newProtocol)
	w.awaitAssignment([]int{3, 3}, "a", "b")
	w.produce("g", 6, 60)
	w.join("c", "regex=g.*", newProtocol)
	w.awaitAssignment([]int{2, 2, 2}, "a", "b", "c")
	w.awaitAllConsumed("g")

	require.Contains(t, w.runGroupsTool("--list", "--type", "consumer"), "java")
	state := w.runGroupsTool("--describe", "--group", "java", "--state", "--verbose")
	require.Contains(t, state, "Stable")
	require.Contains(t, state, "uniform")
	members := w.runGroupsTool("--describe", "--group", "java", "--members", "--verbose")
	require.Contains(t, members, "g:")
	require.Len(t, parseGroupOffsets(w.runGroupsTool("--describe", "--group", "java")), 6)

	w.createInputTopic("g2", 2) // Only the regular expression subscription matches this topic.
	w.produce("g2", 2, 20)
	testkit.Await(t, "the new topic is c's", func() error {
		if owns := w.assignedPartitions("c"); !slices.Contains(owns, "g2-0") || !slices.Contains(owns, "g2-1") {
			return fmt.Errorf("it has %v", owns)
		}
		return nil
	})
	w.crash("a")
	w.produce("g", 6, 60)
	w.awaitAssignment([]int{4, 4}, "b", "c")
	w.awaitAllConsumed("g", "g2")
	require.NoError(t, n.Restart(w.ctx))
	w.produce("g", 6, 60)
	w.awaitAllConsumed("g", "g2")
	w.leave("b")
	w.awaitAssignment([]int{8}, "c")
	w.produce("g", 6, 60)
	w.awaitAllConsumed("g", "g2")
	w.checkExclusiveOwnership("a")
	w.leave("c")
	require.Contains(t, w.runGroupsTool("--describe", "--group", "java", "--state"), "Empty")
	require.Contains(t, w.runGroupsTool("--delete", "--group", "java"), "successful")
	require.NotContains(t, w.runGroupsTool("--list"), "java")
}

// slowGroupTestsEnabled reports whether KAGAMI_GROUPS_LONG enables the slow group tests.
func slowGroupTestsEnabled() bool { return os.Getenv("KAGAMI_GROUPS_LONG") != "" }

// Java consumers with the classic protocol join, leave, crash and rejoin as static members.
// KAGAMI_GROUPS_LONG adds more assignors.
func TestJavaClassicGroupSurvivesMemberChanges(t *testing.T) {
	t.Parallel()
	n := StartNode(t, NodeOptions{
		Properties: fastRebalanceProperties(map[string]string{"group.min.session.timeout.ms": "3000"}),
	})
	w := newJavaGroup(t, n.Bootstrap())
	w.createInputTopic("g", 6)
	const assignors = "org.apache.kafka.clients.consumer."
	classic := []string{
		"topics=g", "set.group.protocol=classic", "set.session.timeout.ms=20000", "set.heartbeat.interval.ms=200",
	}
	names := []string{"CooperativeStickyAssignor"}
	if slowGroupTestsEnabled() {
		names = append(names, "RangeAssignor", "StickyAssignor")
	}
	for _, assignor := range names {
		t.Run(assignor, func(t *testing.T) {
			w.t, w.group, w.members = t, assignor, map[string]*kafka.Java{}
			settings := append([]string{"set.partition.assignment.strategy=" + assignors + assignor}, classic...)
			name := func(s string) string { return assignor + "-" + s }
			// The static member's session must outlast the start of its successor's JVM.
			static := slices.Concat(settings, []string{"set.group.instance.id=i", "set.session.timeout.ms=120000"})
			w.join(name("a"), settings...)
			w.join(name("b"), static...)
			w.awaitAssignment([]int{3, 3}, name("a"), name("b"))
			w.produce("g", 6, 30)
			w.awaitAllConsumed("g")
			w.join(name("c"), settings...)
			w.awaitAssignment([]int{2, 2, 2}, name("a"), name("b"), name("c"))
			before := w.assignedPartitions(name("b"))
			w.crash(name("b")) // A static member keeps its assignment until its session expires.
			w.join(name("b2"), static...)
			w.awaitAssignment([]int{2, 2, 2}, name("a"), name("b2"), name("c"))
			require.Equal(t, before, w.assignedPartitions(name("b2")), "a static member must keep its assignment")
			w.crash(name("c"))
			w.awaitAssignment([]int{3, 3}, name("a"), name("b2"))
			w.produce("g", 6, 30)
			w.awaitAllConsumed("g")
			members := w.runGroupsTool("--describe", "--group", assignor, "--members", "--verbose")
			require.Contains(t, members, "g:")
			w.leave(name("a"))
			w.awaitAssignment([]int{6}, name("b2"))
			w.checkExclusiveOwnership(name("b"), name("c"))
			w.crash(name("b2"))
		})
	}
}

// A group migrates member by member from the classic protocol to KIP-848 and back. No partition
// has two owners, and committed offsets are preserved.
func TestJavaGroupMigratesBetweenProtocols(t *testing.T) {
	t.Parallel()
	n := StartNode(t, NodeOptions{
		Properties: fastRebalanceProperties(settings("group.consumer.session.timeout.ms=15000")),
	})
	w := newJavaGroup(t, n.Bootstrap())
	w.createInputTopic("g", 4)
	kind := func() string {
		for line := range strings.Lines(w.runGroupsTool("--list", "--type")) {
			if f := strings.Fields(line); len(f) >= 2 && f[0] == "java" {
				return f[1]
			}
		}
		return ""
	}
	old := []string{
		"topics=g", "set.group.protocol=classic", "set.session.timeout.ms=20000", "set.heartbeat.interval.ms=200",
		"set.partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
	}
	next := []string{"topics=g", newProtocol}
	w.join("old1", old...)
	w.join("old2", old...)
	w.awaitAssignment([]int{2, 2}, "old1", "old2")
	w.produce("g", 4, 40)
	w.join("new1", next...)
	w.awaitAssignment([]int{1, 1, 2}, "old1", "old2", "new1")
	require.Equal(t, "Consumer", kind())
	require.Contains(t, w.runGroupsTool("--describe", "--group", "java", "--members", "--verbose"), "g:")
	w.produce("g", 4, 40)
	w.leave("old1")
	w.join("new2", next...)
	w.awaitAssignment([]int{1, 1, 2}, "old2", "new1", "new2")
	w.awaitAllConsumed("g")
	w.leave("old2")
	w.awaitAssignment([]int{2, 2}, "new1", "new2")
	w.produce("g", 4, 40)
	w.join("old3", old...)
	w.awaitAssignment([]int{1, 1, 2}, "new1", "new2", "old3")
	w.leave("new1")
	w.leave("new2")
	w.awaitAssignment([]int{4}, "old3")
	require.Equal(t, "Classic", kind())
	w.produce("g", 4, 40)
	w.awaitAllConsumed("g")
	w.checkExclusiveOwnership()
	w.leave("old3")
}

// A KIP-848 group keeps consuming and accepts a new member after its coordinator's node is killed.
func TestJavaGroupSurvivesCoordinatorLoss(t *testing.T) {
	t.Parallel()
	if !slowGroupTestsEnabled() {
		t.Skip("set KAGAMI_GROUPS_LONG=1 to run")
	}
	kafka.RequireJava(t)
	c := StartCluster(t, ClusterOptions{
		Properties: fastRebalanceProperties(map[string]string{"group.consumer.session.timeout.ms": "20000"}),
	})
	w := newJavaGroup(t, c.Bootstrap())
	w.createInputTopic("g", 6)
	w.produce("g", 6, 60)
	w.join("a", "topics=g", newProtocol)
	w.join("b", "regex=g", newProtocol)
	w.awaitAssignment([]int{3, 3}, "a", "b")
	w.awaitAllConsumed("g")
	coordinators := w.adm.FindGroupCoordinators(w.ctx, w.group)
	require.NoError(t, coordinators.Error())
	dead := int(coordinators[w.group].NodeID)
	require.NoError(t, c.Node(dead).Kill9())
	testkit.Await(t, "another coordinator", func() error {
		now := w.adm.FindGroupCoordinators(w.ctx, w.group)
		if err := now.Error(); err != nil {
			return err
		}
		if int(now[w.group].NodeID) == dead {
			return fmt.Errorf("the coordinator is still node %d", dead)
		}
		return nil
	})
	w.produce("g", 6, 60)
	w.join("c", "topics=g", newProtocol)
	w.awaitAssignment([]int{2, 2, 2}, "a", "b", "c")
	w.awaitAllConsumed("g")
	w.crash("a")
	w.awaitAssignment([]int{3, 3}, "b", "c")
	w.checkExclusiveOwnership("a")
	require.NoError(t, c.Start(w.ctx, dead))
	w.leave("b")
	w.awaitAssignment([]int{6}, "c")
	w.leave("c")
}
