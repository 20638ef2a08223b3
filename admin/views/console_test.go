package views

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/jumps"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/virtual"
)

// fakeNode reports every partition as protected with a lag of 1, except for one that has failed and
// those of stopped topics.
type fakeNode struct {
	Local
	Metadata
	image      *metadata.Image
	failed     messages.TopicPartition
	down       bool
	follower   bool // the node does not coordinate the mirror
	groups     []Group
	jumps      jumps.Set
	quarantine []messages.QuarantineEntry
}

func (n *fakeNode) Image() *metadata.Image                          { return n.image }
func (n *fakeNode) TopicOffsetsAge(string, string) time.Duration    { return time.Second }
func (n *fakeNode) EndOffset(messages.TopicPartition) (int64, bool) { return 100, true }
func (n *fakeNode) Quarantine() []messages.QuarantineEntry          { return slices.Clone(n.quarantine) }
func (n *fakeNode) Report(string) *protection.Report {
	if n.follower {
		return nil
	}
	return &protection.Report{OffsetsAge: time.Second}
}

func (n *fakeNode) Jumps(_ messages.TopicPartition, from, _ int64) jumps.Set {
	return slices.DeleteFunc(slices.Clone(n.jumps), func(j messages.OffsetJump) bool { return j.To <= from })
}

func (n *fakeNode) Groups(
	_ context.Context, match func(string) bool, topics map[string]struct{},
) (out []Group, _ error) {
	for _, g := range n.groups {
		g.Positions = slices.DeleteFunc(slices.Clone(g.Positions), func(p groups.Position) bool {
			_, ok := topics[p.Topic]
			return !ok
		})
		if match(g.Name) {
			out = append(out, g)
		}
	}
	return out, nil
}

func (n *fakeNode) Partitions() func(messages.TopicPartition) (Partition, bool) {
	return func(tp messages.TopicPartition) (Partition, bool) {
		if tp == n.failed {
			return Partition{
				State: "FAILED", Protection: protection.Partition{Level: protection.AtRisk, Reason: "broken", Lag: -1},
			}, true
		}
		if n.image.Topic(tp.Topic).Desired == messages.DesiredStopped {
			progress := messages.Progress{
				SourceOffset: 92, End: 90, SeenAt: 5000, CoveredAt: 4000, StoppedAt: 9000, LocalWritesFrom: 90,
			}
			return Partition{
				State: "STOPPED", EndOffset: 100, Progress: progress,
				Protection: protection.Partition{Level: protection.FailedOver},
			}, true
		}
		protected := protection.Partition{Level: protection.Protected, Lag: 1}
		return Partition{
			State: "MIRRORING", Size: int64(tp.Partition % 5), Protection: protected, Here: protected,
		}, true
	}
}

// newImage returns three nodes and mirror m with topics t000000, t000001 and so on. Leaders rotate
// over the nodes, beginning with firstLeader.
func newImage(tb testing.TB, topics, partitions, firstLeader int) *metadata.Image {
	tb.Helper()
	records := []metadata.Record{
		metadata.ConfigRecord(messages.ResourceClusterMirror, "m", "bootstrap.servers", new("a:9092")),
	}
	for id := range int32(3) {
		records = append(records, &wire.RegisterNodeRecord{NodeID: id + 1})
	}
	for i := range topics {
		topic := &wire.TopicRecord{
			Name: fmt.Sprintf("t%06d", i), TopicID: messages.TopicID{1, byte(i), byte(i >> 8), byte(i >> 16)},
		}
		records = append(records, topic,
			metadata.ConfigRecord(messages.ResourceTopic, topic.Name, messages.MirrorNameConfig, new("m")))
		for p := range partitions {
			nodes := []messages.NodeID{messages.NodeID((firstLeader-1+i*partitions+p)%3 + 1)}
			records = append(records, metadata.PartitionRecord(topic.TopicID, int32(p), metadata.Partition{
				Leader: nodes[0], Replicas: nodes, ISR: nodes,
			}))
		}
	}
	delta, err := metadata.EmptyImage().Apply(10, records)
	require.NoError(tb, err)
	return delta.New
}

// newCluster returns the console of node 1, and all nodes by ID.
func newCluster(tb testing.TB, image *metadata.Image) (*Console, map[messages.NodeID]*fakeNode) {
	tb.Helper()
	buses := bustest.OpenNodes(tb, 3, func(c *bus.Config) { c.MessageBytesMax = 64 << 10 }) // responses must stay small
	nodes := map[messages.NodeID]*fakeNode{}
	consoles := map[messages.NodeID]*Console{}
	for _, n := range image.Nodes() {
		nodes[n.ID] = &fakeNode{image: image}
		consoles[n.ID] = New(Config{
			Node: n.ID, Local: nodes[n.ID], Metadata: nodes[n.ID], Clock: clock.Wall{},
			Ready: func(context.Context) error { return nil },
			Bus:   buses[n.ID], Reachable: func(to messages.NodeID) error {
				if nodes[to].down {
					return errors.New("down")
				}
				return nil
			},
		})
		bustest.Handle(tb, buses[n.ID], consoles[n.ID].Routes()...)
	}
	return consoles[1], nodes
}

func query[T any](tb testing.TB, c *Console, view, params string) T {
	tb.Helper()
	args, err := url.ParseQuery(params)
	require.NoError(tb, err)
	result, err := c.Query(tb.Context(), view, args)
	require.NoError(tb, err)
	return result.(T)
}

// allPages follows the cursors of a view and returns the rows of all pages.
func allPages[Row any](t *testing.T, c *Console, view, params string) (rows []Row) {
	t.Helper()
	for after := ""; ; {
		result := query[any](t, c, view, params+"&after="+url.QueryEscape(after))
		if g, ok := result.(groupPage); ok {
			result = g.page
		}
		p := result.(page[Row])
		require.Equal(t, len(rows), p.Start)
		require.LessOrEqual(t, len(p.Rows), pageSize)
		if rows, after = append(rows, p.Rows...), p.Next; after == "" {
			require.Len(t, rows, p.Total)
			return rows
		}
	}
}

func TestPagesCoverEveryPartitionOnceWhileANodeIsDown(t *testing.T) {
	c, nodes := newCluster(t, newImage(t, 20, 12, 1))
	nodes[3].down = true
	rows := allPages[partitionRow](t, c, "partitions", "")
	require.Len(t, rows, 240)
	for i, r := range rows {
		require.Equal(t, []any{fmt.Sprintf("t%06d", i/12), int32(i % 12), r.Leader == 3}, []any{
			r.Topic, r.Index, r.Level == protection.AtRisk,
		})
	}
	require.Len(t, allPages[partitionRow](t, c, "partitions", "level=at+risk"), 80)
	require.Len(t, allPages[partitionRow](t, c, "partitions", "level=protected&search=T00001"), 80)
	require.Empty(t, allPages[partitionRow](t, c, "partitions", "mirror=other"))

	slices.SortStableFunc(rows, func(a, b partitionRow) int { return int(b.Size - a.Size) })
	require.Equal(t, rows, allPages[partitionRow](t, c, "partitions", "sort=-size"))
	require.Equal(t, protection.AtRisk, allPages[partitionRow](t, c, "partitions", "sort=-lag")[79].Level,
		"an unknown lag comes first")
	require.Equal(t, "t000019", allPages[partitionRow](t, c, "partitions", "sort=-name")[0].Topic)
}

// On virtual time, every node responds within nodeTimeout however slow the machine is.
func TestOneFailureAmong100000PartitionsIsFound(t *testing.T) {
	virtual.Run(t, findOneFailureAmong100000Partitions)
}

func findOneFailureAmong100000Partitions(t *testing.T) {
	t.Helper()
	c, nodes := newCluster(t, newImage(t, 1000, 100, 1))
	m := query[overview](t, c, "overview", "").Mirrors[0]
	require.Equal(t, verdict{Level: protection.Protected, Lag: 100_000}, m.verdict)
	for _, n := range nodes {
		n.failed = messages.TopicPartition{Topic: "t000987", Partition: 65}
	}
	m = query[overview](t, c, "overview", "").Mirrors[0]
	require.Equal(t, verdict{Level: protection.AtRisk, Reason: "t000987-65: broken", Lag: -1}, m.verdict)
	require.Equal(t, map[string]int{"MIRRORING": 99_999, "FAILED": 1}, m.States)
	rows := allPages[partitionRow](t, c, "partitions", "level=at+risk")
	require.Len(t, rows, 1)
	require.Equal(t, []any{"t000987", int32(65), "broken"}, []any{rows[0].Topic, rows[0].Index, rows[0].Reason})
	last := query[page[partitionRow]](t, c, "partitions", `after={"name":"t000999","i":89}`)
	require.Equal(t, []any{99_990, 10, 100_000, ""}, []any{last.Start, len(last.Rows), last.Total, last.Next})
	topics := allPages[topicRow](t, c, "topics", "")
	require.Equal(t, []protection.Level{protection.Protected, protection.AtRisk}, []protection.Level{
		topics[986].Level, topics[987].Level,
	})
	require.Equal(t, topics[987], query[page[topicRow]](t, c, "topics", "sort=-status").Rows[0])
}

func TestTooManyTopicsAreSortedByNameWithAWarning(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, _ := newCluster(t, newImage(t, measuredTopicsMax+1, 1, 1))
		p := query[page[topicRow]](t, c, "topics", "sort=-lag")
		require.Equal(t, []any{"t000000", int64(1), 1}, []any{p.Rows[0].Topic, p.Rows[0].Lag, len(p.Warnings)})
		require.Empty(t, query[page[topicRow]](t, c, "topics", "sort=-lag&search=t00001").Warnings)
	})
}

func TestMirrorIsAtRiskIfNoNodeReportsAPartition(t *testing.T) {
	for name, disturb := range map[string]func(*fakeNode){
		"the leader is down":                     func(n *fakeNode) { n.down = true },
		"the leader does not know that it leads": func(n *fakeNode) { n.image = newImage(t, 1, 1, 3) },
	} {
		t.Run(name, func(t *testing.T) {
			c, nodes := newCluster(t, newImage(t, 1, 2, 1))
			disturb(nodes[2])
			m := query[overview](t, c, "overview", "").Mirrors[0]
			require.Equal(t, []any{protection.AtRisk, int64(-1), int64(-1), 2}, []any{
				m.Level, m.Lag, m.Bytes, m.Partitions,
			})
			require.Equal(t, protection.AtRisk, query[page[topicRow]](t, c, "topics", "").Rows[0].Level)
		})
	}
}

func TestGroupsAndQuarantineAreMergedAcrossNodes(t *testing.T) {
	c, nodes := newCluster(t, newImage(t, 0, 0, 1))
	var want []groupRow
	for i := range 160 {
		g := Group{Name: fmt.Sprintf("g/%03d", i), Node: messages.NodeID(i%2 + 1)}
		want = append(want, groupRow{Group: g, Lag: -1})
		nodes[g.Node].groups = append(nodes[g.Node].groups, g)
	}
	require.Equal(t, want, allPages[groupRow](t, c, "groups", ""))
	require.Equal(t, want[150:], allPages[groupRow](t, c, "groups", "search=G/15"))

	complete := messages.QuarantineEntry{ID: "a", Topic: "t", Bytes: 9}
	damaged := messages.QuarantineEntry{ID: "b", Reason: messages.QuarantineDamaged}
	nodes[1].quarantine = []messages.QuarantineEntry{{ID: "a", Topic: "t", Bytes: 4}, {ID: "c", Topic: "other-x"}}
	nodes[2].quarantine, nodes[3].down = []messages.QuarantineEntry{complete, damaged}, true
	p := query[page[quarantineRow]](t, c, "quarantine", "")
	require.Equal(t, []quarantineRow{{damaged, []messages.NodeID{2}}, {complete, []messages.NodeID{1, 2}}},
		[]quarantineRow{p.Rows[0], p.Rows[2]})
	require.Len(t, p.Warnings, 1)
	require.Contains(t, p.Warnings[0], "node 3")
	require.Len(t, allPages[quarantineRow](t, c, "quarantine", "search=-x"), 2,
		"a damaged entry may belong to any topic")
}

func TestInvalidParametersAreRejected(t *testing.T) {
	c, _ := newCluster(t, newImage(t, 1, 1, 1))
	for _, tc := range [][3]string{
		{"x", "", ""}, {"topics", "after", "-1"}, {"partitions", "after", "t"}, {"events", "after", "x"},
		{"replay", "at", "noon"}, {"replay", "at", "9999-01-01T00:00:00Z"},
		{"groups", "sort", "-color"}, {"quarantine", "after", "null"}, {"overview", "range", "25h"},
		{"events", "incidentsAfter", "x"},
	} {
		_, err := c.Query(t.Context(), tc[0], url.Values{tc[1]: {tc[2]}})
		require.ErrorIs(t, err, messages.ErrInvalidRequest, tc)
	}
}

// BenchmarkViews measures the combined cost of computing a view on three nodes. The nodes are
// fakes, so the cost of looking up real partitions is not included.
func BenchmarkViews(b *testing.B) {
	for _, topics := range []int{1000, 100_000} {
		c, _ := newCluster(b, newImage(b, topics, 100_000/topics, 1))
		for _, view := range [][2]string{
			{"overview", ""}, {"topics", "search=9"}, {"partitions", `after={"name":"t000900"}`},
			{"partitions", "sort=-lag"}, {"partitions", "level=at+risk"},
		} {
			b.Run(fmt.Sprintf("partitions=100000/topics=%d/%s?%s", topics, view[0], view[1]), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					query[any](b, c, view[0], view[1])
				}
			})
		}
	}
}

func TestMirrorIsAtRiskUnlessSomeNodeCoordinatesIt(t *testing.T) {
	image := newImage(t, 1, 3, 1)
	c, nodes := newCluster(t, image)
	nodes[1].follower, nodes[2].follower = true, true
	for _, want := range []protection.Level{protection.Protected, protection.AtRisk} {
		summary := c.Statuses(t.Context(), image)["m"].Summary
		level, _ := summary.Level()
		require.Equal(t, want, level)
		require.Equal(t, want, query[overview](t, c, "overview", "").Mirrors[0].Level)
		require.Equal(t, want, query[page[topicRow]](t, c, "topics", "").Rows[0].Level)
		nodes[3].follower = true
	}
}
