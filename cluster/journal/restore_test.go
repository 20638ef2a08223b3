package journal

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestShardRecordDetectsTrimmedOrRewoundStream(t *testing.T) {
	message := func(number uint64) []byte {
		m := Message{Author: testAuthor(1), Number: number}
		return m.AppendTo(nil)
	}
	record := ShardRecord{Sequence: 40, Fingerprint: Fingerprint(message(1))}
	for _, tc := range []struct {
		name        string
		record      ShardRecord
		first, last uint64
		payload     []byte
		want        Start
	}{
		{"new node, new stream", ShardRecord{}, 1, 0, nil, StartFollow},
		{"new node, whole stream", ShardRecord{}, 1, 50, nil, StartFollow},
		{"new node, trimmed stream", ShardRecord{}, 2, 50, nil, StartCopy},
		{"same message", record, 1, 50, message(1), StartFollow},
		{"same message, first and last", record, 40, 40, message(1), StartFollow},
		{"another message", record, 1, 50, message(2), StartRewound},
		{"purged", record, 41, 50, nil, StartCopy},
		{"not found", record, 1, 50, nil, StartCopy},
		{"after a gap", ShardRecord{Sequence: 40}, 41, 50, nil, StartFollow},
		{"second gap", ShardRecord{Sequence: 40}, 42, 50, nil, StartCopy},
		{"rewound after a gap", ShardRecord{Sequence: 40}, 1, 39, nil, StartRewound},
		{"stream ends below", record, 1, 39, nil, StartRewound},
		{"recreated stream", record, 1, 0, nil, StartRewound},
	} {
		t.Run(tc.name, func(t *testing.T) {
			require.Equal(t, tc.want, tc.record.Compare(tc.first, tc.last, tc.payload), tc.want)
		})
	}
	require.Equal(t, uint64(40), record.Needs())
	require.Equal(t, uint64(41), AfterGap(40).Needs())
	require.Equal(t, uint64(1), ShardRecord{}.Needs())
	for s := StartFollow; s <= StartRewound; s++ {
		require.NotEqual(t, "Start(?)", s.String())
	}
}

func TestReplicaStartsEmptyOnlyIfNothingWasMissed(t *testing.T) {
	key := messages.PartitionKey{CreatedAt: 50}
	require.True(t, StartsEmpty(key, 50, false))
	require.False(t, StartsEmpty(key, 51, false), "it may have had operations before")
	require.False(t, StartsEmpty(key, 0, true), "it has had operations")
}

func TestExtendsRequiresPrefixOfPeerLog(t *testing.T) {
	peer := State{Sequence: 90, TruncatedAt: 40, LogStart: 100, LogEnd: 200}
	for _, tc := range []struct {
		name     string
		sequence int64
		end      int64
		want     bool
	}{
		{"prefix", 60, 150, true},
		{"identical log", 40, 200, true},
		{"older than the peer's truncation", 39, 150, false},
		{"ends below the peer's start", 60, 99, false},
		{"longer than the peer's log", 60, 201, false},
		{"nothing known", 0, 150, false},
		{"peer is older", 91, 150, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			require.Equal(t, tc.want, Extends(State{Sequence: tc.sequence}, tc.end, peer))
		})
	}
}

func TestInstallRejectsPeerStateOlderThanBuffer(t *testing.T) {
	peer := State{Sequence: 90, LogEnd: 200}
	s, ok := Install(peer, 95, 95)
	require.True(t, ok)
	require.Equal(t, State{Sequence: 95, LogEnd: 200}, s)
	s, ok = Install(peer, 80, 70)
	require.True(t, ok)
	require.Equal(t, peer, s)
	_, ok = Install(peer, 95, 96)
	require.False(t, ok, "operation 96 would be missed")
}

func TestCheckpointOrderAndTruncatingOperationKinds(t *testing.T) {
	require.True(t, Newer(State{Sequence: 5}, State{Sequence: 5}))
	require.False(t, Newer(State{Sequence: 4}, State{Sequence: 5}))
	for kind, want := range map[OpKind]bool{
		OpClaim: false, OpAppend: false, OpTruncate: true, OpRestartAt: true, OpRaiseLogStart: false, OpMode: false,
		OpBaseline: false,
	} {
		require.Equal(t, want, RemovesBytes(Operation{Kind: kind}), kind.String())
	}
}
