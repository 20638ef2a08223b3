package process

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestGCPercentShrinksAsHeapGrows(t *testing.T) {
	for _, row := range []struct {
		name string
		live uint64
		want int
	}{
		{"unknown heap size", 0, percentMax},
		{"a few partitions", 12 << 20, 800},
		{"tiny", 1, percentMax},
		{"heap equals the headroom", heapHeadroom, percentDefault},
		{"many partitions", 1 << 30, percentDefault},
	} {
		t.Run(row.name, func(t *testing.T) { require.Equal(t, row.want, gcPercentForHeap(row.live)) })
	}
}

func TestGCTunerRaisesGOGCOnlyWhileBusy(t *testing.T) {
	now := time.Unix(1000, 0)
	var cycles uint64
	var percents []int
	settled := 0
	k := &gcTuner{
		read: func() (uint64, uint64) { return cycles, 12 << 20 },
		set:  func(p int) { percents = append(percents, p) }, collect: func() { settled++; cycles++ },
	}
	k.tick(now)
	cycles++ // one garbage collection per tick is not enough for the tuner to raise GOGC
	k.tick(now)
	require.Empty(t, percents)
	cycles += 3
	k.tick(now)
	require.Equal(t, []int{800}, percents)
	require.Equal(t, heapTickBusy, k.interval())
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
