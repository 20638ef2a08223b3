//go:build integration

package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/journal/shard"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
	"kagami/test/testkit"
)

// tortureLog returns a logger that adds to the trace and fails the test on messages that indicate
// data loss.
func (tor *torture) tortureLog(id messages.NodeID) *zap.Logger {
	c := zap.NewDevelopmentEncoderConfig()
	c.TimeKey = zapcore.OmitKey
	return zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(c), zapcore.AddSync(tortureWriter{tor, id}),
		zapcore.DebugLevel))
}

type tortureWriter struct {
	x  *torture
	id messages.NodeID
}

func (w tortureWriter) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("log end does not match its checkpoint")) ||
		(bytes.Contains(b, []byte("a different message is at")) && !w.x.rewound.Load()) {
		w.x.errorf("node %d: %s", w.id, b)
	}
	if bytes.Contains(b, []byte("claiming partition leadership failed; will retry")) && w.x.quiet.Load() {
		return len(b), nil // too repetitive for the trace
	}
	w.x.tracef("node %d: %s", w.id, bytes.TrimSpace(b))
	return len(b), nil
}

// tortureNode is one node of the random fault test. Its run field is nil while the node is down.
type tortureNode struct {
	x              *torture
	id             messages.NodeID
	fs             *faultfs.FS
	crashCountdown atomic.Int64 // disk operations until the crash; negative for never
	dead           atomic.Bool
	crashing       atomic.Int32 // number of running calls of crash
	diskFull       atomic.Int32 // number of upcoming writes that fail with ENOSPC
	needsRestart   bool         // a disk fault may have left a log unusable
	run            atomic.Pointer[tortureRun]
	paused         atomic.Bool
	cutFromPeers   atomic.Bool   // direct requests to and from the node fail, but it reaches the journal
	resumed        chan struct{} // closed when not paused
	frozen         freezer
	truncating     atomic.Bool // set while truncateAndCrash runs, which makes most fsyncs slow
	holdMu         sync.Mutex
	held           []func()
	// The node's journal positions from when it was last reachable.
	progress atomic.Pointer[[]journal.ShardProgress]
	image    atomic.Pointer[metadata.Image]
}

// tortureRun holds the components of a running node.
type tortureRun struct {
	manager     *persistence.Manager
	checkpoints *checkpoint.Store
	journal     *Replicator
	meta        *Replica
	store       *metadata.Store
	replicas    *Replicas
	cancel      func()
}

func (run *tortureRun) forEachReplica(f func(*Replica)) {
	f(run.meta)
	run.replicas.Range(func(r *Replica) bool { f(r); return true })
}

func (n *tortureNode) attachDisk(fs *faultfs.FS) {
	n.fs = fs
	fs.SpaceLeft = -1
	n.crashCountdown.Store(-1)
	n.dead.Store(false)
	fs.OnSync = func(string) {
		// Slow the fsync down, so that operations race with it.
		n.frozen.wait()
		if n.truncating.Load() && n.x.faultChance(70) {
			time.Sleep(time.Duration(1+n.x.intn(3)) * time.Millisecond)
		} else if n.x.faultChance(8) {
			time.Sleep(2 * time.Millisecond)
		}
	}
	fs.Fault = func(op faultfs.Op) error {
		n.frozen.wait()
		if left := n.crashCountdown.Load(); left == 0 {
			n.dead.Store(true)
		} else if left > 0 {
			n.crashCountdown.CompareAndSwap(left, left-1)
		}
		if n.dead.Load() {
			return faultfs.ErrCrashed
		}
		if op.Kind == "write" && n.diskFull.Load() > 0 && n.diskFull.Add(-1) >= 0 {
			return syscall.ENOSPC
		}
		return nil
	}
}

// Copy fetches a chunk of a peer's log like PeerClient.Copy, but calls the other nodes directly. It
// injects timeouts and delays, and sometimes crashes the peer.
func (n *tortureNode) Copy(
	ctx context.Context, key messages.PartitionKey, offset int64, sequence uint64,
) (copyChunk, error) {
	n.frozen.wait()
	if n.x.faultChance(5) || n.paused.Load() || (n.cutFromPeers.Load() && key.TopicID != messages.MetadataTopicID) {
		return copyChunk{}, messages.ErrTimedOut
	}
	n.x.sleep(time.Duration(n.x.intn(20)) * time.Millisecond)
	var holders []messages.NodeID
	if key.TopicID == messages.MetadataTopicID {
		holders = []messages.NodeID{1, 2, 3}
	} else if run := n.run.Load(); run != nil {
		if t := run.store.Image().TopicByID(key.TopicID); t != nil {
			if p, ok := t.Partition(key.Partition); ok {
				holders = p.Replicas
			}
		}
	}
	if holders == nil { // the node is starting or ending, or the topic was deleted
		return copyChunk{}, ErrNoReplica
	}
	blank := 0
	others := 0
	err := ErrNoReplica
	for _, id := range holders {
		if id == n.id {
			continue
		}
		others++
		other := n.x.nodes[id-1]
		run := other.run.Load()
		if run == nil || other.unreachable() {
			continue
		}
		r := run.journal.replica(key)
		if r == nil {
			continue
		}
		ctx, cancel := n.x.withTimeout(ctx, 10*time.Second)
		p, e := r.readChunk(ctx, offset, sequence)
		cancel()
		if e == nil {
			n.x.copied.Add(1)
			// A crash waits for the node's repairs, so two repairs must not crash each other's node.
			if n.x.faultChance(3) && n.crashing.Load() == 0 {
				n.x.nodes[id-1].crash()
			}
			return p, nil
		}
		if errors.Is(e, errBlank) {
			blank++
		}
		err = errors.Join(err, e)
	}
	if others == 0 && key.TopicID != messages.MetadataTopicID {
		return copyChunk{}, errOnlyReplica
	}
	if blank == others && key.TopicID != messages.MetadataTopicID {
		return copyChunk{}, errAllBlank
	}
	return copyChunk{}, err
}

// tortureStageBytesMin makes about four in five appends large enough to be sent directly to
// followers.
const tortureStageBytesMin = 180

// Stage sends the batches of a large append to a follower by calling it directly. It randomly
// loses, delays, repeats and corrupts requests, and loses responses.
func (n *tortureNode) Stage(ctx context.Context, node messages.NodeID, e journal.Entry) error {
	x := n.x
	other := n.x.nodes[node-1]
	n.frozen.wait()
	if n.paused.Load() || n.cutFromPeers.Load() || other.cutFromPeers.Load() || x.faultChance(5) {
		return errTorture
	}
	responses := make(chan error, 2)
	send := func(e journal.Entry, delayMillisMax int) {
		e.Op.Batches = bytes.Clone(e.Op.Batches)
		if x.faultChance(2) {
			e.Op.Batches[x.intn(len(e.Op.Batches))] ^= 1
		}
		x.late.Go(func() {
			x.sleep(time.Duration(x.intn(delayMillisMax)) * time.Millisecond)
			ctx, cancel := x.withTimeout(context.WithoutCancel(ctx), 2*stageTimeout)
			defer cancel()
			err := errTorture
			if run := other.run.Load(); run != nil && !other.paused.Load() {
				err = run.journal.stageAsFollower(ctx, e, func() { clear(e.Op.Batches) })
			}
			if x.faultChance(5) {
				err = errTorture
			}
			responses <- err
		})
	}
	late := x.faultChance(8)
	if late {
		send(e, 4000)
	}
	if !late || x.faultChance(70) {
		send(e, 3)
	}
	wait, cancel := x.withTimeout(ctx, stageTimeout)
	defer cancel()
	select {
	case err := <-responses:
		return err
	case <-wait.Done():
		return context.Cause(wait)
	}
}

// blackout crashes all nodes at the same moment.
func (tor *torture) blackout() {
	for _, n := range tor.nodes {
		n.crashIn(0)
	}
	for _, n := range tor.nodes {
		n.crash()
	}
}

// start starts the node if it is down and waits for it to catch up with the metadata.
func (n *tortureNode) start() bool {
	if n.run.Load() != nil {
		return true
	}
	// Another node's Copy may still be crashing this node, and will then replace its disk.
	testkit.Eventually(n.x.t, func() bool { return n.crashing.Load() == 0 })
	x := n.x
	log := n.x.tortureLog(n.id)
	ctx, cancel := x.withTimeout(x.t.Context(), 10*time.Minute)
	defer cancel()
	run := &tortureRun{}
	if err := run.open(ctx, n, log); err != nil {
		log.Warn("start", zap.Error(err))
		x.tracef(traceStep+"node %d doesn't start: %v", n.id, err)
		_ = run.close()
		if n.dead.Load() {
			n.attachDisk(n.fs.Restart(faultfs.LoseNothing, nil))
		}
		return false
	}
	n.needsRestart = false
	n.run.Store(run)
	return true
}

func (run *tortureRun) open(ctx context.Context, n *tortureNode, log *zap.Logger) (err error) {
	x := n.x
	flush := []time.Duration{-1, time.Second, 100 * time.Millisecond}[x.intn(3)]
	options := persistence.Options{NodeID: n.id, Logger: log, FS: n.fs, FlushInterval: flush, Clock: n.clock()}
	if run.manager, err = persistence.Open(ctx, "/data", options); err != nil {
		return err
	}
	if run.checkpoints, err = checkpoint.Open(n.fs, "/data", log); err != nil {
		return err
	}
	run.journal, err = NewReplicator(x.t.Context(), ReplicatorOptions{
		Checkpoints: run.checkpoints, Copier: n, Stager: n, stageBytesMin: tortureStageBytesMin,
		CheckpointInterval: 700 * time.Millisecond, copyBytes: []int{100, 1000, 0}[x.intn(3)],
		Options: shard.Options{
			Node: n.id, Incarnation: messages.NewTopicID(), Shards: testShards, Logger: log,
			HeartbeatInterval: 200 * time.Millisecond, IsolatedAfter: tortureIsolatedAfter, Clock: n.clock(),
			Trim: func() shard.TrimView { return n.trimView() }, TrimInterval: 1500 * time.Millisecond,
			TrimBytes: 20 << 10,
			OpenStream: func(_ context.Context, shard int32) (journal.OrderedStream, error) {
				return &nodeStream{x.shared[shard], n}, nil
			},
		},
	})
	if err != nil {
		return err
	}
	if run.meta, err = run.journal.OpenMetadataReplica(ctx, run.manager); err != nil {
		return err
	}
	run.journal.StartMetadata(run.meta)
	if err = run.journal.WaitCaughtUp(ctx, journal.MetadataShard); err != nil {
		return err
	}
	run.store, err = metadata.Open(ctx, metadata.Options{
		Journal: run.meta, Source: run.meta, Dir: "/data/" + messages.ClusterMetadataTopic + "-0", FS: n.fs,
		Now: func() int64 { return time.Now().UnixMilli() }, SnapshotRecords: -1, SnapshotBytes: -1, Logger: log,
	})
	if err != nil {
		return err
	}
	kept, err := quarantine.Open(quarantine.Options{
		FS: n.fs, DataDir: "/data", Clock: n.clock(), Logger: log, Shortage: noShortage,
	})
	if err != nil {
		return err
	}
	run.replicas = NewReplicas(ctx, ReplicasOptions{
		Node: n.id, Logs: stagingLogs{run.manager, x.oracle}, Checkpoints: run.checkpoints, Replicator: run.journal,
		Quarantine: kept, Logger: log,
		ClaimRetry: 200 * time.Millisecond, ClaimTimeout: 3 * time.Second / tortureSpeed, Clock: n.clock(),
	})
	run.cancel = run.store.Subscribe(run.replicas.Apply)
	return nil
}

// close shuts down the components that were opened.
func (run *tortureRun) close() (err error) {
	if run.cancel != nil {
		run.cancel()
	}
	if run.journal != nil {
		run.journal.Close()
	}
	if run.replicas != nil {
		err = run.replicas.Close()
	}
	if run.store != nil {
		err = errors.Join(err, run.store.Close())
	}
	if run.meta != nil {
		err = errors.Join(err, run.meta.Close())
	}
	if run.journal != nil && run.meta != nil && run.replicas != nil {
		err = errors.Join(err, run.journal.Finish())
	}
	if run.checkpoints != nil {
		err = errors.Join(err, run.checkpoints.Close())
	}
	if run.manager != nil {
		err = errors.Join(err, run.manager.Close())
	}
	return err
}

// stop shuts the node down cleanly.
func (n *tortureNode) stop() {
	n.freeze(false)
	n.x.image()
	run := n.run.Swap(nil)
	if run == nil {
		return
	}
	hurt := n.needsRestart || n.diskFull.Load() > 0
	if err := run.close(); err != nil && !n.dead.Load() && !hurt {
		n.x.errorf("stop node %d: %v", n.id, err)
	}
	if n.dead.Load() {
		n.reboot()
	}
}

// crashIn schedules a crash after the given number of disk operations.
func (n *tortureNode) crashIn(effects int) {
	if n.run.Load() != nil {
		n.crashCountdown.Store(int64(effects))
	}
}

// crash kills the node, sometimes with a power failure.
func (n *tortureNode) crash() {
	n.crashing.Add(1)
	defer n.crashing.Add(-1)
	n.x.image()
	run := n.run.Swap(nil)
	if run == nil {
		return
	}
	n.dead.Store(true)
	n.freeze(false)
	_ = run.close()
	n.reboot()
}

func (n *tortureNode) reboot() {
	loss := []faultfs.Loss{faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome}[n.x.intn(3)]
	n.attachDisk(n.fs.Restart(loss, rand.New(rand.NewPCG(uint64(n.x.intn(1<<30)), 3))))
	n.x.checkShardRecords(n, loss)
}

// checkShardRecords verifies after a crash that each in-sync replica's checkpoint includes all
// operations up to the node's stored journal position.
func (tor *torture) checkShardRecords(n *tortureNode, loss faultfs.Loss) {
	live, err := checkpoint.Read(n.fs, "/data")
	if err != nil {
		return // the node crashed before it created the file
	}
	img := tor.image()
	layout := journal.Layout(1<<testShards - 1)
	for key := range live {
		if journal.IsShardKey(key) {
			layout = layout.With(key.Partition)
		}
	}
	for key, cp := range live {
		if journal.IsShardKey(key) || cp.Behind || !cp.Replicated {
			continue
		}
		// A node stops checkpointing a deleted topic at once, and removes the checkpoint only after the
		// log. A crash in between leaves an old checkpoint, which is never used again.
		if t := img.TopicByID(key.TopicID); key.CreatedAt <= img.Offset() &&
			(t == nil || t.CreatedAt != key.CreatedAt) {
			continue
		}
		record := live[journal.ShardKey(layout.ShardOf(key))].Position()
		want := tor.oracle.stateAt(key, journal.At(record.Sequence+1, 0)-1)
		stored := cp.State
		// Ignore a difference in Sequence. A refused operation changes only that field, and need
		// not be checkpointed.
		stored.Sequence = want.Sequence
		if want.Sequence > cp.State.Sequence && stored != want {
			tor.markFailed(key, key.String())
			tor.errorf("node %d after %s: the record of shard %d is at %d, the checkpoint of %s at %s, "+
				"its operation at %s is in neither (pending %s)",
				n.id, loss, layout.ShardOf(key), record.Sequence, key, formatPosition(cp.State.Sequence),
				formatPosition(want.Sequence), cp.Pending)
		}
	}
}

// pause disconnects the node from the network, or reconnects it.
func (n *tortureNode) pause(on bool) {
	n.holdMu.Lock()
	var held []func()
	if was := n.paused.Swap(on); on && !was {
		n.resumed = make(chan struct{})
	} else if was && !on {
		close(n.resumed)
		held = n.held
		n.held = nil
	}
	n.holdMu.Unlock()
	for _, f := range held {
		f()
	}
}

// trimView returns the node's view of the cluster for trimming the journal. It simulates what the
// node would learn from membership heartbeats.
func (n *tortureNode) trimView() shard.TrimView {
	v := shard.TrimView{IsController: n.run.Load() != nil && !n.x.quiet.Load(), Nodes: []messages.NodeID{1, 2, 3}}
	v.Progress = func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
		other := n.x.nodes[id-1]
		run := other.run.Load()
		if run != nil && !other.unreachable() {
			shards := run.journal.Shards()
			other.progress.Store(&shards)
		} else {
			run = nil
		}
		heard := other.progress.Load()
		if heard == nil {
			return nil, false, false
		}
		return *heard, run != nil, true
	}
	v.SoleCopies = n.x.soleCopies
	return v
}

// image returns the newest metadata image that any node has seen.
func (tor *torture) image() *metadata.Image {
	newest := &metadata.Image{}
	for _, n := range tor.nodes {
		if run := n.run.Load(); run != nil {
			n.image.Store(run.store.Image())
		}
		if img := n.image.Load(); img != nil && img.Offset() >= newest.Offset() {
			newest = img
		}
	}
	return newest
}

// soleCopies implements TrimView.SoleCopies by inspecting the nodes directly.
func (tor *torture) soleCopies(
	_ context.Context, nodes []messages.NodeID, inShard func(messages.PartitionKey) bool,
) (sole []messages.PartitionKey) {
	for _, t := range tor.image().Topics() {
		for i, p := range t.Partitions {
			key := t.Key(int32(i))
			affected := len(messages.NodesExcept(p.Replicas, nodes)) < len(p.Replicas)
			if inShard(key) && affected && (slices.Contains(nodes, p.Leader) || !tor.leaderEstablished(key, p)) {
				sole = append(sole, key)
			}
		}
	}
	return sole
}

// freezer simulates SIGSTOP by blocking a node's disk, timer and stream calls while time
// continues.
type freezer struct {
	mu    sync.Mutex
	thaw  chan struct{} // closed to resume; nil while not frozen
	since time.Time     // when the freeze began, on the nodes' accelerated clock
}

func (f *freezer) active() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.thaw != nil
}

func (f *freezer) wait() {
	f.mu.Lock()
	thaw := f.thaw
	f.mu.Unlock()
	if thaw != nil {
		<-thaw
	}
}

const tortureIsolatedAfter = 3 * time.Second

// freeze suspends or resumes the node. After a long suspension, it checks that the node leads no
// partition.
func (n *tortureNode) freeze(on bool) {
	n.frozen.mu.Lock()
	defer n.frozen.mu.Unlock()
	switch {
	case on && n.frozen.thaw == nil && n.run.Load() != nil:
		n.frozen.thaw = make(chan struct{})
		n.frozen.since = n.x.clock.Now()
	case !on && n.frozen.thaw != nil:
		if run := n.run.Load(); run != nil && n.x.clock.Now().Sub(n.frozen.since) > tortureIsolatedAfter+time.Second {
			run.replicas.Range(func(r *Replica) bool {
				if r.Leads() {
					n.x.markFailed(r.key, r.tp.String())
					n.x.errorf("node %d was stopped since %s and leads %s",
						n.id, n.frozen.since.Sub(n.x.clock.began), r.tp)
				}
				return true
			})
		}
		close(n.frozen.thaw)
		n.frozen.thaw = nil
	}
}

func (n *tortureNode) unreachable() bool {
	return n.paused.Load() || n.dead.Load() || n.frozen.active()
}

func (n *tortureNode) clock() clock.Clock { return frozenClock{n.x.clock, &n.frozen} }

type frozenClock struct {
	fastClock
	f *freezer
}

func (c frozenClock) AfterFunc(d time.Duration, f func()) func() bool {
	return c.fastClock.AfterFunc(d, func() { c.f.wait(); f() })
}

func (c frozenClock) Sleep(ctx context.Context, d time.Duration) error {
	err := c.fastClock.Sleep(ctx, d)
	c.f.wait()
	return err
}

// pendingWork describes proposals that are still queued or in flight, or returns "". Once all
// faults have stopped, such proposals indicate a lost message that was never resent.
func (run *tortureRun) pendingWork() string {
	for sh := range run.journal.All() {
		if s := sh.Stats(); s.InFlightMessages > 0 || s.InFlightBytes > 0 || s.QueuedEntries > 0 {
			return fmt.Sprintf("shard %d is not idle: %+v", sh.ID(), s)
		}
	}
	return ""
}
