package broker

import (
	"context"
	"fmt"
	"maps"
	"math"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/cluster/replica"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence"
	"kagami/persistence/logtest"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// fakeNode runs a real Server and fakes its dependencies: metadata, controller, partitions and
// mirrors.
type fakeNode struct {
	findings []protection.Finding // of every mirror; nil if the node coordinates none

	targets fakeTargets

	stoppingPolls atomic.Int64 // how many more calls of IsStopping return true

	t    testing.TB
	disk *persistence.Manager // nil keeps logs in memory
	clk  clock.Clock
	srv  *Server
	addr string
	log  *zap.Logger // overrides the default logger

	mu          sync.Mutex
	img         *metadata.Image
	parts       map[messages.TopicPartition]*fakePartition
	nextPID     int64
	commands    []messages.Command
	who         messages.Requester // sender of the last command
	states      map[messages.TopicPartition]messages.State
	described   []protection.MirrorPartition
	startErrs   map[string]error
	deleteErr   error
	recoverErr  map[string]error
	busErr      error
	allocateErr error
	lookUpErr   error // if set, the next call of Partition fails with it
	planned     []messages.PlannedStart
	planErr     error
	page        metadata.Page
	pageErr     error
	pageRequest metadata.PageRequest
	groups      *fakeGroups
	txns        *fakeTxns
	deny        func(who messages.Requester, op Operation, on Resource) bool
}

type nodeOption func(*fakeNode, *Config)

// onDisk stores logs in a temporary directory.
func onDisk(w *fakeNode, _ *Config) {
	var err error
	w.disk, err = persistence.Open(w.t.Context(), w.t.TempDir(), persistence.Options{})
	require.NoError(w.t, err)
	w.t.Cleanup(func() { require.NoError(w.t, w.disk.Close()) })
}

// newFakeNode starts a server with node ID 1 on a free port.
func newFakeNode(tb testing.TB, opts ...nodeOption) *fakeNode {
	tb.Helper()
	w := &fakeNode{
		t: tb, img: metadata.EmptyImage(), parts: map[messages.TopicPartition]*fakePartition{}, nextPID: 5000,
		states: map[messages.TopicPartition]messages.State{}, groups: newFakeGroups(),
	}
	w.txns = newFakeTxns(w)
	w.clk = clock.Wall{}
	cfg := Config{
		NodeID: 1, Listeners: []Listener{{Name: "PLAINTEXT", Protocol: ProtocolPlaintext, Address: "127.0.0.1:0"}},
		StaticConfigs: map[string]string{},
	}
	for _, o := range opts {
		o(w, &cfg)
	}
	log := zap.NewNop()
	if _, fuzz := tb.(*testing.F); testing.Verbose() && !fuzz { // testing.F forbids logging while the fuzz target runs
		log = testkit.Logger(tb, zap.InfoLevel)
	}
	if w.log != nil {
		log = w.log
	}
	srv, err := New(cfg, Deps{
		Partitions: w, Images: w, Controller: w, Mirrors: w, Planner: w, Targets: w.targets, Rewinds: fakeRewinds{},
		History: w, Quarantine: fakeQuarantine{}, Bus: w, Groups: w.groups, Shares: fakeShares{w},
		Transactions: w.txns, Authorizer: w,
	}, w.clk, log)
	require.NoError(tb, err)
	w.srv = srv
	require.NoError(tb, srv.Listen(tb.Context()))
	w.addr = srv.Addr("PLAINTEXT").String()
	host, port, err := net.SplitHostPort(w.addr)
	require.NoError(tb, err)
	n, err := strconv.Atoi(port)
	require.NoError(tb, err)
	cluster := wire.NewPtrClusterRecord()
	feature := wire.NewPtrFeatureLevelRecord()
	cluster.ClusterID = "cluster-of-tests-00000"
	feature.Name = metadata.MirrorVersionFeature
	feature.FeatureLevel = 1
	claim := wire.NewPtrControllerClaimRecord()
	claim.NodeID = 1
	claim.Epoch = 1
	w.apply(cluster, feature, claim, metadata.NodeRecord(messages.Node{
		ID: 1, Endpoints: []messages.Endpoint{{
			Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: host, Port: int32(n),
		}},
	}))
	ctx, cancel := context.WithCancel(context.WithoutCancel(tb.Context()))
	done := make(chan error, 1)
	go func() { done <- srv.Serve(ctx) }()
	tb.Cleanup(func() {
		end, stop := context.WithTimeout(context.WithoutCancel(tb.Context()), testkit.Timeout)
		defer stop()
		require.NoError(tb, srv.Close(end))
		require.NoError(tb, <-done)
		cancel()
	})
	return w
}

func (fn *fakeNode) apply(records ...metadata.Record) int64 {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return fn.applyLocked(records...)
}

func (fn *fakeNode) applyLocked(records ...metadata.Record) int64 {
	require.NoError(fn.t, fn.tryApplyLocked(records...))
	return fn.img.Offset()
}

func (fn *fakeNode) tryApplyLocked(records ...metadata.Record) error {
	d, err := fn.img.Apply(fn.img.Offset()+1, records)
	if err != nil {
		return fmt.Errorf("%w: %w", messages.ErrInvalidRequest, err)
	}
	fn.img = d.New
	return nil
}

// partitionsMax stops fuzzed requests from creating a huge number of partitions.
const partitionsMax = 100

// createTopic creates a topic with one replica on node 1 per partition.
func (fn *fakeNode) createTopic(name string, partitions int32, configs map[string]string) *metadata.Topic {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return fn.addTopicLocked(name, messages.TopicID{}, partitions, configs)
}

func (fn *fakeNode) addTopicLocked(
	name string, id messages.TopicID, partitions int32, configs map[string]string,
) *metadata.Topic {
	if id.IsZero() {
		id = messages.NewTopicID()
	}
	t := wire.NewPtrTopicRecord()
	t.Name = name
	t.TopicID = id
	records := []metadata.Record{t}
	for n := range partitions {
		records = append(records, metadata.PartitionRecord(id, n, metadata.Partition{
			Leader: 1, Replicas: []messages.NodeID{1}, ISR: []messages.NodeID{1},
		}))
		fn.parts[messages.TopicPartition{Topic: name, Partition: n}] = fn.newPartition(name, n)
	}
	for k, v := range configs {
		records = append(records, metadata.ConfigRecord(messages.ResourceTopic, name, k, &v))
	}
	fn.applyLocked(records...)
	return fn.img.Topic(name)
}

func (fn *fakeNode) newPartition(topic string, n int32) *fakePartition {
	tp := messages.TopicPartition{Topic: topic, Partition: n}
	info := persistence.Info{
		TopicPartition: tp, Key: messages.PartitionKey{TopicID: messages.NewTopicID(), Partition: n},
	}
	if fn.disk == nil {
		return newFakePartition(logtest.NewLog(fn.t))
	}
	if fn.parts[tp] != nil { // the topic was recreated
		require.NoError(fn.t, fn.disk.Delete(fn.t.Context(), tp))
	}
	log, err := fn.disk.Create(fn.t.Context(), info, persistence.Config{})
	require.NoError(fn.t, err)
	return newFakePartition(log)
}

func (fn *fakeNode) createMirror(name string, configs map[string]string) {
	if configs == nil {
		configs = map[string]string{"bootstrap.servers": "127.0.0.1:1"}
	}
	var records []metadata.Record
	for k, v := range configs {
		records = append(records, metadata.ConfigRecord(messages.ResourceClusterMirror, name, k, &v))
	}
	fn.apply(records...)
}

func (fn *fakeNode) partition(topic string, n int32) *fakePartition {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return fn.parts[messages.TopicPartition{Topic: topic, Partition: n}]
}

// client returns a kgo client that can also send the mirror APIs.
func (fn *fakeNode) client(opts ...kgo.Opt) *kgo.Client {
	fn.t.Helper()
	return testkit.Client(fn.t, fn.addr, append([]kgo.Opt{kgo.MaxVersions(mirrorVersions())}, opts...)...)
}

// The methods below implement the interfaces in Deps.

func (fn *fakeNode) Image() *metadata.Image {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return fn.img
}

func (fn *fakeNode) WaitFor(context.Context, int64) error { return nil }

func (fn *fakeNode) WaitForStops(context.Context, int64) error { return nil }

func (fn *fakeNode) Partition(tp messages.TopicPartition, id messages.TopicID) (Partition, error) {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	p := fn.parts[tp]
	t := fn.img.Topic(tp.Topic)
	err := fn.lookUpErr
	fn.lookUpErr = nil
	switch {
	case err != nil:
		return nil, err
	case t == nil || p == nil:
		return nil, messages.ErrUnknownTopicOrPartition
	case !id.IsZero() && id != t.ID:
		return nil, messages.ErrUnknownTopicID
	case t.Partitions[tp.Partition].Leader != 1:
		return nil, messages.ErrNotLeader
	}
	return p, nil
}

func (fn *fakeNode) Follower(key messages.PartitionKey) (Partition, bool) {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	p := fn.parts[messages.TopicPartition{Topic: fn.img.TopicByID(key.TopicID).Name, Partition: key.Partition}]
	return p, p != nil && (p.readable == nil || p.readable())
}

func (fn *fakeNode) Allowed(who messages.Requester, op Operation, on ResourceKind, name string) bool {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return fn.deny == nil || !fn.deny(who, op, Resource{on, name})
}

// Resource identifies an ACL resource for fakeNode.deny.
type Resource struct {
	Kind ResourceKind
	Name string
}

func (fn *fakeNode) AllowedAny(who messages.Requester, op Operation, on ResourceKind) bool {
	return fn.Allowed(who, op, on, "")
}

func (fn *fakeNode) AllowedLocally(who messages.Requester, op Operation, on ResourceKind, name string) bool {
	return fn.Allowed(who, op, on, name)
}

func (fn *fakeNode) AllowedThroughCluster(who messages.Requester, op Operation, _ string) bool {
	return fn.Allowed(who, op, KindCluster, ClusterResourceName)
}

func (fn *fakeNode) Submit(_ context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	fn.who = who
	fn.commands = append(fn.commands, cmd)
	var out messages.Outcome
	switch c := cmd.(type) {
	case messages.CreateTopics:
		for _, t := range c.Topics {
			out.Items = append(out.Items, fn.applyCreateTopicLocked(t, c.ValidateOnly))
		}
	case messages.DeleteTopics:
		for _, name := range c.Names {
			r := wire.NewPtrRemoveTopicRecord()
			r.TopicID = fn.img.Topic(name).ID
			fn.applyLocked(r)
			out.Items = append(out.Items, messages.Item{Name: name})
		}
	case messages.CreatePartitions:
		for _, t := range c.Topics {
			out.Items = append(out.Items, messages.Item{Name: t.Topic, Err: fn.addPartitionsLocked(t)})
		}
	case messages.AlterConfigs:
		for _, r := range c.Resources {
			item := messages.Item{Name: r.Name}
			for _, ch := range r.Changes {
				if !c.ValidateOnly && item.Err == nil {
					item.Err = fn.tryApplyLocked(metadata.ConfigRecord(r.Type, r.Name, ch.Name, ch.Value))
				}
			}
			out.Items = append(out.Items, item)
		}
	case messages.CreateMirror:
		if fn.img.Mirror(c.Name) != nil {
			return messages.Outcome{Err: messages.ErrMirrorExists}
		}
		for _, ch := range c.Configs {
			fn.applyLocked(metadata.ConfigRecord(messages.ResourceClusterMirror, c.Name, ch.Name, ch.Value))
		}
	case messages.DeleteMirror:
		for k := range maps.Clone(fn.img.Mirror(c.Name).Configs) {
			fn.applyLocked(metadata.ConfigRecord(messages.ResourceClusterMirror, c.Name, k, nil))
		}
	case messages.StartMirrorTopics:
		out.Items = fn.setMirrorNameLocked(c.Topics, c.Mirror)
	case messages.StopMirrorTopics:
		out.Items = fn.setMirrorNameLocked(c.Topics, c.Mirror+".stopped")
	case messages.PauseMirrorTopics:
		out.Items = fn.setMirrorNameLocked(c.Topics, c.Mirror+".paused")
	case messages.ResumeMirrorTopics:
		out.Items = fn.setMirrorNameLocked(c.Topics, c.Mirror)
	case messages.BumpLeaderEpochs:
		out.Items = fn.bumpLeaderEpochsLocked(c)
	case messages.AllocateProducerIDs:
		if out.Err = fn.allocateErr; out.Err != nil {
			break
		}
		out.Items = []messages.Item{{FirstProducerID: fn.nextPID, Count: c.Count}}
		fn.nextPID += int64(c.Count)
	default:
		var ok bool
		if out.Items, ok = fn.applySecurityCommandLocked(cmd); ok {
			break
		}
		if out.Items, ok = fn.applyAdminCommandLocked(cmd); !ok {
			out.Err = fmt.Errorf("%w: %T", errFake, cmd)
		}
	}
	out.Offset = fn.img.Offset()
	return out
}

func (fn *fakeNode) applyCreateTopicLocked(t messages.NewTopic, validateOnly bool) messages.Item {
	if fn.img.Topic(t.Name) != nil {
		return messages.Item{Name: t.Name, Err: fmt.Errorf("%w: %q", messages.ErrTopicExists, t.Name)}
	}
	n := max(t.Partitions, 1)
	if n > partitionsMax {
		return messages.Item{Name: t.Name, Err: messages.ErrInvalidPartitions}
	}
	configs := map[string]string{}
	for k, v := range t.Configs {
		if v != nil {
			configs[k] = *v
		}
	}
	item := messages.Item{Name: t.Name, Partitions: n, Replication: 1}
	if !validateOnly {
		item.TopicID = fn.addTopicLocked(t.Name, t.ID, n, configs).ID
	}
	return item
}

func (fn *fakeNode) addPartitionsLocked(c messages.PartitionCount) error {
	t := fn.img.Topic(c.Topic)
	if t.Mirror != "" && t.Desired != messages.DesiredStopped {
		return fmt.Errorf("%w: topic %s belongs to mirror %s", messages.ErrReadOnlyTopic, t.Name, t.Mirror)
	}
	if c.Count > partitionsMax {
		return messages.ErrInvalidPartitions
	}
	for n := int32(len(t.Partitions)); n < c.Count; n++ {
		fn.applyLocked(metadata.PartitionRecord(t.ID, n, metadata.Partition{
			Leader: 1, Replicas: []messages.NodeID{1}, ISR: []messages.NodeID{1},
		}))
		fn.parts[messages.TopicPartition{Topic: c.Topic, Partition: n}] = fn.newPartition(c.Topic, n)
	}
	return nil
}

func (fn *fakeNode) setMirrorNameLocked(topics []messages.MirrorTopic, value string) []messages.Item {
	var items []messages.Item
	for _, t := range topics {
		item := messages.Item{Name: t.Name}
		switch {
		case fn.img.Topic(t.Name) != nil:
			fn.applyLocked(metadata.ConfigRecord(messages.ResourceTopic, t.Name, messages.MirrorNameConfig, &value))
		case fn.img.TopicByID(t.ID) != nil || t.NumPartitions > partitionsMax:
			item.Err = messages.ErrTopicExists
		case t.NumPartitions > 0:
			fn.addTopicLocked(t.Name, t.ID, t.NumPartitions, map[string]string{messages.MirrorNameConfig: value})
		default:
			item.Err = messages.ErrUnknownTopicOrPartition
		}
		items = append(items, item)
	}
	return items
}

func (fn *fakeNode) bumpLeaderEpochsLocked(c messages.BumpLeaderEpochs) []messages.Item {
	var items []messages.Item
	for _, b := range c.Bumps {
		t := fn.img.TopicByID(b.TopicID)
		item := messages.Item{TopicID: b.TopicID, Partition: b.Partition}
		switch {
		case t == nil:
			item.Err = messages.ErrUnknownTopicID
		case b.Partition < 0 || int(b.Partition) >= len(t.Partitions) || b.MinLeaderEpoch == math.MaxInt32:
			item.Err = messages.ErrUnknownTopicOrPartition
		default:
			p := t.Partitions[b.Partition]
			p.LeaderEpoch = max(b.MinLeaderEpoch, p.LeaderEpoch) + 1
			fn.applyLocked(metadata.PartitionRecord(t.ID, b.Partition, p))
			item.Name = t.Name
		}
		items = append(items, item)
	}
	return items
}

func (fn *fakeNode) IsStopping(string) bool { return fn.stoppingPolls.Add(-1) >= 0 }

func (fn *fakeNode) Describe(_ context.Context, mirror string) ([]protection.MirrorPartition, error) {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	var out []protection.MirrorPartition
	for _, p := range fn.described {
		if t := fn.img.Topic(p.Topic); t != nil && t.Mirror == mirror {
			out = append(out, p)
		}
	}
	return out, nil
}

func (fn *fakeNode) CheckSource(context.Context, messages.SourceCheck, LogDir) ([]messages.Finding, error) {
	return []messages.Finding{{Check: "source", Status: messages.CheckOK}}, nil
}

func (fn *fakeNode) OpenSource(context.Context, *metadata.Mirror) (Source, error) {
	return emptySource{}, nil
}

// emptySource responds to every request with default values.
type emptySource struct{}

func (emptySource) Relay(_ context.Context, _ string, req kmsg.Request) (kmsg.Response, error) {
	return req.ResponseKind(), nil
}

func (emptySource) Close() error { return nil }

func (fn *fakeNode) SourceTopics(context.Context, string, []string) ([]messages.MirrorTopic, error) {
	return nil, fn.planErr
}

func (fn *fakeNode) PlanStart(context.Context, messages.StartMirrorTopics) ([]messages.PlannedStart, error) {
	return fn.planned, fn.planErr
}

func (fn *fakeNode) ReadPage(req metadata.PageRequest) (metadata.Page, error) {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	fn.pageRequest = req
	return fn.page, fn.pageErr
}

func (fn *fakeNode) State(tp messages.TopicPartition) messages.State {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	if s, ok := fn.states[tp]; ok {
		return s
	}
	return messages.StateUnknown
}

func (fn *fakeNode) CheckStart(_ context.Context, cmd messages.StartMirrorTopics) []messages.StartCheck {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	checks := make([]messages.StartCheck, len(cmd.Topics))
	for i, t := range cmd.Topics {
		checks[i].Err = fn.startErrs[t.Name]
	}
	return checks
}

func (fn *fakeNode) FinalOffsetSync(context.Context, string, messages.NewerOffsets) map[string]messages.OffsetSync {
	return nil
}

func (fn *fakeNode) Upstream(context.Context, messages.UpstreamQuery) messages.Upstream {
	return messages.Upstream{}
}

func (fn *fakeNode) Report(string) *protection.Report {
	if fn.findings == nil {
		return nil
	}
	return &protection.Report{Findings: fn.findings}
}

func (fn *fakeNode) CheckDelete(context.Context, string) (map[string]messages.Epochs, error) {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return nil, fn.deleteErr
}

func (fn *fakeNode) Recover(_ context.Context, r messages.RecoverMirrorTopics) []messages.Item {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	var items []messages.Item
	for _, t := range r.Topics {
		items = append(items, messages.Item{Name: t, Err: fn.recoverErr[t]})
	}
	return items
}

func (fn *fakeNode) ReadMirrorStates(_ context.Context, _ string, body []byte) ([]byte, error) {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	if fn.busErr != nil {
		return nil, fn.busErr
	}
	req := wire.NewReadMirrorStatesRequest()
	if err := req.ReadFrom(body); err != nil {
		return nil, err
	}
	resp := wire.NewReadMirrorStatesResponse()
	for _, t := range req.Topics {
		rt := wire.NewReadMirrorStatesResponseTopicStates()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			rp := wire.NewReadMirrorStatesResponsePartitionStateData()
			rp.PartitionIndex = p.PartitionIndex
			rp.State = int8(messages.StateMirroring)
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp.AppendTo(nil), nil
}

func (fn *fakeNode) WriteMirrorStates(_ context.Context, _ string, body []byte) ([]byte, error) {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	if fn.busErr != nil {
		return nil, fn.busErr
	}
	req := wire.NewWriteMirrorStatesRequest()
	if err := req.ReadFrom(body); err != nil {
		return nil, err
	}
	resp := wire.NewWriteMirrorStatesResponse()
	for _, t := range req.Topics {
		rt := wire.NewWriteMirrorStatesResponseTopicResult()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			rp := wire.NewWriteMirrorStatesResponsePartitionResult()
			rp.PartitionIndex = p.PartitionIndex
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp.AppendTo(nil), nil
}

func (fn *fakeNode) lastCommand() messages.Command {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return fn.commands[len(fn.commands)-1]
}

// applyAdminCommandLocked applies quota, feature and replica commands. ok is false for other commands.
func (fn *fakeNode) applyAdminCommandLocked(cmd messages.Command) (items []messages.Item, ok bool) {
	switch c := cmd.(type) {
	case messages.AlterClientQuotas:
		for _, e := range c.Entries {
			for _, v := range e.Values {
				fn.applyLocked(metadata.QuotaRecord(e.Entity, v.Key, v.Value))
			}
			items = append(items, messages.Item{})
		}
	case messages.UpdateFeatures:
		for _, u := range c.Updates {
			r := wire.NewPtrFeatureLevelRecord()
			r.Name = u.Name
			r.FeatureLevel = u.Level
			fn.applyLocked(r)
			items = append(items, messages.Item{})
		}
	case messages.ElectLeaders:
		for _, e := range c.Elections {
			r := wire.NewPtrPartitionChangeRecord()
			r.TopicID = e.TopicID
			r.PartitionID = e.Partition
			r.Leader = int32(e.Node)
			fn.applyLocked(r)
			items = append(items, messages.Item{})
		}
	case messages.ReassignPartitions:
		items = make([]messages.Item, len(c.Changes))
	default:
		return nil, false
	}
	return items, true
}

// applySecurityCommandLocked applies ACL and SCRAM commands. ok is false for other commands.
func (fn *fakeNode) applySecurityCommandLocked(cmd messages.Command) (items []messages.Item, ok bool) {
	switch c := cmd.(type) {
	case messages.CreateACLs:
		for _, a := range c.Entries {
			if fn.img.ACL(a) == nil {
				fn.applyLocked(metadata.ACLRecord(metadata.StoredACL{ACL: a, ID: messages.NewTopicID()}))
			}
			items = append(items, messages.Item{Err: a.Check()})
		}
	case messages.DeleteACLs:
		for _, f := range c.Filters {
			var item messages.Item
			for _, a := range fn.img.ACLs() {
				if f.Matches(a.ACL) {
					item.ACLs = append(item.ACLs, a.ACL)
					fn.applyLocked(metadata.RemoveACLRecord(a.ID))
				}
			}
			items = append(items, item)
		}
	case messages.AlterScram:
		for _, ch := range c.Changes {
			err := messages.CheckScram(ch)
			if err == nil {
				fn.applyLocked(metadata.ScramRecord(metadata.ScramUser{Name: ch.User, Mechanism: ch.Mechanism}, ch.Set))
			}
			items = append(items, messages.Item{Err: err})
		}
	default:
		return nil, false
	}
	return items, true
}

// The production types must implement the broker's interfaces.
var (
	_ Partition = (*replica.Replica)(nil)
	_ History   = (*metadata.Store)(nil)
)
