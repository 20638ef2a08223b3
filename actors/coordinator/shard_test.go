package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/actors/actortest"
	"kagami/actors/lifecycle"
	"kagami/cluster/bus"
	"kagami/fsm"
	"kagami/fsm/mirrorstate"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// testShard is a mirror coordinator for a single __mirror_state partition, backed by an in-memory
// log.
type testShard struct {
	*Coordinator
	t     *testing.T
	bus   *actortest.LocalBus
	epoch int32 // leader epoch to which requests are addressed
}

func newTestShard(t *testing.T, log *actortest.StateLog) *testShard {
	t.Helper()
	s := &testShard{t: t, bus: &actortest.LocalBus{}, epoch: 5}
	system := actors.NewSystem(zap.NewNop())
	s.Coordinator = New(t.Context(), Config{
		System: system, Node: 1, Server: s.bus, Clock: clock.Wall{}, Log: zap.NewNop(),
		Replica: func(messages.TopicPartition) (lifecycle.Replica, error) { return log, nil },
	})
	t.Cleanup(func() {
		require.NoError(t, s.Close())
		system.Shutdown()
	})
	s.Apply(actortest.MirrorImage(t, "m", messages.DesiredActive, s.epoch, 2), nil)
	return s
}

// request sends a bus request and retries it until the coordinator responds.
func (s *testShard) request(subject string, body []byte) (out []byte) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), testkit.Timeout)
	defer cancel()
	require.NoError(s.t, testkit.Poll(ctx, func() (err error) {
		if out, err = s.bus.Request(ctx, subject, body); err == nil && out == nil {
			err = errors.New("the shard is not served")
		}
		return err
	}))
	return out
}

func (s *testShard) write(states ...int8) *wire.WriteMirrorStatesResponse {
	s.t.Helper()
	req := wire.NewWriteMirrorStatesRequest()
	req.MirrorName = "m"
	topic := wire.NewWriteMirrorStatesRequestTopicStates()
	topic.Name = "t"
	for n, st := range states {
		p := wire.NewWriteMirrorStatesRequestPartitionStateData()
		p.PartitionIndex = int32(n)
		p.State = st
		p.Cause = "test"
		p.ErrorText = "why"
		topic.Partitions = append(topic.Partitions, p)
	}
	req.Topics = append(req.Topics, topic)
	for {
		resp := wire.NewPtrWriteMirrorStatesResponse()
		require.NoError(s.t, resp.ReadFrom(s.request(s.bus.MirrorWrite(0, s.epoch), req.AppendTo(nil))))
		if resp.Topics[0].Partitions[0].ErrorCode != kerr.CoordinatorLoadInProgress.Code {
			return resp
		}
	}
}

func (s *testShard) read(n int32) messages.PartitionState {
	s.t.Helper()
	req := wire.NewReadMirrorStatesRequest()
	req.MirrorName = "m"
	topic := wire.NewReadMirrorStatesRequestTopicStates()
	topic.Name = "t"
	p := wire.NewReadMirrorStatesRequestPartitionRef()
	p.PartitionIndex = n
	topic.Partitions = append(topic.Partitions, p)
	req.Topics = append(req.Topics, topic)
	for {
		resp := wire.NewPtrReadMirrorStatesResponse()
		require.NoError(s.t, resp.ReadFrom(s.request(s.bus.MirrorRead(0, s.epoch), req.AppendTo(nil))))
		if got := resp.Topics[0].Partitions[0]; got.ErrorCode != kerr.CoordinatorLoadInProgress.Code {
			require.Zero(s.t, got.ErrorCode)
			return partitionStateOf(got)
		}
	}
}

func TestCoordinatorReplaysItsLog(t *testing.T) {
	log := &actortest.StateLog{}
	first := newTestShard(t, log)
	first.write(0, 0)
	resp := first.write(7, 2)
	require.Equal(t, int16(1), resp.Topics[0].Partitions[0].RetryAttempt)
	require.Equal(t, int8(0), resp.Topics[0].Partitions[0].PreviousState)
	live := []messages.PartitionState{first.read(0), first.read(1)}
	require.Equal(t, "why", live[0].Error)

	second := newTestShard(t, log)
	if d := cmp.Diff(live, []messages.PartitionState{second.read(0), second.read(1)}); d != "" {
		t.Error(d)
	}
	require.Equal(t, messages.StateMirroring, second.read(1).State)
	refused := second.write(6)
	require.Equal(t, wire.CodeInvalidClusterMirrorStates, refused.Topics[0].Partitions[0].ErrorCode,
		"FAILED never goes to STOPPED")
	require.NotEmpty(t, refused.Topics[0].Partitions[0].ErrorMessage)
}

func TestConcurrentStateWritesShareAppends(t *testing.T) {
	log := &actortest.StateLog{Gate: make(chan struct{}, 100)}
	s := newTestShard(t, log)
	var done sync.WaitGroup
	write := func() { done.Go(func() { s.write(0) }) }
	s.read(0) // blocks until the coordinator has loaded its log
	for range 20 {
		write()
	}
	go func() {
		for range 100 {
			log.Gate <- struct{}{}
		}
	}()
	done.Wait()
	require.LessOrEqual(t, log.Appends(), 2, "rewriting the same state must not append a record")
}

func TestFailedAppendReloadsState(t *testing.T) {
	log := &actortest.StateLog{}
	s := newTestShard(t, log)
	s.write(0)
	log.FailNext(fmt.Errorf("disk: %w", messages.ErrStorage))
	require.Equal(t, kerr.KafkaStorageError.Code, s.write(2).Topics[0].Partitions[0].ErrorCode)
	require.Equal(t, messages.StateLogTruncation, s.read(0).State, "the failed write must not be visible")
	require.Zero(t, s.write(2).Topics[0].Partitions[0].ErrorCode)
}

func TestFollowerRejectsWritesWithNotCoordinator(t *testing.T) {
	log := &actortest.StateLog{}
	s := newTestShard(t, log)
	s.write(0)
	log.Follower.Store(true)
	require.Equal(t, kerr.NotCoordinator.Code, s.write(2).Topics[0].Partitions[0].ErrorCode)
}

func TestDeletedMirrorIsTombstoned(t *testing.T) {
	log := &actortest.StateLog{}
	first := newTestShard(t, log)
	first.write(0, 0)
	first.Apply(actortest.MirrorImage(t, "other", messages.DesiredNone, first.epoch, 2), nil)
	for first.read(0).State != messages.StateUnknown {
		require.NoError(t, t.Context().Err())
	}
	require.Equal(t, messages.StateUnknown, newTestShard(t, log).read(0).State)
}

func TestStateRecordsRoundTrip(t *testing.T) {
	full := messages.PartitionState{
		State: messages.StateFailed, Previous: messages.StateMirroring, RetryAttempt: 3,
		LastMirrorEpoch: messages.NoEpoch, Error: "a = b",
		TruncatedRecords: 4, TruncatedBytes: 500, TruncatedFrom: 8, TruncatedTo: 12, GapFrom: 1, GapTo: 2,
		GapAtMillis: 99, LeaderEpoch: 7, WriteNumber: 1 << 40,
	}
	tp := messages.TopicPartition{Topic: "my-topic", Partition: 0}
	tests := map[string]mirrorstate.Record{
		"state": {
			Kind: mirrorstate.RecordState, Mirror: "my-mirror", Partition: tp, State: full, Created: 17,
			Cause: "error (fail)", Principal: "User:node-1", RequestID: "r",
		},
		"bare state": {Kind: mirrorstate.RecordState, Mirror: "m", Partition: tp,
			State: func() messages.PartitionState {
				s := messages.UnknownPartitionState()
				s.State = messages.StateMirroring
				return s
			}(), Created: messages.NoOffset},
		"epochs": {
			Kind: mirrorstate.RecordEpochs, Mirror: "m", Epochs: map[messages.TopicPartition]int32{tp: 5},
			Created: messages.NoOffset,
		},
		"no epochs": {
			Kind: mirrorstate.RecordEpochs, Mirror: "m", Epochs: map[messages.TopicPartition]int32{},
			Created: messages.NoOffset,
		},
		"states tombstone": {
			Kind: mirrorstate.RecordStatesTombstone, Mirror: "m", Created: messages.NoOffset, Cause: "mirror deleted",
		},
		"epochs tombstone": {Kind: mirrorstate.RecordEpochsTombstone, Mirror: "m", Created: messages.NoOffset},
	}
	for name, want := range tests {
		t.Run(name, func(t *testing.T) {
			b, err := encodeStateRecord(want, 1)
			require.NoError(t, err)
			for rec, err := range batch.Records(b) {
				require.NoError(t, err)
				got, err := DecodeStateRecord(rec)
				require.NoError(t, err)
				if d := cmp.Diff(want, got); d != "" {
					t.Error(d)
				}
			}
		})
	}
}

func TestLeaderOfDeletedTopicCannotFenceItsSuccessor(t *testing.T) {
	s := newTestShard(t, &actortest.StateLog{})
	s.read(0) // blocks until the coordinator has loaded its log
	created := s.shards.Image().Topic("t").CreatedAt
	write := func(created int64, epoch int32) int16 {
		w := fsm.NewWrite("m", messages.TopicPartition{Topic: "t"})
		w.State = messages.StateLogTruncation
		w.Created = created
		w.LeaderEpoch = epoch
		w.Number = 1
		resp := wire.NewWriteMirrorStatesResponse()
		require.NoError(t,
			resp.ReadFrom(s.request(s.bus.MirrorWrite(0, s.epoch), encodeWriteRequest("m", []fsm.Write{w}))))
		return resp.Topics[0].Partitions[0].ErrorCode
	}
	require.Equal(t, kerr.CoordinatorLoadInProgress.Code, write(created-1, 20))
	require.Equal(t, kafkaNone, write(created, 0))
}

// The coordinator serves requests only while it leads its __mirror_state partition, and only in
// the current leader epoch. After regaining leadership it loads what another node has stored.
func TestCoordinatorServesOnlyWhileLeading(t *testing.T) {
	log := &actortest.StateLog{}
	log.ToggleLeadership(1) // start as a follower of the __mirror_state partition
	s := newTestShard(t, log)
	image := s.shards.Image()
	unserved := func() bool {
		_, err := s.bus.Request(t.Context(), s.bus.MirrorRead(0, 5), nil)
		return errors.Is(err, bus.ErrNoResponders)
	}
	require.Never(t, func() bool { return !unserved() }, 20*time.Millisecond, time.Millisecond)
	log.ToggleLeadership(1)
	require.Zero(t, s.write(int8(messages.StateLogTruncation)).Topics[0].Partitions[0].ErrorCode)

	// This node loses leadership. Another node takes over and stores MIRRORING.
	log.ToggleLeadership(1)
	testkit.Eventually(t, unserved)
	other := new(actortest.StateLog).CopyFrom(log)
	second := newTestShard(t, other)
	require.Zero(t, second.write(int8(messages.StateMirroring)).Topics[0].Partitions[0].ErrorCode)
	log.CopyFrom(other)
	log.ToggleLeadership(1)
	require.Equal(t, messages.StateMirroring, s.read(0).State)

	// After an epoch change, the coordinator no longer listens on the old epoch's bus subject.
	r := wire.NewPtrPartitionChangeRecord()
	r.TopicID = image.Topic(messages.MirrorStateTopic).ID
	r.PartitionID = 0
	r.MinLeaderEpoch = 8
	d, err := image.Apply(image.Offset()+1, []metadata.Record{r})
	require.NoError(t, err)
	s.Apply(d.New, d.Topics)
	s.epoch = 9
	require.Equal(t, messages.StateMirroring, s.read(0).State)
	testkit.Eventually(t, unserved)
}

// If an append that timed out reaches the log later, the coordinator reloads its state before it
// writes again.
func TestLateAppendTriggersReload(t *testing.T) {
	log := &actortest.StateLog{}
	s := newTestShard(t, log)
	require.Zero(t, s.write(int8(messages.StateLogTruncation)).Topics[0].Partitions[0].ErrorCode)
	late := new(actortest.StateLog).CopyFrom(log)
	second := newTestShard(t, late)
	require.Zero(t, second.write(int8(messages.StateMirroring)).Topics[0].Partitions[0].ErrorCode)
	log.CopyFrom(late)
	require.Zero(t, s.write(int8(messages.StatePausing)).Topics[0].Partitions[0].ErrorCode)
	again := newTestShard(t, log)
	require.Equal(t, messages.StatePausing, again.read(0).State)
	require.Equal(t, messages.StatePausing, s.read(0).State)
}
