//go:build integration

package replica

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kagami/cluster/journal"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/faultfs"
	"kagami/persistence/metadata"
)

// tortureSpeed is the factor by which the nodes' clock runs faster than real time.
const tortureSpeed = 20

type fastClock struct{ began time.Time }

func (c fastClock) Now() time.Time { return c.began.Add(time.Since(c.began) * tortureSpeed) }

func (fastClock) AfterFunc(d time.Duration, f func()) func() bool {
	return time.AfterFunc(d/tortureSpeed, f).Stop
}

func (fastClock) Sleep(ctx context.Context, d time.Duration) error {
	return clock.Wall{}.Sleep(ctx, d/tortureSpeed)
}

// sleep waits for d on the nodes' clock.
func (tor *torture) sleep(d time.Duration) { time.Sleep(d / tortureSpeed) }

func (tor *torture) withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, d/tortureSpeed, messages.ErrTimedOut)
}

// torture runs random operations on three nodes with real replicas and segments. Their file system
// loses unsynced data in crashes, and their streams lose, delay, duplicate and reorder messages. A
// reference model (the oracle) computes every replica's expected log from the stored messages.
type torture struct {
	t         *testing.T
	seed      uint64
	oracle    *tortureOracle
	shared    map[int32]*tortureStream
	nodes     []*tortureNode
	names     int            // number of topics created
	ops, late sync.WaitGroup // running operations, and delayed stream callbacks
	quiet     atomic.Bool    // disables fault injection
	// Set once the test has replaced the end of a stream, so that errors about lost messages are expected.
	rewound       atomic.Bool
	clock         fastClock
	steps         strings.Builder // names of the steps taken
	acked, copied atomic.Int64
	trace         tortureTrace

	rndMu sync.Mutex
	rnd   *rand.Rand
}

func (tor *torture) intn(n int) int {
	tor.rndMu.Lock()
	defer tor.rndMu.Unlock()
	return tor.rnd.IntN(n)
}

// faultChance returns true with a probability of n percent, and false while faults are disabled.
func (tor *torture) faultChance(n int) bool { return !tor.quiet.Load() && tor.intn(100) < n }

func (tor *torture) errorf(format string, args ...any) {
	tor.t.Helper()
	text := fmt.Sprintf(format, args...)
	tor.tracef(traceStep+"%s", text)
	tor.t.Errorf("seed %d at %s: %s", tor.seed, time.Since(tor.clock.began), text)
}

// TestReplicasSurviveRandomFaults runs KAGAMI_TORTURE_SEEDS seeds starting at
// KAGAMI_TORTURE_FIRST, or only KAGAMI_TORTURE_SEED. A seed does not fix goroutine scheduling, so
// reproducing a failure may take several runs.
func TestReplicasSurviveRandomFaults(t *testing.T) {
	first := uint64(1)
	n := 16
	if s := os.Getenv("KAGAMI_TORTURE_SEEDS"); s != "" {
		n, _ = strconv.Atoi(s)
	}
	if s := os.Getenv("KAGAMI_TORTURE_FIRST"); s != "" {
		first, _ = strconv.ParseUint(s, 10, 64)
	}
	if s := os.Getenv("KAGAMI_TORTURE_SEED"); s != "" {
		first, _ = strconv.ParseUint(s, 10, 64)
		n = 1
	}
	for seed := first; seed < first+uint64(n); seed++ {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			runTorture(t, seed)
			if t.Failed() {
				t.Logf("reproduce with: KAGAMI_TORTURE_SEED=%d go test -tags integration -race -count 5 -run "+
					"TestReplicasSurviveRandomFaults ./cluster/replica", seed)
			}
		})
	}
}

func runTorture(t *testing.T, seed uint64) {
	t.Helper()
	x := &torture{
		t: t, seed: seed, oracle: newTortureOracle(), shared: map[int32]*tortureStream{}, clock: fastClock{time.Now()},
		rnd: rand.New(rand.NewPCG(seed, 11)),
	}
	for id := journal.MetadataShard; id < testShardsMax; id++ {
		x.shared[id] = &tortureStream{x: x, id: id, first: 1, ids: map[string]uint64{}, moved: make(chan struct{})}
	}
	for id := messages.NodeID(1); id <= 3; id++ {
		n := &tortureNode{x: x, id: id}
		n.attachDisk(faultfs.New())
		x.nodes = append(x.nodes, n)
	}
	x.restartAll()
	for tries := 0; !x.writeMetadata(func(img *metadata.Image) []metadata.Record {
		if img.ClusterID() != "" {
			return nil // an earlier attempt succeeded without an acknowledgement
		}
		r := wire.NewPtrClusterRecord()
		r.ClusterID = "torture"
		return []metadata.Record{r}
	}); tries++ {
		x.sleep(200 * time.Millisecond)
		if tries > 200 {
			t.Fatal("no node accepted the first metadata record")
		}
	}
	for range 3 {
		x.createTopic()
	}
	steps := 60 + x.intn(120)
	for range steps {
		x.step()
		if t.Failed() {
			break
		}
	}
	x.heal()
	if !t.Failed() && x.intn(2) == 0 {
		x.quiet.Store(false)
		x.blackout()
		x.heal()
	}
	if !t.Failed() && x.intn(3) == 0 {
		x.rewindStream()
	}
	if t.Failed() {
		x.printTrace()
	}
	for _, n := range x.nodes {
		n.stop()
	}
	x.late.Wait()
	for _, n := range x.nodes {
		// Fails if recovery or repair damaged a quarantine entry.
		quarantinedBatches(t, openQuarantine(t, n.fs, "/data"))
	}
	t.Logf("%s; %d shards, %d messages, %d commits, %d appends acknowledged, %d chunks copied",
		&x.steps, x.oracle.shards().Next(), x.oracle.messages, x.oracle.commits, x.acked.Load(), x.copied.Load())
}

// step performs one random action, and then compares the in-sync replicas with their expected
// states.
func (tor *torture) step() {
	n := tor.nodes[tor.intn(len(tor.nodes))]
	for k, i := tor.intn(100), 0; i < len(tortureSteps); i++ {
		if k -= tortureSteps[i].percent; k < 0 {
			fmt.Fprintf(&tor.steps, "%s%d ", tortureSteps[i].name, n.id)
			tor.tracef(traceStep+"%s %d", tortureSteps[i].name, n.id)
			tortureSteps[i].do(tor, n)
			break
		}
	}
	tor.sleep(time.Duration(tor.intn(80)) * time.Millisecond)
	tor.checkReplicaStates()
}

var tortureSteps = []struct {
	name    string
	percent int
	do      func(x *torture, n *tortureNode)
}{
	{"op", 35, func(x *torture, _ *tortureNode) {
		for range 1 + x.intn(25) {
			x.startRandomOperation()
		}
	}},
	{"split", 3, func(x *torture, n *tortureNode) { x.split(n) }},
	{"lead", 6, func(x *torture, _ *tortureNode) { x.moveLeader() }},
	{"replicas", 4, func(x *torture, _ *tortureNode) { x.changeReplicas() }},
	{"create", 2, func(x *torture, _ *tortureNode) { x.createTopic() }},
	{"delete", 3, func(x *torture, _ *tortureNode) { x.deleteTopic() }},
	{"stop", 4, func(_ *torture, n *tortureNode) { n.stop() }},
	{"crash", 5, func(_ *torture, n *tortureNode) { n.crash() }},
	{"truncate", 3, func(x *torture, n *tortureNode) { x.truncateAndCrash(n) }},
	{"fuse", 2, func(x *torture, n *tortureNode) { n.crashIn(x.intn(40)) }},
	{"full", 2, func(x *torture, n *tortureNode) {
		n.diskFull.Store(int32(x.intn(6)))
		n.needsRestart = true
	}},
	{"start", 10, func(x *torture, _ *tortureNode) {
		for _, n := range x.nodes {
			if n.run.Load() == nil {
				n.start()
				return
			}
		}
	}},
	{"pause", 3, func(_ *torture, n *tortureNode) { n.pause(!n.paused.Load()) }},
	{"freeze", 3, func(_ *torture, n *tortureNode) { n.freeze(!n.frozen.active()) }},
	{"cut", 2, func(_ *torture, n *tortureNode) { n.cutFromPeers.Store(!n.cutFromPeers.Load()) }},
	{"load", 4, func(x *torture, _ *tortureNode) { x.resumeUnderLoad() }},
	{"blackout", 2, func(x *torture, _ *tortureNode) {
		x.resumeUnderLoad()
		x.blackout()
	}},
	{"stall", 2, func(x *torture, _ *tortureNode) {
		st := x.shared[int32(x.intn(int(x.oracle.shards().Next())+1))-1]
		st.Stall(!st.stalled)
	}},
	{"sleep", 5, func(x *torture, _ *tortureNode) { x.sleep(time.Duration(x.intn(6000)) * time.Millisecond) }},
}

// resumeUnderLoad brings all nodes and streams back and returns while operations are in flight.
// Without this step a majority would rarely be up, so few appends would be sent directly to
// followers.
func (tor *torture) resumeUnderLoad() {
	for _, st := range tor.shared {
		st.Stall(false)
	}
	var starting sync.WaitGroup
	for _, n := range tor.nodes {
		n.freeze(false)
		n.pause(false)
		n.crashCountdown.Store(-1)
		if n.dead.Load() {
			n.crash()
		}
		starting.Go(func() { n.start() })
	}
	starting.Wait()
	for range 30 {
		tor.sleep(40 * time.Millisecond)
		for range 5 {
			tor.startRandomOperation()
		}
	}
}

// heal stops all faults, restarts the nodes, and waits until every replica has the state and log
// that the reference model expects. It fails the test if that does not happen.
func (tor *torture) heal() {
	tor.quiet.Store(true)
	tor.tracef(traceStep + "heal")
	for _, st := range tor.shared {
		st.Stall(false)
	}
	for _, n := range tor.nodes {
		n.freeze(false)
		n.pause(false)
		n.cutFromPeers.Store(false)
		n.diskFull.Store(0)
		n.crashCountdown.Store(-1)
		if n.dead.Load() {
			n.crash()
		}
		if n.needsRestart {
			n.stop()
		}
	}
	tor.ops.Wait()
	tor.restartAll()
	tor.sleep(6 * time.Second) // let delayed messages arrive
	var why, last string
	began := time.Now()
	since := began
	applied := tor.lowestAppliedSequence()
	for time.Since(began) < healMax {
		if why = tor.firstMismatch(); why == "" {
			tor.checkAllLogBytes()
			return
		}
		if why != last {
			since = time.Now()
			applied = tor.lowestAppliedSequence()
			last = why
		} else if time.Since(since) > stuckFor && tor.lowestAppliedSequence() > applied+stuckMessages {
			break
		}
		tor.sleep(100 * time.Millisecond)
	}
	tor.errorf("not healed: %s", why)
}

// heal considers the cluster stuck if a replica differs from its expected state in the same way for
// stuckFor of real time, while every shard applies stuckMessages more messages. Requiring both
// avoids false alarms on slow machines. healMax is the overall timeout, for a cluster that makes no
// progress at all.
const (
	stuckFor      = 20 * time.Second
	stuckMessages = 500
	healMax       = 150 * time.Second
)

// lowestAppliedSequence returns the lowest applied sequence over all nodes and shards.
func (tor *torture) lowestAppliedSequence() uint64 {
	least := uint64(math.MaxUint64)
	for _, n := range tor.nodes {
		if run := n.run.Load(); run != nil {
			for s := range run.journal.All() {
				least = min(least, s.Applied()-tortureBase(s.ID()))
			}
		}
	}
	return least
}

func (tor *torture) restartAll() {
	var starting sync.WaitGroup
	for _, n := range tor.nodes {
		starting.Go(func() {
			for range 5 {
				if n.start() {
					return
				}
			}
			tor.errorf("node %d doesn't start", n.id)
		})
	}
	starting.Wait()
}

// firstMismatch describes the first node or replica that is not in its expected final state, or
// returns "".
func (tor *torture) firstMismatch() string {
	noWait, cancel := context.WithCancel(tor.t.Context())
	cancel()
	for _, n := range tor.nodes {
		run := n.run.Load()
		if run == nil {
			return fmt.Sprintf("node %d doesn't run", n.id)
		}
		if why := tor.diffFromOracle(n, run.meta); why != "" {
			return why
		}
		if got, want := run.journal.Layout(), tor.oracle.shards(); got != want {
			return fmt.Sprintf("node %d reads the shards %b, want %b", n.id, got, want)
		}
		if why := run.pendingWork(); why != "" {
			return fmt.Sprintf("node %d: %s", n.id, why)
		}
		img := run.store.Image()
		if err := run.replicas.WaitOpened(noWait, img.Offset()); err != nil {
			return fmt.Sprintf("node %d: %v", n.id, err)
		}
		for _, t := range img.Topics() {
			for i, p := range t.Partitions {
				if !slices.Contains(p.Replicas, n.id) {
					continue
				}
				r, err := run.replicas.ByID(t.ID, int32(i))
				if err != nil {
					return fmt.Sprintf("node %d: %v", n.id, err)
				}
				if why := tor.diffFromOracle(n, r); why != "" {
					return why
				}
				if p.Leader == n.id && !r.Leads() {
					return fmt.Sprintf("node %d doesn't lead %s-%d", n.id, t.Name, i)
				}
			}
		}
	}
	return ""
}

func (tor *torture) diffFromOracle(n *tortureNode, r *Replica) string {
	o := r.order.(*replicatedOrderer)
	o.mu.Lock()
	defer o.mu.Unlock()
	want := tor.oracle.latestState(r.key)
	got := o.local.state
	// A replica without state cannot tell whether the journal messages that it missed had records
	// for it. If no peer has any state either, it waits for an operator. Let it start empty if the
	// reference model shows that the partition never had an operation.
	if want == journal.NewState() && o.catchUp.Blank() && !journal.StartsEmpty(r.key, o.shard().Covered(), false) {
		_ = o.catchUp.Adopted() // after a disk error, the repair applies the buffer
	}
	if !o.catchUp.CaughtUp() || got.Generation != want.Generation || got.LogEnd != want.LogEnd ||
		got.Mode != want.Mode ||
		got.LogStart < want.LogStart || got.Epoch != want.Epoch || o.local.log.End() != want.LogEnd {
		tor.markFailed(r.key, r.tp.String())
		return fmt.Sprintf("node %d %s: behind=%t (%v) %+v log %d-%d, want %+v",
			n.id, r.tp, !o.catchUp.CaughtUp(), o.catchUp.Cause(), got, o.local.log.LogStart(), o.local.log.End(), want)
	}
	return ""
}

// checkAllLogBytes compares the log bytes of every in-sync replica with those that the reference
// model expects.
func (tor *torture) checkAllLogBytes() {
	for _, n := range tor.nodes {
		run := n.run.Load()
		run.forEachReplica(func(r *Replica) {
			// Skip out-of-sync replicas. One that is no longer assigned to the node may never catch
			// up.
			if !r.order.(*replicatedOrderer).isBehind() {
				tor.checkLogBytes(n, r)
			}
		})
	}
}

func (tor *torture) checkLogBytes(n *tortureNode, r *Replica) {
	log := r.Log()
	start := log.LogStart()
	end := log.End()
	var got []byte
	for at := start; at < end; {
		c, err := log.Read(at, 1<<20, end, true)
		if err != nil {
			tor.errorf("node %d read %s at %d: %v", n.id, r.tp, at, err)
			return
		}
		b, err := c.ReadAll()
		if err != nil {
			tor.errorf("node %d read %s at %d: %v", n.id, r.tp, at, err)
		}
		got = append(got, b...)
		at = c.NextOffset
		c.Release()
	}
	if want := tor.oracle.bytes(r.key, start, end); !bytes.Equal(got, want) {
		tor.markFailed(r.key, r.tp.String())
		tor.errorf("node %d %s: %d bytes from %d to %d, not those of the journal (%d)",
			n.id, r.tp, len(got), start, end, len(want))
	}
}

// checkReplicaStates compares each in-sync replica's state with the reference model's state at the
// same journal position.
func (tor *torture) checkReplicaStates() {
	for _, n := range tor.nodes {
		run := n.run.Load()
		if run == nil || n.dead.Load() || n.frozen.active() {
			continue
		}
		run.forEachReplica(func(r *Replica) {
			o := r.order.(*replicatedOrderer)
			o.mu.Lock()
			got := o.local.state
			end := o.local.log.End()
			skip := !o.catchUp.CaughtUp() || o.closed
			o.mu.Unlock()
			if skip {
				return
			}
			want := tor.oracle.stateAt(r.key, got.Sequence)
			if got.LogEnd != want.LogEnd || got.Generation != want.Generation || got.Mode != want.Mode ||
				got.TruncatedAt != want.TruncatedAt || end != got.LogEnd {
				tor.markFailed(r.key, r.tp.String())
				tor.errorf("node %d %s: %+v with a log to %d, want %+v", n.id, r.tp, got, end, want)
			}
		})
	}
}
