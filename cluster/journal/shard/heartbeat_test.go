package shard

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"kagami/cluster/journal"
	"kagami/cluster/journal/journaltest"
	"kagami/messages"
)

// muteStream takes messages, and nothing comes of them until it is heard.
type muteStream struct {
	*journaltest.Stream
	heard   atomic.Bool
	taken   atomic.Int32
	givenUp atomic.Int32
}

func (m *muteStream) Publish(id string, payload []byte, done func(uint64, error)) {
	m.taken.Add(1)
	if m.heard.Load() {
		m.Stream.Publish(id, payload, done)
	}
}

func (m *muteStream) GiveUp(context.Context) error {
	m.givenUp.Add(1)
	return nil
}

// muteJournal is a node whose journal shards are mute. alive says whether it hears
// another node. over may put something over the streams.
func muteJournal(t *testing.T, alive *atomic.Bool, over func(int32, *muteStream) journal.OrderedStream) (*Set, []*muteStream) {
	t.Helper()
	var streams []*muteStream
	j, err := Open(t.Context(), emptyNode{}, Options{
		Node: 1, Incarnation: messages.NewTopicID(), Shards: 1, Logger: zap.NewNop(),
		BeatInterval: 5 * time.Millisecond, IsolatedAfter: 50 * time.Millisecond, TrimInterval: time.Hour, TrimBytes: 1000,
		Trim: func() TrimView {
			return TrimView{Nodes: []messages.NodeID{1, 2, 3}, Progress: func(id messages.NodeID) ([]journal.ShardProgress, bool, bool) {
				return nil, id == 2 && alive.Load(), true
			}}
		},
		OpenStream: func(_ context.Context, shard int32) (journal.OrderedStream, error) {
			st := &muteStream{Stream: journaltest.NewStream()}
			if streams = append(streams, st); over != nil {
				return over(shard, st), nil
			}
			return st, nil
		},
	})
	require.NoError(t, err)
	t.Cleanup(j.Close)
	for id := journal.MetadataShard; id < 1; id++ {
		j.Start(id, emptyNode{})
	}
	return j, streams
}

// TestForsake: a node that no other one hears gives up the streams that it may lead, once
// each time; one that hears a majority doesn't.
func TestForsake(t *testing.T) {
	alive := new(atomic.Bool)
	alive.Store(true)
	j, streams := muteJournal(t, alive, nil)
	isolated := func() bool { return len(j.unforsaken()) == len(streams) }
	require.Eventually(t, isolated, 20*time.Second, time.Millisecond)
	for range 20 {
		require.Zero(t, streams[0].givenUp.Load(), "a majority is there")
		require.NoError(t, j.clock.Sleep(t.Context(), time.Millisecond))
	}
	for round := int32(1); round <= 2; round++ {
		alive.Store(false)
		for _, st := range streams {
			require.Eventually(t, func() bool { return st.givenUp.Load() == round }, 20*time.Second, time.Millisecond)
		}
		for _, st := range streams {
			st.heard.Store(true)
		}
		require.Eventually(t, func() bool { return !j.shards[0].Isolated() && !j.shards[journal.MetadataShard].Isolated() }, 20*time.Second, time.Millisecond)
		for _, st := range streams {
			require.Equal(t, round, st.givenUp.Load())
			st.heard.Store(false)
		}
	}
}

// TestBeatsUnheard: while nothing comes back beats come more seldom, and at their pace
// again as soon as something does, if only another node's message.
func TestBeatsUnheard(t *testing.T) {
	st := &muteStream{Stream: journaltest.NewStream()}
	j := &Set{opts: Options{BeatInterval: time.Second}.WithDefaults(), log: zap.NewNop()}
	s := &Shard{j: j, stream: st, log: j.log, proposer: journal.NewProposer(journal.Author{Node: 1}, journal.ProposerOptions{})}
	at := time.Unix(1000, 0)
	for _, step := range []struct {
		after time.Duration
		moves bool
		want  bool
	}{
		{0, false, true}, {1, false, false}, {2, false, false}, {3, false, false}, {4, false, true}, {5, false, false},
		{6, true, true}, {7, false, false}, {7, true, true}, {10, false, false}, {11, false, true},
	} {
		now := at.Add(step.after * time.Second)
		s.moves = s.moves || step.moves
		got := s.beatDue(now)
		require.Equal(t, step.want, got, "%+v", step)
		if got {
			s.beat(now)
		}
	}
	require.EqualValues(t, 5, st.taken.Load())
}

// TestShardBeatCountsFromSending: a beat that comes late, after a pause of the
// process, doesn't say that the shard reaches this node now.
func TestShardBeatCountsFromSending(t *testing.T) {
	sh := &Shard{stream: journaltest.NewStream(), log: zap.NewNop(), proposer: journal.NewProposer(journal.Author{Node: 1}, journal.ProposerOptions{})}
	began := time.Unix(1000, 0)
	for i := range 3 {
		sh.beat(began.Add(time.Duration(i) * time.Second))
	}
	for i, number := range []uint64{1, 1, 3, 2} {
		sh.beatBack(number)
		require.Equal(t, began.Add(time.Duration(i/2*2)*time.Second).UnixNano(), sh.beatAt.Load(), "return %d", i)
	}
}

// emptyNode is a Host and Applier without replicas.
type emptyNode struct{ Applier }

func (emptyNode) LoadRecord(int32) journal.ShardRecord  { return journal.ShardRecord{} }
func (emptyNode) MetadataEnd() (int64, bool)            { return 0, false }
func (emptyNode) ImageOffset() (int64, bool)            { return messages.NoOffset, true }
func (emptyNode) IsolationChanged(map[int32]bool, bool) {}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
