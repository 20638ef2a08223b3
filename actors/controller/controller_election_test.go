package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/cluster/bus"
	"kagami/cluster/membership"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// sharedLog is one metadata log that several nodes follow, each at its own pace.
type sharedLog struct {
	mu      sync.Mutex
	entries []sharedEntry
	tip     *metadata.Image // cluster metadata after applying all entries
	node    messages.NodeID // the log's current leader, which is the only node that may append
	epoch   int32
	moved   chan struct{}
}

type sharedEntry struct {
	// records is nil if the writer had already been replaced as controller. Nodes ignore such an
	// entry.
	records []metadata.Record
}

func newSharedLog() *sharedLog {
	return &sharedLog{tip: metadata.EmptyImage(), moved: make(chan struct{})}
}

// sharedView is one node's view of a sharedLog.
type sharedView struct {
	log     *sharedLog
	node    messages.NodeID
	mu      sync.Mutex
	img     *metadata.Image
	applied int
	paused  bool // if set, the node applies no new entries and its metadata becomes stale
	lost    bool // if set, the node's appends reach the log but are never acknowledged
}

func (l *sharedLog) view(node messages.NodeID) *sharedView {
	return &sharedView{log: l, node: node, img: metadata.EmptyImage()}
}

func (v *sharedView) Image() *metadata.Image {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.log.mu.Lock()
	defer v.log.mu.Unlock()
	for !v.paused && v.applied < len(v.log.entries) {
		e := v.log.entries[v.applied]
		v.applied++
		if e.records == nil {
			continue
		}
		d, err := v.img.Apply(v.img.Offset()+1, e.records)
		if err != nil {
			panic(err)
		}
		v.img = d.New
	}
	return v.img
}

func (v *sharedView) claim(_ context.Context, epoch int32) error {
	v.log.mu.Lock()
	defer v.log.mu.Unlock()
	if epoch < v.log.epoch || (epoch == v.log.epoch && v.node != v.log.node) {
		return fmt.Errorf("claim epoch %d: %w", epoch, messages.ErrFencedLeaderEpoch)
	}
	v.log.epoch = epoch
	v.log.node = v.node
	return nil
}

func (v *sharedView) AppendAll(ctx context.Context, changes []metadata.Change) ([]int64, error) {
	l := v.log
	l.mu.Lock()
	if l.node != v.node {
		l.mu.Unlock()
		return nil, fmt.Errorf("append: %w", messages.ErrNotLeader)
	}
	var offsets []int64
	stale := false
	for _, c := range changes {
		claim := c.Claim
		for _, r := range c.Records {
			if cr, ok := r.(*wire.ControllerClaimRecord); ok {
				claim = cr.Epoch - 1
			}
		}
		if claim < l.tip.ControllerEpoch() {
			l.entries = append(l.entries, sharedEntry{})
			stale = true
			continue
		}
		d, err := l.tip.Apply(l.tip.Offset()+1, c.Records)
		if err != nil {
			l.mu.Unlock()
			return nil, err
		}
		l.tip = d.New
		l.entries = append(l.entries, sharedEntry{records: c.Records})
		offsets = append(offsets, l.tip.Offset())
	}
	close(l.moved)
	l.moved = make(chan struct{})
	end := len(l.entries)
	l.mu.Unlock()
	v.mu.Lock()
	lost := v.lost
	v.mu.Unlock()
	if lost {
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	if err := v.wait(ctx, func() bool { return v.applied >= end }); err != nil {
		return nil, err
	}
	if stale {
		return nil, metadata.ErrStale
	}
	return offsets, nil
}

func (v *sharedView) WaitFor(ctx context.Context, offset int64) error {
	return v.wait(ctx, func() bool { return v.img.Offset() >= offset })
}

func (v *sharedView) wait(ctx context.Context, there func() bool) error {
	for {
		v.Image()
		v.mu.Lock()
		ok := there()
		v.mu.Unlock()
		if ok {
			return nil
		}
		select {
		case <-time.After(time.Millisecond):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (v *sharedView) set(f func(*sharedView)) { v.mu.Lock(); defer v.mu.Unlock(); f(v) }

// controllers is a cluster of controllers in which the test chooses the eligible node.
type controllers struct {
	t         *testing.T
	log       *sharedLog
	views     map[messages.NodeID]*sharedView
	nodes     map[messages.NodeID]*Controller
	mu        sync.Mutex
	candidate messages.NodeID
	// If set, rewrites the outcomes of forwarded commands.
	remote func(to messages.NodeID, out messages.Outcome) messages.Outcome
	// This node accepts commands but never responds.
	silent    messages.NodeID
	forwards  int
	reconcile func(node messages.NodeID, img *metadata.Image) messages.Command
}

func startControllers(t *testing.T, first messages.NodeID, ids ...messages.NodeID) *controllers {
	t.Helper()
	// This cleanup runs last. It advances the fake clock, so that the timer goroutine that
	// protoactor starts for an undeliverable message exits before the test ends.
	t.Cleanup(func() { time.Sleep(time.Minute) })
	cs := &controllers{
		t: t, log: newSharedLog(), views: map[messages.NodeID]*sharedView{},
		nodes: map[messages.NodeID]*Controller{}, candidate: first,
	}
	for _, id := range ids {
		v := cs.log.view(id)
		cs.views[id] = v
		cs.nodes[id] = startController(t, nil, func(o *Options) {
			o.Node = id
			o.Store = v
			o.Claim = v.claim
			o.RetryDelay = 100 * time.Millisecond
			o.AppendTimeout = 5 * time.Second
			o.SubmitTimeout = 10 * time.Second
			o.Live = func() []messages.NodeID { return ids }
			o.Peers = &Peers{
				Candidate: func() bool { return cs.isCandidate(id) }, WaitFor: v.WaitFor,
				Interval: 50 * time.Millisecond,
				Reconcile: func(img *metadata.Image) messages.Command {
					cs.mu.Lock()
					reconcile := cs.reconcile
					cs.mu.Unlock()
					if reconcile == nil {
						return nil
					}
					return reconcile(id, img)
				},
				Remote: cs.forward,
			}
		})
	}
	return cs
}

func (cs *controllers) isCandidate(id messages.NodeID) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.candidate == id
}

func (cs *controllers) elect(id messages.NodeID) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.candidate = id
}

func (cs *controllers) forward(ctx context.Context, to messages.NodeID, f messages.ForwardedCommand) messages.Outcome {
	cs.mu.Lock()
	cs.forwards++
	change := cs.remote
	silent := cs.silent == to
	cs.mu.Unlock()
	var out messages.Outcome
	if silent {
		<-ctx.Done()
		out = decodeOutcome(outcome{}, context.Cause(ctx))
	} else {
		out = decodeOutcome(cs.nodes[to].runForwarded(ctx, f))
	}
	if change != nil {
		out = change(to, out)
	}
	return out
}

func (cs *controllers) awaitController(id messages.NodeID) {
	cs.t.Helper()
	testkit.Await(cs.t, fmt.Sprint("controller ", id), func() error {
		if now := cs.views[id].Image().Controller(); now != id {
			return fmt.Errorf("node %d is the controller", now)
		}
		return cs.nodes[id].submitLocal(cs.t.Context(), alice, messages.AllocateProducerIDs{}).Err
	})
}

func TestControllerEligibility(t *testing.T) {
	live := []messages.NodeID{1, 2, 3}
	first := slices.MinFunc(live, func(a, b messages.NodeID) int {
		if controllerRank(a) < controllerRank(b) {
			return -1
		}
		return 1
	})
	second := live[0]
	if second == first {
		second = live[1]
	}
	const dead = time.Second
	for name, row := range map[string]struct {
		v    Candidacy
		want bool
	}{
		"new cluster: bootstrap node": {
			Candidacy{Node: second, BootstrapNode: second, Incumbent: messages.NoNode, Live: live, DeadAfter: dead},
			true,
		},
		"new cluster: other node that ranks first": {
			Candidacy{Node: first, BootstrapNode: second, Incumbent: messages.NoNode, Live: live, DeadAfter: dead},
			false,
		},
		"new cluster of unknown origin: bootstrap node is down": {
			Candidacy{
				Node: first, BootstrapNode: second, Incumbent: messages.NoNode, Live: []messages.NodeID{first},
				DeadAfter: dead, Silence: time.Hour,
			}, false,
		},
		"empty cluster: bootstrap node has long been down": {
			Candidacy{
				Node: first, BootstrapNode: second, Origin: membership.OriginEmpty, Incumbent: messages.NoNode,
				Live: []messages.NodeID{first}, DeadAfter: dead, Silence: 3*dead + 1,
			}, true,
		},
		"empty cluster: bootstrap node is briefly down": {
			Candidacy{
				Node: first, BootstrapNode: second, Origin: membership.OriginEmpty, Incumbent: messages.NoNode,
				Live: []messages.NodeID{first}, DeadAfter: dead, Silence: 3 * dead,
			}, false,
		},
		"empty cluster: bootstrap node is live but slow": {
			Candidacy{
				Node: first, BootstrapNode: second, Origin: membership.OriginEmpty, Incumbent: messages.NoNode,
				Live: live, DeadAfter: dead, Silence: time.Hour,
			}, false,
		},
		"empty cluster: another node ranks first": {
			Candidacy{
				Node: second, BootstrapNode: 99, Origin: membership.OriginEmpty, Incumbent: messages.NoNode, Live: live,
				DeadAfter: dead, Silence: 3*dead + 1,
			}, false,
		},
		"empty cluster: first-ranked node does not claim": {
			Candidacy{
				Node: second, BootstrapNode: 99, Origin: membership.OriginEmpty, Incumbent: messages.NoNode, Live: live,
				DeadAfter: dead, Silence: 6*dead + 1,
			}, true,
		},
		"expanded cluster: original node has its log": {
			Candidacy{
				Node: second, BootstrapNode: second, Origin: membership.OriginSingleNode, HasLog: true,
				Incumbent: messages.NoNode, Live: live, DeadAfter: dead,
			}, true,
		},
		"expanded cluster: original node lost its log": {
			Candidacy{
				Node: second, BootstrapNode: second, Origin: membership.OriginSingleNode, Incumbent: messages.NoNode,
				Live: live, DeadAfter: dead, Silence: time.Hour,
			}, false,
		},
		"expanded cluster: new node": {
			Candidacy{
				Node: first, BootstrapNode: second, Origin: membership.OriginSingleNode, HasLog: true,
				Incumbent: messages.NoNode, Live: []messages.NodeID{first}, DeadAfter: dead, Silence: time.Hour,
			}, false,
		},
		"the incumbent stays": {
			Candidacy{Node: second, Incumbent: second, Live: live, DeadAfter: dead}, true,
		},
		"an isolated incumbent steps down": {
			Candidacy{Node: second, Incumbent: second, Live: live, DeadAfter: dead, Isolated: true}, false,
		},
		"incumbent sends heartbeats": {
			Candidacy{Node: first, Incumbent: second, Live: live, DeadAfter: dead, Silence: dead - 1}, false,
		},
		"incumbent failed: first-ranked node": {
			Candidacy{Node: first, Incumbent: second, Live: live, DeadAfter: dead, Silence: dead}, true,
		},
		"incumbent failed: second-ranked node": {
			Candidacy{Node: second, Incumbent: first, Live: live, DeadAfter: dead, Silence: dead}, false,
		},
		"first-ranked node is down": {
			Candidacy{Node: second, Incumbent: first, Live: []messages.NodeID{second}, DeadAfter: dead, Silence: dead},
			true,
		},
		"first-ranked node does not claim in time": {
			Candidacy{Node: second, Incumbent: first, Live: live, DeadAfter: dead, Silence: 3*dead + 1}, true,
		},
		"isolated bootstrap node": {
			Candidacy{
				Node: first, BootstrapNode: first, Incumbent: messages.NoNode, Live: live,
				DeadAfter: dead, Isolated: true,
			}, false,
		},
		"incumbent runs, but stays silent": {
			Candidacy{
				Node: first, Incumbent: second, Live: live, DeadAfter: dead, Silence: time.Hour, IncumbentRuns: true,
				Connected: 4 * dead,
			}, true,
		},
		"incumbent runs, and the journal has just returned": {
			Candidacy{
				Node: first, Incumbent: second, Live: live, DeadAfter: dead, Silence: time.Hour,
				IncumbentRuns: true, Connected: dead,
			}, false,
		},
		"incumbent is shutting down": {
			Candidacy{
				Node: second, Incumbent: second, Live: []messages.NodeID{first}, DeadAfter: dead, IncumbentYields: true,
			}, false,
		},
		"successor of an incumbent that is shutting down": {
			Candidacy{
				Node: first, Incumbent: second, Live: []messages.NodeID{first}, DeadAfter: dead, IncumbentYields: true,
			}, true,
		},
		"incumbent is shutting down without a successor": {
			Candidacy{Node: second, Incumbent: second, DeadAfter: dead, IncumbentYields: true}, true,
		},
		"candidate is shutting down": {
			Candidacy{
				Node: second, Incumbent: first, Live: []messages.NodeID{first}, DeadAfter: dead, Silence: time.Hour,
			}, false,
		},
		"no live node": {
			Candidacy{Node: first, Incumbent: second, DeadAfter: dead, Silence: dead}, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			if got := row.v.Eligible(); got != row.want {
				t.Fatalf("got %v", got)
			}
		})
	}
}

func TestCommandsAreForwardedToActiveController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs := startControllers(t, 1, 1, 2)
		cs.awaitController(1)
		if e := cs.log.tip.ControllerEpoch(); e != 1 {
			t.Fatalf("epoch %d: the other node claimed as well", e)
		}
		// A forwarded command returns only once the forwarding node's metadata shows the change.
		out := cs.nodes[2].Submit(t.Context(), alice, newTopic("a"))
		if out.Err != nil || out.Items[0].Err != nil || cs.views[2].Image().Topic("a") == nil || cs.forwards == 0 {
			t.Fatalf("%+v, %d forwarded", out, cs.forwards)
		}
		// errors.Is still recognizes the per-item errors of a forwarded command.
		if out = cs.nodes[2].Submit(t.Context(), alice, newTopic("a")); out.Err != nil ||
			!errors.Is(out.Items[0].Err, messages.ErrTopicExists) {
			t.Fatalf("%+v", out)
		}
		// When node 2 is elected, node 1 steps down and forwards commands to node 2.
		cs.elect(2)
		cs.awaitController(2)
		if out = cs.nodes[1].Submit(t.Context(), alice, newTopic("b")); out.Err != nil || out.Items[0].Err != nil {
			t.Fatalf("%+v", out)
		}
		time.Sleep(time.Second)
		if c := cs.log.tip; c.Controller() != 2 || c.ControllerEpoch() != 2 {
			t.Fatalf("controller %d, epoch %d", c.Controller(), c.ControllerEpoch())
		}
	})
}

// A controller that was frozen or partitioned while another took over cannot write to the log.
func TestDeposedControllerIsFenced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs := startControllers(t, 1, 1, 2)
		cs.awaitController(1)
		cs.views[2].Image()
		cs.views[1].set(func(v *sharedView) { v.paused = true })
		cs.elect(2)
		cs.awaitController(2)
		entries := len(cs.log.entries)
		cs.elect(1) // node 1 has stale metadata and still considers itself the controller
		out := cs.nodes[1].submitLocal(t.Context(), alice, newTopic("late"))
		if out.Err == nil || cs.log.tip.Topic("late") != nil {
			t.Fatalf("%+v", out)
		}
		if n := len(cs.log.entries); n != entries {
			t.Fatalf("%d entries were appended", n-entries)
		}
		cs.elect(2)
		cs.views[1].set(func(v *sharedView) { v.paused = false })
		if out = cs.nodes[1].Submit(t.Context(), alice, newTopic("again")); out.Err != nil ||
			cs.log.tip.Controller() != 2 {
			t.Fatalf("%+v", out)
		}
	})
}

// A node whose elections keep failing must reject the commands that arrived during an election,
// so that their callers can forward them to the active controller.
func TestFailedElectionRejectsQueuedCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs := startControllers(t, messages.NoNode, 1, 2)
		cs.views[1].set(func(v *sharedView) { v.lost = true })
		cs.elect(1)
		time.Sleep(time.Second) // node 1 now waits for the acknowledgement of its election record
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, cs.nodes[1].submitLocal(ctx, alice, newTopic("a")).Err, messages.ErrNotController)
	})
}

// A controller that is cut off from the cluster must reject new commands promptly, even while an
// append is in flight.
func TestIsolatedControllerRejectsCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs := startControllers(t, 1, 1, 2)
		cs.awaitController(1)
		cs.elect(messages.NoNode) // simulate isolation by making node 1 ineligible as controller
		time.Sleep(200 * time.Millisecond)
		start := time.Now()
		if out := cs.nodes[1].submitLocal(t.Context(), alice, newTopic("a")); !errors.Is(out.Err,
			messages.ErrNotController) || time.Since(start) > 0 {
			t.Fatalf("%+v after %s", out, time.Since(start))
		}
		cs.elect(1)
		cs.awaitController(1)
		cs.views[1].set(func(v *sharedView) { v.lost = true })
		first := make(chan messages.Outcome, 1)
		go func() { first <- cs.nodes[1].submitLocal(t.Context(), alice, newTopic("b")) }()
		synctest.Wait()
		cs.elect(messages.NoNode)
		start = time.Now()
		if out := cs.nodes[1].submitLocal(t.Context(), alice, newTopic("c")); !errors.Is(out.Err,
			messages.ErrNotController) || time.Since(start) > time.Second {
			t.Fatalf("%+v after %s", out, time.Since(start))
		}
		if out := <-first; out.Err == nil || errors.Is(out.Err, messages.ErrNotController) {
			t.Fatalf("want an unknown outcome for the command in flight, got %+v", out)
		}
	})
}

// A forwarded command is retried only after NOT_CONTROLLER, the only error that guarantees that
// nothing was changed. Other errors are returned to the client.
func TestForwardedCommandIsRetriedOnlyIfRefused(t *testing.T) {
	for name, row := range map[string]struct {
		err      error
		forwards int
		want     error
	}{
		"not controller":  {messages.ErrNotController, 3, nil},
		"unknown outcome": {messages.ErrTimedOut, 1, messages.ErrTimedOut},
		"storage":         {messages.ErrStorage, 1, messages.ErrStorage},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cs := startControllers(t, 1, 1, 2)
				cs.awaitController(1)
				cs.views[2].Image()
				cs.mu.Lock()
				cs.remote = func(_ messages.NodeID, out messages.Outcome) messages.Outcome {
					cs.mu.Lock()
					defer cs.mu.Unlock()
					if cs.forwards < 3 {
						return messages.Outcome{Err: fmt.Errorf("injected: %w", row.err), Offset: messages.NoOffset}
					}
					return out
				}
				cs.mu.Unlock()
				out := cs.nodes[2].Submit(t.Context(), alice, messages.AllocateProducerIDs{})
				if !errors.Is(out.Err, row.want) || cs.forwards != row.forwards {
					t.Fatalf("%+v after %d forwards", out, cs.forwards)
				}
			})
		})
	}
}

// Without a controller, a command is retried until its deadline. The error must then report both
// the timeout and the missing controller.
func TestCommandIsRetriedUntilDeadlineWithoutController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs := startControllers(t, messages.NoNode, 1, 2)
		start := time.Now()
		out := cs.nodes[2].Submit(t.Context(), alice, newTopic("a"))
		if !errors.Is(out.Err, messages.ErrTimedOut) || !errors.Is(out.Err, messages.ErrNotController) ||
			time.Since(start) != 10*time.Second {
			t.Fatalf("%+v after %s", out, time.Since(start))
		}
		done := make(chan messages.Outcome, 1)
		go func() { done <- cs.nodes[2].Submit(t.Context(), alice, newTopic("a")) }()
		time.Sleep(time.Second)
		cs.elect(1)
		if out := <-done; out.Err != nil {
			t.Fatalf("%+v", out)
		}
	})
}

func TestForwardingReportsUnknownOutcomeAsTimeout(t *testing.T) {
	for name, row := range map[string]struct{ err, want, not error }{
		"no responders":   {bus.ErrNoResponders, messages.ErrNotController, messages.ErrTimedOut},
		"unknown command": {messages.ErrUnsupportedVersion, messages.ErrUnsupportedVersion, messages.ErrTimedOut},
		"timeout":         {messages.ErrTimedOut, messages.ErrTimedOut, messages.ErrNotController},
		"connection lost": {errors.New("broken pipe"), messages.ErrTimedOut, messages.ErrNotController},
	} {
		t.Run(name, func(t *testing.T) {
			out := decodeOutcome(outcome{}, row.err)
			if !errors.Is(out.Err, row.want) || errors.Is(out.Err, row.not) || out.Offset != messages.NoOffset {
				t.Fatalf("%+v", out)
			}
		})
	}
}

// The controller keeps moving leaders off a dead node, a few per command, until that node leads no
// partition.
func TestControllerReconcilesPlacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs := startControllers(t, 1, 1, 2)
		cs.awaitController(1)
		for _, id := range []messages.NodeID{1, 2} {
			register := messages.RegisterNode{Node: messages.Node{
				ID: id, Endpoints: []messages.Endpoint{{
					Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "h", Port: 9094,
				}},
			}}
			if out := cs.nodes[1].Submit(t.Context(), alice, register); out.Err != nil {
				t.Fatal(out.Err)
			}
		}
		out := cs.nodes[1].Submit(t.Context(), alice,
			messages.CreateTopics{Topics: []messages.NewTopic{{Name: "t", Partitions: 10, ReplicationFactor: 2}}})
		if out.Err != nil || out.Items[0].Err != nil {
			t.Fatalf("%+v", out)
		}
		led := countLeaders(cs.views[1].Image())
		if led[1] == 0 || led[2] == 0 {
			t.Fatalf("leaders are not spread: %v", led)
		}
		entries := len(cs.log.entries)
		cs.mu.Lock()
		cs.reconcile = func(node messages.NodeID, img *metadata.Image) messages.Command {
			cmd := messages.PlaceLeaders{Live: []messages.NodeID{1}, Max: 2}
			if !PlacementDue(img, cmd, node, nil) {
				return nil
			}
			return cmd
		}
		cs.mu.Unlock()
		time.Sleep(2 * time.Second)
		if after := countLeaders(cs.views[1].Image()); after[1] != 10 {
			t.Fatalf("%v", after)
		}
		if n := len(cs.log.entries) - entries; n != (led[2]+1)/2 {
			t.Fatalf("%d commands moved %d leaders, 2 at a time", n, led[2])
		}
		if who := cs.log.tip.Controller(); who != 1 {
			t.Fatal(who)
		}
	})
}

func countLeaders(img *metadata.Image) map[messages.NodeID]int {
	out := map[messages.NodeID]int{}
	for _, t := range img.Topics() {
		for _, p := range t.Partitions {
			out[p.Leader]++
		}
	}
	return out
}

func imageWithController(t *testing.T, node messages.NodeID, epoch int32) *metadata.Image {
	t.Helper()
	r := wire.NewPtrControllerClaimRecord()
	r.NodeID = int32(node)
	r.Epoch = epoch
	d, err := metadata.EmptyImage().Apply(1, []metadata.Record{r})
	require.NoError(t, err)
	return d.New
}

// A leader epoch bump is retried across controller changes until a controller responds.
func TestBumpAbandonsUnresponsiveController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var image atomic.Pointer[metadata.Image]
		image.Store(imageWithController(t, 1, 1))
		resp := wire.NewPtrBumpLeaderEpochsResponse()
		topic := wire.NewBumpLeaderEpochsResponseTopicResult()
		topic.Partitions = append(topic.Partitions, wire.NewBumpLeaderEpochsResponsePartitionResult())
		resp.Topics = append(resp.Topics, topic)
		bus := &actortest.ScriptedBus{
			Hanging: map[string]bool{"bump.1": true}, Unserved: map[string]bool{"bump.2": true},
			Response: resp.AppendTo(nil),
		}
		time.AfterFunc(time.Second, func() { image.Store(imageWithController(t, 2, 2)) })
		time.AfterFunc(2*time.Second, func() { image.Store(imageWithController(t, 3, 3)) })
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Hour,
			errors.New("the request waited for its full deadline"))
		defer cancel()
		errs, err := BumpEpochs(ctx, bus, image.Load, clock.Wall{}, 9, []messages.EpochBump{{}})
		require.NoError(t, err)
		require.Equal(t, []error{nil}, errs)
		require.Equal(t, "bump.3", bus.Requested[len(bus.Requested)-1])
		require.Contains(t, bus.Requested, "bump.2")
	})
}

// A command sent to a frozen controller fails with an unknown outcome as soon as a successor is
// elected.
func TestForwardedCommandAbandonsUnresponsiveController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cs := startControllers(t, 1, 1, 2, 3)
		cs.awaitController(1)
		cs.mu.Lock()
		cs.silent = 1
		cs.mu.Unlock()
		time.AfterFunc(time.Second, func() { cs.elect(2) })
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Hour,
			errors.New("the request waited for its full deadline"))
		defer cancel()
		out := cs.nodes[3].Submit(ctx, alice, newTopic("a"))
		require.ErrorIs(t, out.Err, messages.ErrTimedOut)
		require.ErrorIs(t, out.Err, errControllerMoved)
		out = cs.nodes[3].Submit(ctx, alice, newTopic("a"))
		require.NoError(t, out.Err)
	})
}
