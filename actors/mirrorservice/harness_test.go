package mirrorservice

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"kagami/actors"
	"kagami/actors/controller"
	"kagami/actors/group"
	"kagami/actors/lifecycle"
	"kagami/actors/share"
	"kagami/cluster/bus"
	"kagami/cluster/checkpoint"
	"kagami/cluster/replica"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// testNode is a Node with real logs, metadata, bus, controller and group coordinators.
type testNode struct {
	*Node
	t          *testing.T
	dir        string
	static     map[string]string
	system     *actors.System
	store      *metadata.Store
	replicas   *replica.Replicas
	controller *controller.Controller
	groups     *group.Coordinator
	shares     *share.Coordinator
	groupsDown atomic.Bool // makes queries to the group coordinator time out
	// These hooks, if set, run once, before the next query to the group or share coordinator.
	beforeGroupQuery, beforeShareQuery atomic.Pointer[func()]
	logs                               *observer.ObservedLogs
	closers                            []func() error
}

// startNode starts a node in dir. static holds additional settings as key=value.
func startNode(t *testing.T, dir string, static ...string) *testNode {
	t.Helper()
	core, logs := observer.New(zapcore.InfoLevel)
	n := &testNode{t: t, dir: dir, logs: logs, static: map[string]string{
		config.MirrorStateTopicPartitions: "3", config.OffsetsTopicPartitions: "3",
		config.ShareStateTopicPartitions: "4",
	}}
	for _, s := range static {
		k, v, _ := strings.Cut(s, "=")
		n.static[k] = v
	}
	n.start(zap.New(core))
	t.Cleanup(func() { require.NoError(t, n.stop()) })
	return n
}

func (n *testNode) start(log *zap.Logger) {
	t := n.t
	ctx := n.t.Context()
	clk := clock.Wall{}
	t.Helper()
	onStop := func(f func() error) { n.closers = append(n.closers, f) }
	manager, err := persistence.Open(ctx, n.dir, persistence.Options{
		ClusterID: "dest", NodeID: 1, Clock: clk, Logger: log,
	})
	require.NoError(t, err)
	onStop(manager.Close)
	points, err := checkpoint.Open(persistence.OSFS{}, n.dir, log)
	require.NoError(t, err)
	onStop(points.Close)
	meta, err := replica.OpenMetadataReplica(ctx, 1, manager, points, log)
	require.NoError(t, err)
	onStop(meta.Close)
	n.store, err = metadata.Open(ctx, metadata.Options{
		Journal: meta, Source: meta, Dir: filepath.Join(n.dir, meta.TopicPartition().String()),
		Now: func() int64 { return time.Now().UnixMilli() }, Logger: log,
	})
	require.NoError(t, err)
	onStop(n.store.Close)
	nodeBus, err := bus.Open(ctx, bus.Config{ClusterID: "dest", Node: 1, Clock: clk, Logger: log})
	require.NoError(t, err)
	onStop(nodeBus.Close)
	n.replicas = replica.NewReplicas(ctx, replica.ReplicasOptions{
		Node: 1, Logs: manager, Checkpoints: points, Static: n.static, Clock: clk, Logger: log,
	})
	onStop(n.replicas.Close)
	cancel := n.store.Subscribe(n.replicas.Apply)
	onStop(func() error { cancel(); return nil })
	n.system = actors.NewSystem(zap.NewNop())
	onStop(func() error { n.system.Shutdown(); return nil })
	n.controller, err = controller.New(ctx, n.system, controller.Options{
		Node: 1, ClusterID: "dest", Store: n.store, Claim: meta.Claim, Live: func() []messages.NodeID {
			return []messages.NodeID{1}
		},
		Static: n.static, Clock: clk, Logger: log,
	})
	require.NoError(t, err)
	onStop(n.controller.Close)
	stop, err := n.controller.ServeBumps(nodeBus, nodeBus.ControllerBump(1))
	require.NoError(t, err)
	onStop(func() error { stop(); return nil })
	require.NoError(t, n.controller.WaitClaimed(ctx))
	n.Node = NewNode(ctx, Config{
		ProgressFile: filepath.Join(n.dir, "mirror-progress"),
		System:       n.system, Node: 1, Store: n.store, Replicas: n.replicas, Bus: nodeBus,
		Controller: n.controller, Static: n.static,
		Budget: fetch.NewBudget(64 << 20), Random: func() float64 { return 0.5 }, Clock: clk, Log: log,
	})
	onStop(n.Node.Close)
	n.startGroups(nodeBus, log, onStop)
	n.submit(messages.RegisterNode{Node: messages.Node{
		ID: 1, Endpoints: []messages.Endpoint{{Listener: "PLAINTEXT", Host: "127.0.0.1", Port: 9094}},
	}})
}

func (n *testNode) startGroups(nodeBus *bus.Bus, log *zap.Logger, onStop func(func() error)) {
	t := n.t
	ctx := n.t.Context()
	clk := clock.Wall{}
	t.Helper()
	local := func(tp messages.TopicPartition) (lifecycle.Replica, error) {
		r, err := n.replicas.Get(tp)
		if err != nil {
			return nil, err
		}
		return r, nil
	}
	n.groups = group.New(ctx, group.Config{
		System: n.system, Node: 1, Static: n.static, Clock: clk, Log: log, Replica: local,
	})
	onStop(n.groups.Close)
	n.groups.ApplySettings(n.store.Image())
	n.shares = share.New(ctx, share.Config{
		System: n.system, Node: 1, Groups: n.groups, Bus: nodeBus, Image: n.store.Image, Submit: n.controller.Submit,
		Replica: local, Clock: clk, Log: log,
	})
	onStop(n.shares.Close)
	applied := n.replicas.Subscribe(func(a replica.AppliedImage) {
		n.groups.Apply(a.Image, a.Topics)
		n.shares.Apply(a.Image, a.Topics)
	})
	onStop(func() error { applied(); return nil })
	groups := n.groups.Routes()
	shares := n.shares.Routes()
	intercept(groups, func() error {
		if hook := n.beforeGroupQuery.Swap(nil); hook != nil {
			(*hook)()
		}
		if n.groupsDown.Load() {
			return messages.ErrTimedOut
		}
		return nil
	})
	intercept(shares, func() error {
		if hook := n.beforeShareQuery.Swap(nil); hook != nil {
			(*hook)()
		}
		return nil
	})
	stop, err := nodeBus.Handle(slices.Concat(n.Routes(), groups, shares)...)
	require.NoError(t, err)
	onStop(func() error { stop(); return nil })
}

// intercept makes each route call before first, and fail with its error.
func intercept(routes []bus.Route, before func() error) {
	for i, r := range routes {
		routes[i].Run = func(ctx context.Context, request any) (any, error) {
			if err := before(); err != nil {
				return nil, err
			}
			return r.Run(ctx, request)
		}
	}
}

// stop closes the components in reverse order. It is idempotent.
func (n *testNode) stop() error {
	var errs []error
	for _, f := range slices.Backward(n.closers) {
		errs = append(errs, f())
	}
	n.closers = nil
	return errors.Join(errs...)
}

func (n *testNode) trySubmit(cmd messages.Command) error {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()
	return n.controller.Submit(ctx, messages.Requester{Principal: "User:test"}, cmd).Failure()
}

func (n *testNode) submit(cmd messages.Command) {
	n.t.Helper()
	require.NoError(n.t, n.trySubmit(cmd))
}

// createMirror creates the mirror "m" with additional settings given as key=value.
func (n *testNode) createMirror(src *stub.Cluster, settings ...string) {
	n.t.Helper()
	address := src.Address()
	all := []messages.ConfigChange{{Name: config.BootstrapServers, Op: messages.ConfigSet, Value: &address}}
	for _, s := range settings {
		k, v, _ := strings.Cut(s, "=")
		all = append(all, messages.ConfigChange{Name: k, Op: messages.ConfigSet, Value: &v})
	}
	n.submit(messages.CreateMirror{Name: "m", Configs: all})
}

func (n *testNode) alter(kind messages.ResourceType, name, key, value string) {
	n.t.Helper()
	n.submit(messages.AlterConfigs{Resources: []messages.ResourceChange{{
		Type: kind, Name: name, Changes: []messages.ConfigChange{{Name: key, Op: messages.ConfigSet, Value: &value}},
	}}})
}

// startTopics starts mirroring topics and waits until they have caught up.
func (n *testNode) startTopics(src *stub.Cluster, topics ...string) {
	n.t.Helper()
	var start []messages.MirrorTopic
	src.Read(func(s *stub.State) {
		for _, name := range topics {
			start = append(start, messages.MirrorTopic{
				Name: name, ID: s.Topics[name].ID, NumPartitions: int32(len(s.Topics[name].Partitions)),
			})
		}
	})
	n.submit(messages.StartMirrorTopics{Mirror: "m", Topics: start})
	for _, name := range topics {
		testkit.Await(n.t, "all of "+name, func() error { return n.matchesSource(src, name) })
	}
}

func (n *testNode) stopTopics(topics ...string) {
	n.t.Helper()
	var stop []messages.MirrorTopic
	for _, name := range topics {
		stop = append(stop, messages.MirrorTopic{Name: name})
	}
	n.submit(messages.StopMirrorTopics{Mirror: "m", Topics: stop})
}

// matchesSource returns nil if every partition of the source topic is MIRRORING and has identical
// bytes locally.
func (n *testNode) matchesSource(src *stub.Cluster, topic string) error {
	type part struct {
		end   int64
		bytes []byte
	}
	var want []part
	src.Read(func(s *stub.State) {
		for _, p := range s.Topics[topic].Partitions {
			want = append(want, part{end: p.End(), bytes: slices.Clone(p.Bytes())})
		}
	})
	local := n.store.Image().Topic(topic)
	if local == nil || len(local.Partitions) != len(want) {
		return fmt.Errorf("topic %s does not exist locally with %d partitions", topic, len(want))
	}
	for i, w := range want {
		tp := messages.TopicPartition{Topic: topic, Partition: int32(i)}
		if err := n.inState(messages.StateMirroring, tp); err != nil {
			return err
		}
		r, err := n.replicas.Get(tp)
		if err != nil {
			return err
		}
		if end := r.State().End; end != w.end {
			return fmt.Errorf("%s ends at %d, want %d", tp, end, w.end)
		}
		if got := readAll(n.t, r); !bytes.Equal(got, w.bytes) {
			return fmt.Errorf("%s: %d bytes differ from the source's %d", tp, len(got), len(w.bytes))
		}
	}
	return nil
}

func readAll(t *testing.T, r *replica.Replica) []byte {
	t.Helper()
	var out bytes.Buffer
	log := r.Log()
	for at := log.LogStart(); at < log.End(); {
		chunk, err := log.Read(at, 1<<20, log.End(), true)
		require.NoError(t, err)
		b, err := chunk.ReadAll()
		require.NoError(t, err)
		out.Write(b)
		at = chunk.NextOffset
		chunk.Release()
	}
	return out.Bytes()
}

func (n *testNode) inState(state messages.State, tp messages.TopicPartition) error {
	h := n.Partitions.Get(tp)
	if h == nil {
		return fmt.Errorf("%s has no actor", tp)
	}
	if s := h.Status(); s.State != state {
		return fmt.Errorf("%s is %s (%s), want %s", tp, s.State, s.Error, state)
	}
	return nil
}

func (n *testNode) awaitState(state messages.State, tps ...messages.TopicPartition) {
	n.t.Helper()
	for _, tp := range tps {
		testkit.Await(n.t, state.String(), func() error { return n.inState(state, tp) })
	}
}

// refresh waits for a metadata refresh that starts after the call.
func (n *testNode) refresh() error {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
	defer cancel()
	_, err := n.Mirrors.Client().AwaitRefresh(ctx, "m")
	return err
}

// awaitSync waits until a config sync, an ACL sync and a group offset sync have each started and
// finished after the call.
func (n *testNode) awaitSync() {
	n.t.Helper()
	at := n.Mirrors.SyncCycles()
	testkit.Await(n.t, "two cycles", func() error {
		if now := n.Mirrors.SyncCycles(); now < at+2 {
			return fmt.Errorf("%d of %d", now, at+2)
		}
		return nil
	})
	_, err := n.Mirrors.SyncOffsets(n.t.Context(), "m", messages.NewerOffsets{})
	require.NoError(n.t, err)
}

// requireNoPartitionFailed fails the test if any partition has logged a failure.
func (n *testNode) requireNoPartitionFailed() {
	n.t.Helper()
	if l := n.logs.FilterMessageSnippet("partition failed").All(); len(l) > 0 {
		n.t.Errorf("a partition failed: %v", l[0].ContextMap())
	}
}

// findActors returns the running actors whose own name starts with name.
func (n *testNode) findActors(name string) []*actor.PID {
	var out []*actor.PID
	for _, shard := range n.system.ProcessRegistry.LocalPIDs.LocalPIDs {
		for _, id := range shard.Keys() {
			if _, rest, found := strings.Cut("/"+id, "/"+name); found && strings.Count(rest, "$") == 1 {
				out = append(out, actor.NewPID(n.system.Address(), id))
			}
		}
	}
	return out
}

// restartActors restarts the named actors as a panic would, and waits for the old fetchers to stop.
func (n *testNode) restartActors(name string) {
	n.t.Helper()
	fetchers := n.findActors("fetcher/")
	who := n.findActors(name)
	require.NotEmpty(n.t, who, name)
	for _, pid := range who {
		if p, ok := n.system.ProcessRegistry.Get(pid); ok {
			p.SendSystemMessage(pid, &actor.Restart{})
		}
	}
	testkit.Await(n.t, "fetchers gone", func() error {
		for _, now := range n.findActors("fetcher/") {
			if slices.ContainsFunc(fetchers, func(old *actor.PID) bool { return old.Id == now.Id }) {
				return fmt.Errorf("%s is still there", now.Id)
			}
		}
		return nil
	})
}

// stubSource starts a source whose topic "t" has 20 batches in each partition.
func stubSource(t *testing.T, brokers, partitions int) *stub.Cluster {
	t.Helper()
	return stubSourceWithOptions(t, stub.Options{Brokers: brokers, ClusterID: "source"}, partitions)
}

func stubSourceWithOptions(t *testing.T, o stub.Options, partitions int) *stub.Cluster {
	t.Helper()
	c, err := stub.Start(o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	c.Update(func(s *stub.State) {
		for _, p := range s.NewTopic("t", messages.TopicID{1, 2, 3}, partitions).Partitions {
			p.Fill(20)
		}
	})
	return c
}

// appendToSource appends batches to every partition of topic "t".
func appendToSource(c *stub.Cluster, batches int) {
	c.Update(func(s *stub.State) {
		for _, p := range s.Topics["t"].Partitions {
			p.Fill(batches)
		}
	})
}

func (n *testNode) hasSourceID(id string) error {
	if got := n.store.Image().Mirror("m").Configs[config.MirrorSourceClusterID]; got != id {
		return fmt.Errorf("remembered id is %q, want %q", got, id)
	}
	return nil
}

// checkFetchingCount returns nil if the given number of partitions is assigned to fetchers.
func (n *testNode) checkFetchingCount(partitions int) error {
	s, err := n.Mirrors.Status(n.t.Context(), "m")
	if err != nil {
		return err
	}
	if s.Fetching != partitions {
		return fmt.Errorf("%d partitions are assigned, want %d", s.Fetching, partitions)
	}
	return nil
}
