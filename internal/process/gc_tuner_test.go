package process

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestGCPercentShrinksAsHeapGrows(t *testing.T) {
	for _, row := range []struct {
		name          string
		live, scanned uint64
		want          int
	}{
		{"unknown heap size", 0, 0, percentMax},
		{"a few partitions", 12 << 20, 10 << 20, 800},
		{"tiny", 1, 1, percentMax},
		{"heap equals the headroom", heapHeadroom, 10 << 20, percentDefault},
		{"many batches", 1 << 30, 10 << 20, percentDefault},
		{"many partitions", 1 << 30, 1 << 30, 300},
	} {
		t.Run(row.name, func(t *testing.T) {
			require.Equal(t, row.want, gcPercentForGoal(row.live, heapGoal(row.live, row.scanned)))
		})
	}
}

func TestGCTunerRaisesGOGCOnlyWhileBusy(t *testing.T) {
	now := time.Unix(1000, 0)
	var cycles uint64
	var percents []int
	settled := 0
	k := &gcTuner{
		read: func() (uint64, uint64, uint64) { return cycles, 12 << 20, 0 },
		set:  func(p int) { percents = append(percents, p) }, collect: func() { settled++; cycles++ },
	}
	k.tick(now)
	collect := func(after time.Duration) {
		now = now.Add(after)
		cycles = cycles + 1
		k.tick(now)
	}
	collect(0)
	collect(heapBusyGap)
	require.Empty(t, percents)
	collect(heapBusyGap - 1)
	require.Equal(t, []int{800}, percents)
	now = now.Add(heapIdleAfter - 1)
	k.tick(now)
	require.Equal(t, []int{800}, percents)
	now = now.Add(1)
	k.tick(now)
	require.Equal(t, []int{800, percentDefault}, percents)
	require.Equal(t, 1, settled)
	now = now.Add(time.Hour)
	k.tick(now) // the tuner ignores the collection that it forced
	require.Len(t, percents, 2)
}

func TestGCTunerKeepsTheGoalWhileTheLiveHeapVaries(t *testing.T) {
	now := time.Unix(1000, 0)
	percent := 0
	var cycles, live uint64
	k := &gcTuner{read: func() (uint64, uint64, uint64) { return cycles, live, 0 }, set: func(p int) { percent = p }}
	goalMiB := func(liveMiB uint64) uint64 {
		now = now.Add(heapTick)
		cycles = cycles + 1
		live = liveMiB << 20
		k.tick(now)
		return liveMiB * uint64(100+percent) / 100
	}
	goalMiB(80)
	require.EqualValues(t, 176, goalMiB(80))
	require.EqualValues(t, 174, goalMiB(40))
	require.EqualValues(t, 192, goalMiB(96))
	for range 100 {
		goalMiB(40)
	}
	require.EqualValues(t, 136, goalMiB(40))

	require.Equal(t, heapTickRapid, k.interval())
	k.tick(now.Add(heapRapidGap))
	require.Equal(t, heapTick, k.interval())
}
