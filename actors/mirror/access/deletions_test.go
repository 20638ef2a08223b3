package access

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/persistence/metadata"
)

// shrink records that the number of principals with ACLs has fallen.
func shrink(mi *metadata.Mirror, from, to int, at time.Time) {
	h := holders{before: map[int64]bool{}, after: map[int64]bool{}}
	for n := range int64(from) {
		h.before[n] = true
	}
	for n := range int64(to) {
		h.after[n] = true
	}
	if d := addDeletions(mi, h, at); d != nil {
		mi.State.Deletions = d
	}
}

func TestOnlyMassDeletionsAreReported(t *testing.T) {
	for name, tc := range map[string]struct {
		principals []int // at each pass
		pause      time.Duration
		want       bool
	}{
		"the only application":      {principals: []int{1, 0}},
		"one of two":                {principals: []int{2, 1}},
		"both":                      {principals: []int{2, 0}, want: true},
		"a minority":                {principals: []int{10, 6}},
		"one per pass":              {principals: []int{5, 4, 3, 2}, pause: time.Minute, want: true},
		"one per day":               {principals: []int{5, 4, 3, 2, 1, 0}, pause: 24 * time.Hour},
		"the same one, repeatedly":  {principals: []int{2, 1, 2, 1, 2, 1}, pause: time.Minute},
		"a minority of a large set": {principals: []int{1000, 940, 880}, pause: time.Minute, want: true},
	} {
		mi := &metadata.Mirror{}
		now := time.Unix(1e9, 0)
		for i := 1; i < len(tc.principals); i++ {
			now = now.Add(tc.pause)
			shrink(mi, tc.principals[i-1], tc.principals[i], now)
		}
		require.Equal(t, tc.want, len(massDeletion(mi)) > 0, name)
	}
}

func TestWaiverCoversOnlyOneMassDeletion(t *testing.T) {
	mi := &metadata.Mirror{Configs: map[string]string{config.MirrorChecksWaived: string(protection.KindACLDeleted)}}
	now := time.Unix(1e9, 0)
	shrink(mi, 10, 4, now)
	require.Len(t, massDeletion(mi), 1, "a waiver must name the event")
	mi.Configs[config.MirrorChecksWaived] += ":" + massDeletion(mi)[0].Event
	require.Empty(t, massDeletion(mi))
	shrink(mi, 4, 3, now)
	require.Empty(t, massDeletion(mi))
	shrink(mi, 3, 0, now)
	require.Len(t, massDeletion(mi), 1)
}
