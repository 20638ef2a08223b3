package feed

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

// spelledLog returns a log with a small record for each r, a large one for each R and an offset jump for each J. C and
// A commit and abort for producer 1.
func spelledLog(letters string) HostLog {
	var all []byte
	var end int64
	for _, letter := range letters {
		var b []byte
		size := int64(1)
		switch letter {
		case 'r':
			b = batch.Single(1, nil, nil)
		case 'R':
			b = batch.Single(1, nil, make([]byte, countBytes))
		case 'C':
			b = batch.CommitMarker(1|messages.ProducerMaskBits, 0, 0, 1)
		case 'A':
			b = batch.AbortMarker(1|messages.ProducerMaskBits, 0, 0, 1)
		case 'J':
			size = 10_000
			b = batch.OffsetJump(end, end+size, 0, 1, "a")
		}
		batch.SetOffsetAndEpoch(b, end, 0)
		all = append(all, b...)
		end += size
	}
	return HostLog{End: end, Read: func(offset int64, maxBytes int32) ([]byte, error) {
		for rest := all; ; {
			h, first, after, err := batch.Next(rest)
			if err != nil || h.LastOffset() >= offset {
				return rest[:min(len(rest), max(len(first), int(maxBytes)))], err
			}
			rest = after
		}
	}}
}

func TestAdoptionCountsRecordsButNoJumpsOrMarkers(t *testing.T) {
	for name, c := range map[string]struct {
		tail        string
		uncommitted map[int64]int64
		want        int64
	}{
		"nothing":                        {},
		"a jump":                         {tail: "J"},
		"jumps and markers":              {tail: "ACJJAJ"},
		"a record between jumps":         {tail: "JrJ", want: 1},
		"a record after jumps":           {tail: "JJJr", want: 1},
		"a record after many markers":    {tail: strings.Repeat("A", 5000) + "r", want: 1},
		"jumps beyond what is read":      {tail: "RRJrJr", want: 4},
		"a commit that the source lacks": {tail: "CJ", uncommitted: map[int64]int64{1: 1, 2: 0}, want: 2},
		"an abort on both clusters":      {tail: "AJ", uncommitted: map[int64]int64{1: 1}},
	} {
		host := spelledLog("rrr" + c.tail)
		local := spelledLog("rrrrJrJr")
		a := Adoption{Divergence: Divergence{End: host.End, At: 3, Related: true}}
		a.Log.End = local.End
		read := func(offset int64) ([]byte, error) { return local.Read(offset, 1) }
		got, err := a.Count(read, host, func() (map[int64]int64, error) { return c.uncommitted, nil })
		require.NoError(t, err, name)
		require.Equal(t, Counts{Own: c.want, NewestAt: min(c.want, 1), ToSend: 3}, got, name)
	}
}

func TestCountEndsWithinAJump(t *testing.T) {
	got, err := spelledLog("rrJr").count(1, 5000)
	require.NoError(t, err)
	require.EqualValues(t, 1, got.records)
}

func TestOnlyTheMarkersOfAStopNeedNoQuarantine(t *testing.T) {
	for letters, want := range map[string]bool{"rJ": true, "rAJ": true, "rC": false, "rrJ": false, "rJr": false} {
		require.Equal(t, want, spelledLog(letters).HasOnlyStop(1), letters)
	}
}
