package disk

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

const mib, gib = 1 << 20, 1 << 30

func TestDefaultReservesSuitTheDisk(t *testing.T) {
	t.Parallel()
	for _, size := range []int64{40 * mib, gib, 250 * gib, 10_000 * gib} {
		u := Usage{Size: size, Free: size / 2}.WithReserves(-1, -1)
		require.Empty(t, u.Warning(), "a half-empty disk of %d bytes", size)
		require.GreaterOrEqual(t, u.ProduceReserve, int64(8*mib))
		require.GreaterOrEqual(t, u.MirrorReserve-u.ProduceReserve, max(u.ProduceReserve, size/100),
			"room for applications")
	}
	require.Empty(t, Usage{Size: 250 * gib, Free: 10 * gib}.WithReserves(-1, -1).Warning(), "a well-used laptop")
	require.Empty(t, Usage{}.WithReserves(gib, gib).Warning(), "an unknown disk")
	require.EqualValues(t, gib, Usage{Size: 2 * gib}.WithReserves(gib, 0).MirrorReserve)
}

// sample describes a 40 MiB disk, on which producing stops at 8 MiB and mirroring at 18 MiB.
func sample(node messages.NodeID, number uint64, free int64) Sample {
	return Sample{Usage{Node: node, Dir: "/data", Size: 40 * mib, Free: free}.WithReserves(8*mib, 18*mib), number}
}

func TestWritesNeedRoomOnTheLeaderAndAMajority(t *testing.T) {
	t.Parallel()
	const dead = -1
	for name, tc := range map[string]struct {
		freeMiB [3]int64
		reserve Reserve
		refused string
		skip    []messages.NodeID
	}{
		"room": {freeMiB: [3]int64{30, 30, 30}, reserve: MirrorReserve},
		"mirroring stops first": {
			freeMiB: [3]int64{17, 17, 17}, reserve: MirrorReserve,
			refused: "the disk of node 1 (/data) has 17 MiB free, and mirroring to it stops at 18 MiB",
		},
		"producing continues": {freeMiB: [3]int64{17, 17, 17}, reserve: ProduceReserve},
		"producing stops": {
			freeMiB: [3]int64{7, 7, 7}, reserve: ProduceReserve, refused: "producing to it stops at 8.0 MiB",
		},
		"low leader":   {freeMiB: [3]int64{17, 30, 30}, reserve: MirrorReserve},
		"full leader":  {freeMiB: [3]int64{7, 30, 30}, reserve: ProduceReserve, refused: "node 1"},
		"low follower": {freeMiB: [3]int64{30, 30, 17}, reserve: MirrorReserve},
		"full follower": {
			freeMiB: [3]int64{30, 30, 7}, reserve: MirrorReserve, skip: []messages.NodeID{3},
		},
		"two low followers":           {freeMiB: [3]int64{30, 17, 17}, reserve: MirrorReserve, refused: "node 2"},
		"a dead and a full follower":  {freeMiB: [3]int64{30, dead, 7}, reserve: ProduceReserve, refused: "node 3"},
		"dead followers are not full": {freeMiB: [3]int64{30, dead, dead}, reserve: ProduceReserve},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var samples []Sample
			for i, free := range tc.freeMiB {
				if free != dead {
					samples = append(samples, sample(messages.NodeID(i+1), 1, free*mib))
				}
			}
			var g Guard
			g.Update(samples[0], samples[1:]...)
			route, err := g.Admit(t.Context(), Write{
				Bytes: 1000, Reserve: tc.reserve, Followers: []messages.NodeID{2, 3}, Quorum: 2,
			})
			if tc.refused != "" {
				require.ErrorIs(t, err, messages.ErrLowDiskSpace)
				require.ErrorContains(t, err, tc.refused)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tc.skip, route.Skip)
			require.Equal(t, tc.skip != nil, route.AvoidJournal)
		})
	}
}

// Three leaders write as fast as they are admitted, and each measurement misses the writes of the
// iteration before it.
func TestFastWritersReachTheReserveWithoutExhaustingIt(t *testing.T) {
	t.Parallel()
	var guards [3]Guard
	free := int64(39 * mib)
	measured := int64(39 * mib)
	for iteration := range uint64(20) {
		before := free
		for i := range guards {
			guards[i].Update(sample(1, iteration, measured), sample(2, iteration, measured),
				sample(3, iteration, measured))
			for range 100 {
				write := Write{Bytes: mib, Reserve: ProduceReserve, Followers: []messages.NodeID{2, 3}, Quorum: 2}
				if _, _, err := guards[i].try(write); err == nil {
					free -= mib
				}
			}
		}
		measured = before
	}
	require.LessOrEqual(t, free, int64(8*mib))
	require.GreaterOrEqual(t, free, int64(4*mib))
}

func TestWriteBeyondTheShareWaitsForMeasurements(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Guard
		g.Update(sample(1, 1, 30*mib))
		admit := func() error {
			_, err := g.Admit(t.Context(), Write{Bytes: 20 * mib, Reserve: ProduceReserve, Quorum: 1})
			return err
		}
		require.NoError(t, admit())
		require.ErrorIs(t, admit(), messages.ErrLowDiskSpace, "without a new measurement")
		done := make(chan error)
		go func() { done <- admit() }()
		for number := range uint64(2) {
			synctest.Wait()
			g.Update(sample(1, number+2, 30*mib))
		}
		require.NoError(t, <-done)
	})
}

func TestQuarantineYieldsBeforeAnythingElseOnDisksOfAllSizes(t *testing.T) {
	for size := int64(gib); size <= 1<<46; size *= 4 {
		for free := int64(0); free < size; free += size / 1000 {
			u := Usage{Size: size, Free: free}.WithReserves(-1, -1)
			soon := u
			soon.Free -= size / 200
			tight, warning := u.Shortage()
			require.True(t, tight > 0 || !soon.IsTight(), "%+v", u)
			require.True(t, warning > 0 || soon.Free > size/100*warningPercent, "%+v", u)
			require.True(t, u.IsTight() || !soon.Reached(MirrorReserve), "%+v", u)
		}
	}
}
