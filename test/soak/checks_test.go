package soak

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages/batch"
)

// Each test case lists the events of one transaction with three records. Records a and b are in one
// partition, and c is in another. The event "a" means that the consumer reads record a.
func TestLedgerDetectsViolations(t *testing.T) {
	for history, want := range map[string]error{
		"commit ack a b c finish": nil,
		"commit c a b ack finish": nil,
		"commit a b c finish":     nil,
		"commit finish":           nil,
		"a":                       errUncommitted,
		"commit ack finish":       errLost,
		"commit finish ack":       errLost,
		"commit a b finish":       errLost,
		"commit b":                errLost,
		"commit a a":              errUnexpected,
		"move commit a":           errMoved,
		"commit a move":           errMoved,
	} {
		l := newLedger()
		w := &write{}
		records := map[string]*entry{"a": l.send(w, lane{}), "b": l.send(w, lane{}), "c": l.send(w, lane{partition: 1})}
		var err error
		for step := range strings.FieldsSeq(history) {
			switch step {
			case "commit":
				l.committing(w)
			case "ack":
				err = errors.Join(err, l.acknowledged(w))
			case "move":
				err = errors.Join(err, l.stored(records["a"], 99))
			case "finish":
				err = errors.Join(err, l.finish())
			default:
				e := records[step]
				err = errors.Join(err, l.read(e.lane, e.number, int64(e.number)))
			}
		}
		require.ErrorIs(t, err, want, history)
	}
}

// Each letter is a batch with one record, and a slash starts a new segment.
func TestCompareLogsFindsTheFirstDifference(t *testing.T) {
	create := func(log string) string {
		dir := t.TempDir()
		offset := int64(0)
		for segment := range strings.SplitSeq(log, "/") {
			name := filepath.Join(dir, fmt.Sprintf("%020d.log", offset))
			var content []byte
			for _, letter := range []byte(segment) {
				content = batch.Append(content, batch.Props{BaseOffset: offset}, batch.Record{Value: []byte{letter}})
				offset++
			}
			require.NoError(t, os.WriteFile(name, content, 0o600))
		}
		return dir
	}
	for log, want := range map[string]int64{"a/bc/de": 4, "abxd": 2, "abc": 3} {
		next, _, err := compareLogs([]string{create("ab/cd"), create(log)}, 1, 4)
		require.Equal(t, want, next, log)
		require.Equal(t, want == 4, err == nil, "%s: %v", log, err)
	}
}

func TestGrowthToleratesPeaksButNotLeaks(t *testing.T) {
	samples := slices.Repeat([]float64{100, 100, 100, 400}, 25)
	_, _, flat := growth(samples, 10)
	require.True(t, flat)
	for i := range samples {
		samples[i] += float64(2 * i)
	}
	_, _, flat = growth(samples, 10)
	require.False(t, flat)
}
