package shard

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/cluster/journal"
	"kagami/cluster/journal/journaltest"
	"kagami/messages"
	"kagami/test/testkit"
)

// droppingStream silently drops messages unless connected is set.
type droppingStream struct {
	*journaltest.Stream
	connected    atomic.Bool
	published    atomic.Int32
	resignations atomic.Int32
}

func (s *droppingStream) Publish(id string, payload []byte, done func(uint64, error)) {
	s.published.Add(1)
	if s.connected.Load() {
		s.Stream.Publish(id, payload, done)
	}
}

func (s *droppingStream) Resign(context.Context) error {
	s.resignations.Add(1)
	return nil
}

// isolatedSet returns a Set for node 1 of three, whose streams drop all messages. alive controls
// whether node 2 appears alive. over, if not nil, wraps each stream.
func isolatedSet(
	t *testing.T, alive *atomic.Bool, over func(int32, *droppingStream) journal.OrderedStream,
) (*Set, []*droppingStream) {
	t.Helper()
	var streams []*droppingStream
	set, err := Open(t.Context(), emptyNode{}, Options{
		Node: 1, Incarnation: messages.NewTopicID(), Shards: 1, Logger: zap.NewNop(),
		HeartbeatInterval: 5 * time.Millisecond, IsolatedAfter: 50 * time.Millisecond,
		TrimInterval: time.Hour, TrimBytes: 1000,
		Trim: func() TrimView {
			return TrimView{Nodes: []messages.NodeID{1, 2, 3},
				Progress: func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
					return nil, id == 2 && alive.Load(), true
				}}
		},
		OpenStream: func(_ context.Context, shard int32) (journal.OrderedStream, error) {
			st := &droppingStream{Stream: journaltest.NewStream()}
			streams = append(streams, st)
			if over != nil {
				return over(shard, st), nil
			}
			return st, nil
		},
	})
	require.NoError(t, err)
	t.Cleanup(set.Close)
	for id := journal.MetadataShard; id < 1; id++ {
		set.Start(id, emptyNode{})
	}
	return set, streams
}

// A node that is cut off from the journal resigns stream leadership once per outage, and only if it
// cannot see a majority of the nodes.
func TestIsolatedNodeStepsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		alive := new(atomic.Bool)
		alive.Store(true)
		set, streams := isolatedSet(t, alive, nil)
		isolated := func() bool { return len(set.awaitingStepDown()) == len(streams) }
		testkit.Eventually(t, isolated)
		for range 20 {
			require.Zero(t, streams[0].resignations.Load(), "must not step down while a majority is alive")
			require.NoError(t, set.clock.Sleep(t.Context(), time.Millisecond))
		}
		for iteration := int32(1); iteration <= 2; iteration++ {
			alive.Store(false)
			for _, st := range streams {
				testkit.Eventually(t, func() bool { return st.resignations.Load() == iteration })
			}
			for _, st := range streams {
				st.connected.Store(true)
			}
			testkit.Eventually(t, func() bool {
				return !set.Shard(0).Isolated() && !set.Shard(journal.MetadataShard).Isolated()
			})
			for _, st := range streams {
				require.Equal(t, iteration, st.resignations.Load())
				st.connected.Store(false)
			}
		}
	})
}

// Heartbeats slow down while nothing is delivered, and return to their normal rate after any
// message.
func TestHeartbeatsSlowDownWithoutDeliveries(t *testing.T) {
	st := &droppingStream{Stream: journaltest.NewStream()}
	set := &Set{opts: Options{HeartbeatInterval: time.Second}.WithDefaults(), log: zap.NewNop()}
	s := &Shard{
		set: set, stream: offsetStream{inner: st}, log: set.log,
		proposer: journal.NewProposer(journal.Author{Node: 1}, journal.ProposerOptions{}),
	}
	at := time.Unix(1000, 0)
	for _, step := range []struct {
		after    time.Duration
		received bool
		want     bool
	}{
		{0, false, true}, {1, false, false}, {2, false, false}, {3, false, true}, {4, false, false}, {5, false, false},
		{5, true, true}, {7, false, false}, {7, true, true}, {9, false, false}, {10, false, true},
	} {
		now := at.Add(step.after * time.Second)
		s.received = s.received || step.received
		got := s.heartbeatDue(now)
		require.Equal(t, step.want, got, "%+v", step)
		if got {
			s.sendHeartbeat(now)
		}
	}
	require.EqualValues(t, 5, st.published.Load())
}

// electingStream simulates a leader election: it has no leader until the time in its until field.
type electingStream struct {
	*journaltest.Stream
	until time.Time
}

func (s electingStream) Publish(id string, payload []byte, done func(uint64, error)) {
	if time.Now().Before(s.until) {
		go done(0, bus.ErrNoResponders)
		return
	}
	s.Stream.Publish(id, payload, done)
}

func TestElectionDoesNotIsolateNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		set, err := Open(t.Context(), emptyNode{}, Options{
			Node: 1, Incarnation: messages.NewTopicID(), Logger: zap.NewNop(),
			HeartbeatInterval: 500 * time.Millisecond, IsolatedAfter: 2400 * time.Millisecond,
			OpenStream: func(context.Context, int32) (journal.OrderedStream, error) {
				return electingStream{journaltest.NewStream(), time.Now().Add(2200 * time.Millisecond)}, nil
			},
		})
		require.NoError(t, err)
		defer set.Close()
		set.Start(journal.MetadataShard, emptyNode{})
		for range 400 {
			time.Sleep(10 * time.Millisecond)
			require.False(t, set.Isolated(journal.MetadataShard))
		}
	})
}

// pendingStream stores heartbeats and rejects all other messages with journal.ErrMessagePending.
type pendingStream struct{ *journaltest.Stream }

func (s pendingStream) Publish(id string, payload []byte, done func(uint64, error)) {
	if id != "" {
		go done(0, journal.ErrMessagePending)
		return
	}
	s.Stream.Publish(id, payload, done)
}

func TestMessageThatStaysPendingDoesNotBlockLaterOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		set, _ := isolatedSet(t, new(atomic.Bool), func(_ int32, s *droppingStream) journal.OrderedStream {
			return pendingStream{s.Stream}
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for range 2 {
			_, err := set.Shard(0).Propose(ctx, NewProposal(),
				journal.Entry{Op: journal.Operation{Kind: journal.OpClaim}})
			require.ErrorIs(t, err, ErrUnknownOutcome)
			require.ErrorIs(t, err, journal.ErrMessagePending)
			require.ErrorIs(t, err, messages.ErrNotLeader, "a fetcher must retry instead of failing its partition")
		}
	})
}

// delayingStream holds back every copy of the messages for partitions above 0 until release is closed. Their
// acknowledgements time out meanwhile.
type delayingStream struct {
	*journaltest.Stream
	release chan struct{}
	copies  atomic.Int32
}

func (s *delayingStream) Publish(id string, payload []byte, done func(uint64, error)) {
	if m, _ := journal.Parse(payload); len(m.Entries) == 0 || m.Entries[0].Key.Partition == 0 {
		s.Stream.Publish(id, payload, done)
		return
	}
	s.copies.Add(1)
	go func() {
		select {
		case <-s.release:
			s.Stream.Publish(id, payload, done)
		case <-time.After(3 * time.Second):
			done(0, messages.ErrTimedOut)
			<-s.release
			s.Stream.Publish(id, payload, func(uint64, error) {})
		}
	}()
}

func TestDelayedMessagesDoNotHoldUpOtherPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delayed, seconds = 10, 20
		stream := &delayingStream{Stream: journaltest.NewStream(), release: make(chan struct{})}
		release := sync.OnceFunc(func() { close(stream.release) })
		s := startShard(t, stream)
		var waiting sync.WaitGroup
		defer waiting.Wait()
		defer release()
		propose := func(partition int32, limit time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			_, err := s.Propose(ctx, NewProposal(), journal.Entry{
				Key: messages.PartitionKey{Partition: partition}, Op: journal.Operation{Kind: journal.OpClaim},
			})
			return err
		}
		for second := range int32(seconds) {
			next := time.After(time.Second)
			limit := time.Millisecond
			if second < delayed {
				waiting.Go(func() { assert.NoError(t, propose(second+1, time.Minute)) })
				synctest.Wait()
				limit = time.Second // a heartbeat has to overtake the message first
			}
			require.NoError(t, propose(0, limit), "second %d", second)
			<-next
		}
		require.LessOrEqual(t, stream.copies.Load(), int32(delayed*seconds*2), "at most one copy per heartbeat")
	})
}

// A heartbeat that is delivered late proves only that the stream was reachable when the heartbeat
// was sent, so the shard records the send time.
func TestHeartbeatAgeCountsFromSendTime(t *testing.T) {
	sh := &Shard{
		stream: offsetStream{inner: journaltest.NewStream()}, log: zap.NewNop(),
		proposer: journal.NewProposer(journal.Author{Node: 1}, journal.ProposerOptions{}),
	}
	began := time.Unix(1000, 0)
	for i := range 3 {
		sh.sendHeartbeat(began.Add(time.Duration(i) * time.Second))
	}
	for i, number := range []uint64{1, 1, 3, 2} {
		sh.receiveHeartbeat(number)
		require.Equal(t, began.Add(time.Duration(i/2*2)*time.Second).UnixNano(), sh.heartbeatAt.Load(), "return %d", i)
	}
}

// resolvingNode accepts every operation.
type resolvingNode struct{ emptyNode }

func (resolvingNode) Apply(_ context.Context, _ int64, _ journal.Entry, own *Proposal) error {
	own.Resolve(nil, nil)
	return nil
}

// countingStream counts the heartbeats and the other messages.
type countingStream struct {
	*journaltest.Stream
	heartbeats, others atomic.Int32
}

func (s *countingStream) Publish(id string, payload []byte, done func(uint64, error)) {
	if id == "" {
		s.heartbeats.Add(1)
	} else {
		s.others.Add(1)
	}
	s.Stream.Publish(id, payload, done)
}

func startCountingShard(t *testing.T) (*Shard, *countingStream) {
	t.Helper()
	stream := &countingStream{Stream: journaltest.NewStream()}
	return startShard(t, stream), stream
}

// startShard returns a data shard with the default timers of a node.
func startShard(t *testing.T, stream journal.OrderedStream) *Shard {
	t.Helper()
	set, err := Open(t.Context(), emptyNode{}, Options{
		Node: 1, Incarnation: messages.NewTopicID(), Shards: 1, Logger: zap.NewNop(),
		HeartbeatInterval: 500 * time.Millisecond, IsolatedAfter: 2500 * time.Millisecond, TrimInterval: time.Hour,
		OpenStream: func(_ context.Context, shard int32) (journal.OrderedStream, error) {
			if shard == journal.MetadataShard {
				return journaltest.NewStream(), nil
			}
			return stream, nil
		},
	})
	require.NoError(t, err)
	t.Cleanup(set.Close)
	set.Start(0, resolvingNode{})
	return set.Shard(0)
}

func TestOtherMessagesReplaceHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stream := startCountingShard(t)
		synctest.Wait()
		before := stream.heartbeats.Load()
		for range 100 {
			_, err := s.Propose(t.Context(), NewProposal(), journal.Entry{Op: journal.Operation{Kind: journal.OpClaim}})
			require.NoError(t, err)
			time.Sleep(103 * time.Millisecond)
			require.False(t, s.Isolated())
		}
		require.Equal(t, before, stream.heartbeats.Load())

		time.Sleep(10 * time.Second)
		require.False(t, s.Isolated())
		require.Equal(t, before+20, stream.heartbeats.Load())

		stream.Stall(true)
		_, err := s.Propose(t.Context(), NewProposal(), journal.Entry{Op: journal.Operation{Kind: journal.OpClaim}})
		require.ErrorIs(t, err, messages.ErrNotLeader)
		require.True(t, s.Isolated(), "a message that does not return proves nothing")
	})
}

func TestMirroredAppendsOfOneResponseShareMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stream := startCountingShard(t)
		respond := func() {
			var appends sync.WaitGroup
			for partition := range int32(8) {
				appends.Go(func() {
					time.Sleep(time.Duration(partition/4*(partition-3)) * 400 * time.Microsecond)
					op := journal.Operation{Kind: journal.OpAppend, Class: messages.ClassMirror, Batches: []byte{1}}
					_, err := s.Propose(t.Context(), NewProposal(), journal.Entry{
						Key: messages.PartitionKey{Partition: partition}, Op: op,
					})
					assert.NoError(t, err)
				})
			}
			appends.Wait()
			time.Sleep(100 * time.Millisecond)
		}
		for range 20 {
			respond()
		}
		require.Less(t, stream.others.Load(), int32(60),
			"without gathering, each response takes at least five messages")
	})
}

// emptyNode is a Host and Applier without replicas.
type emptyNode struct{ Applier }

func (emptyNode) LoadRecord(int32) journal.ShardRecord  { return journal.ShardRecord{} }
func (emptyNode) MetadataEnd() (int64, bool)            { return 0, false }
func (emptyNode) ImageOffset() (int64, bool)            { return messages.NoOffset, true }
func (emptyNode) IsolationChanged(map[int32]bool, bool) {}

func TestMain(m *testing.M) { bustest.Main(m, nil) }
