package controller

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"

	"kagami/actors"
	"kagami/cluster/checkpoint"
	"kagami/cluster/replica"
	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/metadata"
	"kagami/test/sample"
	"kagami/test/testkit"
)

// controllerNode runs a controller with the real metadata log on a file system that can simulate
// crashes.
type controllerNode struct {
	// claim, if set, wraps the function that makes this node the metadata log's leader.
	claim   func(func(context.Context, int32) error) func(context.Context, int32) error
	secrets *secrets.Ring
	log     *zap.Logger // optional logger for the store
	c       *Controller
	store   *metadata.Store
	close   []func()
}

func (n *controllerNode) shutdown() {
	for _, f := range slices.Backward(n.close) {
		f()
	}
}

// openControllerNode starts a controller on fsys. It returns nil if the file system crashes during
// startup.
func openControllerNode(ctx context.Context, t *testing.T, fsys *faultfs.FS) *controllerNode {
	t.Helper()
	n := &controllerNode{}
	err := n.open(ctx, fsys)
	if err == nil {
		return n
	}
	n.shutdown()
	if !fsys.Crashed() {
		t.Fatalf("open: %v", err)
	}
	return nil
}

func (n *controllerNode) open(ctx context.Context, fsys *faultfs.FS) error {
	const dir = "/data"
	ctx, cancel := context.WithTimeout(ctx, testkit.Timeout)
	defer cancel()
	manager, err := persistence.Open(ctx, dir, persistence.Options{ClusterID: "c", NodeID: 1, FS: fsys})
	if err != nil {
		return err
	}
	// The error is ignored because Close always fails after a simulated crash.
	n.close = append(n.close, func() { _ = manager.Close() })
	checkpoints, err := checkpoint.Open(fsys, dir, zap.NewNop())
	if err != nil {
		return err
	}
	n.close = append(n.close, func() { _ = checkpoints.Close() })
	replica, err := replica.OpenMetadataReplica(ctx, 1, manager, checkpoints, zap.NewNop())
	if err != nil {
		return err
	}
	n.close = append(n.close, func() { _ = replica.Close() })
	n.store, err = metadata.Open(ctx, metadata.Options{
		Journal: replica, Source: replica, Dir: dir + "/" + replica.TopicPartition().String(), FS: fsys,
		SnapshotRecords: 20, Now: func() int64 { return 1 }, SecretsKey: n.secrets.Primary(), Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.close = append(n.close, func() { _ = n.store.Close() })
	system := actors.NewSystem(zap.NewNop())
	n.close = append(n.close, func() { system.Shutdown() })
	claim := replica.Claim
	if n.claim != nil {
		claim = n.claim(claim)
	}
	n.c, err = New(ctx, system, Options{
		Node: 1, ClusterID: "c", Store: n.store, Claim: claim, Live: func() []messages.NodeID {
			return []messages.NodeID{1}
		},
		RetryDelay: 10 * time.Millisecond, Clock: clock.Wall{}, Logger: zap.NewNop(), Secrets: n.secrets,
	})
	if err != nil {
		return err
	}
	n.close = append(n.close, func() { _ = n.c.Close() })
	claimed, stop := context.WithCancel(ctx)
	defer stop()
	go func() { // cancel the wait for the election if the file system crashes
		_ = testkit.Poll(claimed, func() error {
			if !fsys.Crashed() {
				return errors.New("no crash")
			}
			return nil
		})
		stop()
	}()
	return n.c.WaitClaimed(claimed)
}

// Every acknowledged command must survive simulated crashes and power failures, and no command may
// be partially applied.
func TestAcknowledgedCommandsSurviveCrashes(t *testing.T) {
	for seed := range sample.Count[uint64](12) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			fsys := faultfs.New()
			if err := errors.Join(fsys.MkdirAll("/data"), fsys.SyncDir("/")); err != nil {
				t.Fatal(err)
			}
			acked := make(map[string]int32) // topic -> leader epoch of partition 1
			next := 0
			for range 8 {
				fsys.CrashAt = fsys.Effects() + 1 + rng.IntN(400)
				if n := openControllerNode(t.Context(), t, fsys); n != nil {
					checkAcked(t, n.store.Image(), acked)
					next = submitUntilCrash(t, n, acked, next)
					n.shutdown()
				}
				fsys = fsys.Restart([]faultfs.Loss{
					faultfs.LoseNothing, faultfs.LoseUnsynced, faultfs.LoseSome,
				}[rng.IntN(3)], rng)
			}
			if len(acked) == 0 {
				t.Fatal("no command was acknowledged, so nothing was verified")
			}
		})
	}
}

func checkAcked(t *testing.T, img *metadata.Image, acked map[string]int32) {
	t.Helper()
	for topic, epoch := range acked {
		if have := img.Topic(topic); have == nil || len(have.Partitions) != 3 ||
			have.Partitions[1].LeaderEpoch < epoch {
			t.Fatalf("topic %s, acknowledged with epoch %d, is %+v", topic, epoch, have)
		}
	}
	for _, topic := range img.Topics() {
		if len(topic.Partitions) != 3 {
			t.Fatalf("topic %s was only partially created", topic.Name)
		}
	}
}

// submitUntilCrash creates topics and bumps epochs until the file system crashes.
func submitUntilCrash(t *testing.T, n *controllerNode, acked map[string]int32, next int) int {
	t.Helper()
	for range 200 {
		next++
		name := fmt.Sprintf("t%d", next)
		out := n.c.Submit(t.Context(), alice,
			messages.CreateTopics{Topics: []messages.NewTopic{{Name: name, Partitions: 3, ReplicationFactor: 1}}})
		if out.Err != nil {
			if !errors.Is(out.Err, messages.ErrStorage) {
				t.Fatal(out.Err)
			}
			return next
		}
		acked[name] = 0
		out = n.c.Submit(t.Context(), alice, messages.BumpLeaderEpochs{
			Bumps: []messages.EpochBump{{TopicID: out.Items[0].TopicID, Partition: 1, MinLeaderEpoch: int32(next)}},
		})
		if out.Err != nil {
			return next
		}
		acked[name] = int32(next) + 1
	}
	return next
}

// A node may become the metadata log's leader in a new epoch and fail before it writes its election
// record. The metadata then does not show that the epoch is taken, but the next controller must
// still skip it and use a higher epoch.
func TestClaimSkipsFencedEpochs(t *testing.T) {
	fsys := faultfs.New()
	if err := fsys.MkdirAll("/data"); err != nil {
		t.Fatal(err)
	}
	const taken = 3
	tries := 0
	n := &controllerNode{claim: func(claim func(context.Context, int32) error) func(context.Context, int32) error {
		return func(ctx context.Context, epoch int32) error {
			tries++
			if epoch <= taken {
				return fmt.Errorf("epoch %d: %w", epoch, messages.ErrFencedLeaderEpoch)
			}
			return claim(ctx, epoch)
		}
	}}
	defer n.shutdown()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	if err := n.open(ctx, fsys); err != nil {
		t.Fatal(err)
	}
	if epoch := n.store.Image().ControllerEpoch(); epoch != taken+1 || tries != taken+1 {
		t.Errorf("claim %d after %d tries, want %d of each", epoch, tries, taken+1)
	}
}
