package mirrorstate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/fsm"
	"kagami/messages"
	"kagami/test/sample"
)

const (
	stateTruncation = messages.StateLogTruncation
	stateMirroring  = messages.StateMirroring
	statePausing    = messages.StatePausing
	statePaused     = messages.StatePaused
	stateStopping   = messages.StateStopping
	stateStopped    = messages.StateStopped
	stateFailed     = messages.StateFailed
	stateUnknown    = messages.StateUnknown
)

func tp(n int32) messages.TopicPartition { return messages.TopicPartition{Topic: "t", Partition: n} }

func write(n int32, s messages.State) fsm.Write {
	w := fsm.NewWrite("m", tp(n))
	w.State = s
	return w
}

func epochWrite(n, epoch int32) fsm.Write {
	w := fsm.NewWrite("m", tp(n))
	w.LastMirrorEpoch = epoch
	return w
}

func commitWrites(t *testing.T, s *Shard, writes ...fsm.Write) Plan {
	t.Helper()
	p := s.Plan(writes)
	require.Len(t, p.Results, len(writes))
	s.Commit(p)
	return p
}

func storedSummary(s *Shard, n int32) string {
	st := s.Get("m", tp(n), messages.NoOffset)
	return fmt.Sprintf("%s prev=%d attempt=%d lme=%d", st.State, st.Previous, st.RetryAttempt, st.LastMirrorEpoch)
}

func TestWritesTrackPreviousStateAttemptsAndLastMirrorEpoch(t *testing.T) {
	tests := []struct {
		name   string
		writes []fsm.Write
		want   string
		record int // The number of records that the last write produces.
	}{
		{"first", []fsm.Write{write(0, stateTruncation)}, "LOG_TRUNCATION prev=16 attempt=0 lme=-1", 1},
		{
			"same state again", []fsm.Write{write(0, stateTruncation), write(0, stateTruncation)},
			"LOG_TRUNCATION prev=16 attempt=0 lme=-1", 0,
		},
		{
			"first failure", []fsm.Write{write(0, stateTruncation), write(0, stateFailed)},
			"FAILED prev=0 attempt=1 lme=-1", 1,
		},
		{
			"second failure", []fsm.Write{write(0, stateTruncation), write(0, stateFailed), write(0, stateFailed)},
			"FAILED prev=0 attempt=2 lme=-1", 1,
		},
		{
			"retry keeps the counter", []fsm.Write{
				write(0, stateTruncation), write(0, stateFailed), write(0, stateTruncation), write(0, stateMirroring),
			},
			"MIRRORING prev=0 attempt=1 lme=-1", 1,
		},
		{
			"fails again elsewhere", []fsm.Write{
				write(0, stateTruncation), write(0, stateFailed), write(0, stateTruncation), write(0, stateMirroring),
				write(0, stateFailed),
			},
			"FAILED prev=2 attempt=2 lme=-1", 1,
		},
		{
			"a successful fetch clears the counter", []fsm.Write{
				write(0, stateTruncation), write(0, stateFailed), write(0, stateTruncation), write(0, stateMirroring),
				write(0, stateMirroring),
			},
			"MIRRORING prev=0 attempt=0 lme=-1", 1,
		},
		{
			"reset write", []fsm.Write{
				write(0, stateTruncation), write(0, stateFailed), write(0, stateFailed), write(0, stateUnknown),
			}, "FAILED prev=0 attempt=0 lme=-1", 1,
		},
		{
			"reset of a healthy one", []fsm.Write{write(0, stateTruncation), write(0, stateUnknown)},
			"LOG_TRUNCATION prev=16 attempt=0 lme=-1", 0,
		},
		{
			"paused clears", []fsm.Write{
				write(0, stateTruncation), write(0, stateFailed), write(0, stateTruncation), write(0, stateMirroring),
				write(0, statePausing), write(0, statePaused),
			},
			"PAUSED prev=3 attempt=0 lme=-1", 1,
		},
		{
			"stop from mirroring", []fsm.Write{
				write(0, stateTruncation), write(0, stateMirroring), write(0, stateStopping),
			}, "STOPPING prev=2 attempt=0 lme=-1", 1,
		},
		{
			"stop from truncation", []fsm.Write{write(0, stateTruncation), write(0, stateStopping)},
			"STOPPING prev=0 attempt=0 lme=-1", 1,
		},
		{
			"stop from failed truncation",
			[]fsm.Write{write(0, stateTruncation), write(0, stateFailed), write(0, stateStopping)},
			"STOPPING prev=0 attempt=0 lme=-1", 1,
		},
		{
			"a failed stop from truncation keeps the previous state",
			[]fsm.Write{write(0, stateTruncation), write(0, stateStopping), write(0, stateFailed)},
			"FAILED prev=0 attempt=1 lme=-1", 1,
		},
		{
			"failed stop", []fsm.Write{
				write(0, stateTruncation), write(0, stateMirroring), write(0, stateStopping), write(0, stateFailed),
			},
			"FAILED prev=5 attempt=1 lme=-1", 1,
		},
		{
			"a resumed stop keeps counting attempts", []fsm.Write{
				write(0, stateTruncation), write(0, stateMirroring), write(0, stateStopping), epochWrite(0, 7),
				write(0, stateFailed), write(0, stateStopping), write(0, stateFailed),
			},
			"FAILED prev=5 attempt=2 lme=7", 1,
		},
		{
			"a new stop drops the last mirror epoch", []fsm.Write{
				write(0, stateTruncation), write(0, stateMirroring), write(0, stateStopping), epochWrite(0, 7),
				write(0, stateStopped), write(0, stateTruncation), write(0, stateMirroring), write(0, stateStopping),
			},
			"STOPPING prev=2 attempt=0 lme=-1", 1,
		},
		{
			"a stop from truncation keeps the last mirror epoch",
			[]fsm.Write{
				write(0, stateTruncation), write(0, stateMirroring), write(0, stateStopping), epochWrite(0, 7),
				write(0, stateStopped), write(0, stateTruncation), write(0, stateStopping), write(0, stateStopped),
			},
			"STOPPED prev=5 attempt=0 lme=7", 1,
		},
		{"stopped directly", []fsm.Write{write(0, stateStopped)}, "STOPPED prev=16 attempt=0 lme=-1", 1},
		{"LME only", []fsm.Write{epochWrite(0, 3)}, "UNKNOWN prev=16 attempt=0 lme=3", 1},
		{"LME again", []fsm.Write{epochWrite(0, 3), epochWrite(0, 3)}, "UNKNOWN prev=16 attempt=0 lme=3", 0},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := NewShard(1)
			var last Plan
			for _, w := range tt.writes {
				last = commitWrites(t, s, w)
				require.NoError(t, last.Results[0].Err)
			}
			require.Equal(t, tt.want, storedSummary(s, 0))
			require.Len(t, last.Records, tt.record)
		})
	}
}

func TestIllegalStateTransitionsAreRejected(t *testing.T) {
	for _, from := range messages.States() {
		for _, to := range messages.States() {
			for _, previous := range messages.States() {
				cur := messages.UnknownPartitionState()
				cur.State = from
				cur.Previous = previous
				_, changed, _, err := nextState(cur, write(0, to))
				ok := to == messages.StateUnknown || to == from
				for _, tr := range fsm.Transitions() {
					ok = ok || (tr.Persist == fsm.PersistState && tr.To == to && slices.Contains(tr.From, from) &&
						tr.If.Holds(permissiveFacts(tr, previous)))
				}
				require.Equal(t, ok, err == nil, "%s (previous %s) -> %s: %v", from, previous, to, err)
				if err != nil {
					require.ErrorIs(t, err, messages.ErrInvalidMirrorStates)
					require.False(t, changed)
				}
			}
		}
	}
}

// permissiveFacts returns guard inputs that satisfy the guard of tr whenever the given previous
// state allows that.
func permissiveFacts(tr fsm.Transition, previous messages.State) fsm.Facts {
	f := fsm.Facts{
		Previous: previous, LogEmpty: tr.Name == "stop-empty-log", Converged: true, EpochRaised: true, ResetAcked: true,
		Desired: messages.DesiredActive,
	}
	switch tr.Name {
	case "retry-stop":
		f.Desired = messages.DesiredStopped
	case "retry-pause":
		f.Desired = messages.DesiredPaused
	case "stop-after-failure":
		// The state machine's guard for this transition rejects a partition that failed while stopping.
		// The coordinator has no such guard, so choose a previous state that passes it.
		f.Previous = messages.StateMirroring
	}
	return f
}

func TestStaleWritesAreRejectedAndDuplicatesIgnored(t *testing.T) {
	by := func(w fsm.Write, epoch int32, number int64) fsm.Write {
		w.LeaderEpoch = epoch
		w.Number = number
		return w
	}
	s := NewShard(1)
	commitWrites(t, s, by(write(0, stateTruncation), 5, 1), by(write(0, stateMirroring), 5, 2))
	first := commitWrites(t, s, by(write(0, stateFailed), 5, 3))

	t.Run("a duplicate gets the same result", func(t *testing.T) {
		again := commitWrites(t, s, by(write(0, stateFailed), 5, 3))
		require.Empty(t, again.Records)
		require.Equal(t, first.Results, again.Results)
	})
	t.Run("a late copy of an older write", func(t *testing.T) {
		require.ErrorIs(t, commitWrites(t, s, by(write(0, stateMirroring), 5, 2)).Results[0].Err,
			messages.ErrInvalidMirrorStates)
	})
	t.Run("a new leader", func(t *testing.T) {
		require.NoError(t, commitWrites(t, s, by(write(0, stateStopping), 6, 1)).Results[0].Err)
	})
	t.Run("the old leader wakes up", func(t *testing.T) {
		p := commitWrites(t, s, by(write(0, stateFailed), 5, 4), by(epochWrite(0, 9), 5, 5))
		require.ErrorIs(t, p.Results[0].Err, messages.ErrFencedLeaderEpoch)
		require.ErrorIs(t, p.Results[1].Err, messages.ErrFencedLeaderEpoch)
		require.Empty(t, p.Records)
		require.Equal(t, "STOPPING prev=7 attempt=0 lme=-1", storedSummary(s, 0))
	})
}

func TestReadBlocksEarlierWrites(t *testing.T) {
	by := func(w fsm.Write, epoch int32, number, ticket int64) fsm.Write {
		w.LeaderEpoch = epoch
		w.Number = number
		w.Ticket = ticket
		return w
	}
	s := NewShard(7)
	stored := commitWrites(t, s, by(write(0, stateStopped), 5, 1, 7))
	require.Equal(t, int64(100), s.Read("m", tp(0), messages.NoOffset, 6, 100).WriteNumber)
	err := func(w fsm.Write) error { return s.Plan([]fsm.Write{w}).Results[0].Err }
	require.ErrorIs(t, err(by(write(0, stateTruncation), 5, 2, 7)), messages.ErrFencedLeaderEpoch,
		"the old leader's late write")
	require.ErrorIs(t, err(by(write(0, stateTruncation), 6, 100, 7)), messages.ErrInvalidMirrorStates,
		"a write from before the leader restarted")
	require.ErrorIs(t, err(by(write(0, stateTruncation), 6, 101, 8)), messages.ErrInvalidMirrorStates,
		"read from another coordinator")
	require.NoError(t, err(by(write(0, stateTruncation), 6, 101, 7)))
	require.NoError(t, err(by(write(0, stateTruncation), 6, 101, 0)), "without a ticket nothing is compared")
	require.Equal(t, stored.Results, s.Plan([]fsm.Write{by(write(0, stateStopped), 5, 1, 3)}).Results,
		"a duplicate gets its original result")
	s.Read("m", tp(0), messages.NoOffset, 5, 200)
	require.NoError(t, err(by(write(0, stateTruncation), 6, 101, 7)),
		"an older leader's read does not move the barrier")
	behind := s.Read("m", tp(0), messages.NoOffset, 6, 3)
	require.Equal(t, int64(100+barrierJump), behind.WriteNumber, "a clock that is behind")
	require.Equal(t, behind, s.Read("m", tp(0), messages.NoOffset, 6, 3), "the same read again")
	require.ErrorIs(t, err(by(write(0, stateTruncation), 6, 101, 7)), messages.ErrInvalidMirrorStates)
}

// One record holds all last mirror epochs of a mirror. When one partition stores its epoch, the
// record must not include the outdated epoch of another partition that is also stopping.
func TestLastMirrorEpochsShareOneRecord(t *testing.T) {
	s := NewShard(1)
	commitWrites(t, s, write(0, stateTruncation), write(1, stateTruncation))
	commitWrites(t, s, write(0, stateMirroring), write(1, stateMirroring))
	commitWrites(t, s, write(0, stateStopping), write(1, stateStopping))
	p := commitWrites(t, s, epochWrite(0, 3), epochWrite(1, 4))
	require.Len(t, p.Records, 1, "both epochs share one record")
	require.Equal(t, map[messages.TopicPartition]int32{tp(0): 3, tp(1): 4}, p.Records[0].Epochs)
	commitWrites(t, s, write(0, stateStopped), write(1, stateStopped))
	commitWrites(t, s, write(0, stateTruncation), write(1, stateTruncation))
	commitWrites(t, s, write(0, stateMirroring), write(1, stateMirroring))

	commitWrites(t, s, write(0, stateStopping), write(1, stateStopping))
	p = commitWrites(t, s, epochWrite(0, 8))
	require.Equal(t, map[messages.TopicPartition]int32{tp(0): 8}, p.Records[0].Epochs,
		"the outdated epoch of partition 1 must be gone")
	require.Equal(t, "STOPPING prev=2 attempt=0 lme=-1", storedSummary(s, 1))
}

func TestNewDiagnosticsProduceRecord(t *testing.T) {
	s := NewShard(1)
	commitWrites(t, s, write(0, stateTruncation), write(0, stateMirroring))
	w := fsm.NewWrite("m", tp(0))
	w.Diagnostics.TruncatedRecords = 2
	w.Diagnostics.TruncatedFrom = 8
	w.Diagnostics.TruncatedTo = 10
	require.Len(t, commitWrites(t, s, w).Records, 1)
	require.Empty(t, commitWrites(t, s, w).Records, "nothing new")
	st := s.Get("m", tp(0), messages.NoOffset)
	require.Equal(t, messages.StateMirroring, st.State)
	require.Equal(t, int64(8), st.TruncatedFrom)
	require.Equal(t, int64(2), st.TruncatedRecords)
}

func TestReplayedStopDropsTheLastMirrorEpochWithOrWithoutAPreviousState(t *testing.T) {
	for _, previous := range []messages.State{stateUnknown, stateMirroring, statePaused, stateFailed} {
		s := NewShard(1)
		commitWrites(t, s, epochWrite(0, 7))
		st := messages.PartitionState{State: stateStopping, Previous: previous}
		require.NoError(t, s.Apply(Record{Kind: RecordState, Mirror: "m", Partition: tp(0), State: st}))
		require.Contains(t, storedSummary(s, 0), "lme=-1", previous)
	}
}

func TestReplayRejectsCorruptRecords(t *testing.T) {
	s := NewShard(1)
	rec := func(state, previous messages.State) Record {
		st := messages.UnknownPartitionState()
		st.State = state
		st.Previous = previous
		return Record{Kind: RecordState, Mirror: "m", Partition: tp(0), State: st, Created: messages.NoOffset}
	}
	require.NoError(t, s.Apply(rec(stateMirroring, stateUnknown)))
	require.Error(t, s.Apply(rec(9, stateUnknown)), "code 9 is corrupt")
	require.Equal(t, "UNKNOWN prev=16 attempt=0 lme=-1", storedSummary(s, 0))
	require.Error(t, s.Apply(rec(stateUnknown, stateUnknown)), "UNKNOWN is never stored")
	require.Error(t, s.Apply(rec(stateFailed, 9)))
	require.NoError(t, s.Apply(rec(stateFailed, stateMirroring)))
	require.Equal(t, "FAILED prev=2 attempt=0 lme=-1", storedSummary(s, 0))
	require.NoError(t, s.Apply(Record{Kind: RecordStatesTombstone, Mirror: "m"}))
	require.Empty(t, s.Mirrors())
}

func TestDeletedTopicsAndMirrorsLoseTheirState(t *testing.T) {
	s := NewShard(1)
	a := write(0, stateStopped)
	a.Created = 10
	b := write(1, stateStopped)
	b.Partition.Topic = "u"
	b.Created = 11
	commitWrites(t, s, a, b)
	la := epochWrite(0, 3)
	lb := epochWrite(1, 4)
	lb.Partition.Topic = "u"
	commitWrites(t, s, la, lb)

	t.Run("a recreated topic has no state", func(t *testing.T) {
		require.Equal(t, messages.StateUnknown, s.Get("m", tp(0), 99).State)
		require.Equal(t, messages.StateStopped, s.Get("m", tp(0), 10).State)
		w := write(0, stateTruncation)
		w.Created = 99
		require.NoError(t, s.Plan([]fsm.Write{w}).Results[0].Err)
	})
	t.Run("topic deleted", func(t *testing.T) {
		p := s.PlanForget(func(topic string) (int64, bool) { return 11, topic == "u" }, "topic deleted")
		s.Commit(p)
		require.Len(t, p.Records, 1)
		require.Equal(t, []messages.TopicPartition{lb.Partition}, s.Partitions("m"))
	})
	t.Run("mirror deleted", func(t *testing.T) {
		require.Equal(t, []string{"m"}, s.Stale(func(string) bool { return false }))
		p := s.PlanDeleteMirror("m", "mirror deleted")
		require.Len(t, p.Records, 2)
		s.Commit(p)
		require.Empty(t, s.Mirrors())
		require.Empty(t, s.PlanDeleteMirror("m", "").Records)
	})
}

// Replaying the records of random batches must reproduce the live state, and an uncommitted plan
// must have no effect.
func TestReplayReproducesLiveState(t *testing.T) {
	for seed := range sample.Count[uint64](300) {
		rng := rand.New(rand.NewPCG(seed, 1))
		live := NewShard(1)
		var log []Record
		for range 60 {
			var group []fsm.Write
			for range 1 + rng.IntN(6) {
				group = append(group, randomWrite(rng, live))
			}
			p := live.Plan(group)
			if rng.IntN(10) == 0 {
				continue // Simulate a failed append.
			}
			if rng.IntN(40) == 0 {
				p = live.PlanDeleteMirror("m", "x")
			}
			live.Commit(p)
			log = append(log, p.Records...)
		}
		replayed := NewShard(1)
		for _, r := range log {
			require.NoError(t, replayed.Apply(r))
		}
		if d := cmp.Diff(dumpStates(live), dumpStates(replayed)); d != "" {
			t.Fatalf("seed %d: %s", seed, d)
		}
	}
}

func randomWrite(rng *rand.Rand, s *Shard) fsm.Write {
	w := fsm.NewWrite([]string{"m", "n"}[rng.IntN(2)], tp(rng.Int32N(4)))
	cur := s.Get(w.Mirror, w.Partition, messages.NoOffset).State
	all := messages.States()
	w.State = all[rng.IntN(len(all))]
	for range 20 {
		if fsm.CanTransition(cur, w.State) || rng.IntN(10) == 0 {
			break
		}
		w.State = all[rng.IntN(len(all))]
	}
	if rng.IntN(3) == 0 {
		w.LastMirrorEpoch = rng.Int32N(10)
	}
	if rng.IntN(2) == 0 {
		w.LeaderEpoch, w.Number = rng.Int32N(3), rng.Int64N(5)
	}
	if rng.IntN(4) == 0 {
		w.Diagnostics.Error = "boom"
		w.Diagnostics.TruncatedRecords = rng.Int64N(5)
	}
	return w
}

func dumpStates(s *Shard) map[string]string {
	out := map[string]string{}
	for _, m := range s.Mirrors() {
		for _, p := range s.Partitions(m) {
			out[m+"/"+p.String()] = fmt.Sprintf("%+v", s.Get(m, p, messages.NoOffset))
		}
	}
	return maps.Clone(out)
}

// If the coordinator crashes between the records of one write, the retried write must not be
// mistaken for a duplicate.
func TestPartlyStoredWriteIsRetried(t *testing.T) {
	s := NewShard(1)
	state := messages.UnknownPartitionState()
	state.State = messages.StateStopping
	state.LeaderEpoch = 5
	state.WriteNumber = 1
	require.NoError(t, s.Apply(Record{
		Kind: RecordState, Mirror: "m", Partition: tp(0), State: state, Created: messages.NoOffset,
	}))
	w := fsm.NewWrite("m", tp(0))
	w.LastMirrorEpoch = 7
	w.LeaderEpoch = 5
	w.Number = 2
	w.Diagnostics.GapFrom = 1
	w.Diagnostics.GapTo = 3
	w.Diagnostics.GapAtMillis = 1
	for stored := range len(s.Plan([]fsm.Write{w}).Records) + 1 {
		again := NewShard(2)
		require.NoError(t, again.Apply(Record{
			Kind: RecordState, Mirror: "m", Partition: tp(0), State: state, Created: messages.NoOffset,
		}))
		for _, r := range s.Plan([]fsm.Write{w}).Records[:stored] {
			require.NoError(t, again.Apply(r))
		}
		again.Commit(again.Plan([]fsm.Write{w}))
		require.Equal(t, int32(7), again.Get("m", tp(0), messages.NoOffset).LastMirrorEpoch)
	}
}
