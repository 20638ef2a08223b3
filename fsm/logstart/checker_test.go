package logstart

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
)

var now = time.UnixMilli(1_800_000_000_000)

const hour = "retention.ms=3600000"

func retention(configs string) Retention {
	values := map[string]string{}
	for config := range strings.FieldsSeq(configs) {
		key, value, _ := strings.Cut(config, "=")
		values[key] = value
	}
	return RetentionOf(values)
}

// sourceOf returns a log with one letter for each offset: n is a new record, o is two hours old, e is two seconds short
// of an hour old, m is a marker, and _ is an empty batch.
func sourceOf(log string) Source {
	at := func(offset int64) int64 {
		return now.Add(-map[byte]time.Duration{
			'o': 2 * time.Hour, 'e': time.Hour - 2*time.Second,
		}[log[offset]]).UnixMilli()
	}
	return Source{
		OffsetAt: func(_ int32, millis int64) (int64, error) {
			for offset := range int64(len(log)) {
				if at(offset) >= millis {
					return offset, nil
				}
			}
			return messages.NoOffset, nil
		},
		Read: func(_ int32, offset int64) ([]byte, error) {
			b := batch.Single(at(offset), nil, nil)
			switch log[offset] {
			case 'm':
				b = batch.CommitMarker(1, 0, 0, at(offset))
			case '_':
				b = batch.Filler(offset, offset, 0, at(offset))
			}
			batch.SetOffsetAndEpoch(b, offset, 0)
			return b, nil
		},
	}
}

// lacking describes a host that lacks the first three offsets of log, and has 100 bytes.
func lacking(log string) Input {
	return Input{
		Now: now, HeardHere: true, HeardTarget: true, SourceStarts: []int64{0}, Source: sourceOf(log),
		Suspects: []Suspect{{
			MissingRange: messages.MissingRange{Cause: messages.LossOnTarget, To: 3}, BytesAfter: 100,
		}},
	}
}

// isAtRisk checks in, and stores the result there.
func isAtRisk(t *testing.T, c *Checker, in *Input) bool {
	t.Helper()
	var err error
	in.Stored, err = c.Check(*in)
	require.NoError(t, err)
	return in.Stored.Missing.Cause != 0
}

func TestOnlyRecordsThatTheSourceKeepsAreMissing(t *testing.T) {
	for name, row := range map[string]struct {
		log, configs         string
		sourceStart, leftOut int64
		want                 bool
	}{
		"unlimited retention":        {log: "ooon", configs: "retention.ms=-1 retention.bytes=-1", want: true},
		"one record has not expired": {log: "oonn", configs: hour, want: true},
		"timestamps out of order":    {log: "onon", configs: hour, want: true},
		"expired":                    {log: "ooon", configs: hour},
		"the whole log has expired":  {log: "ooo", configs: hour},
		"expired by another clock":   {log: "ooen", configs: hour},
		"expired after a new marker": {log: "moon", configs: hour},
		"expired by size":            {log: "nnnn", configs: "retention.bytes=100"},
		"below the size limit":       {log: "nnnn", configs: "retention.bytes=101", want: true},
		"size of a compacted log":    {log: "nnnn", configs: "retention.bytes=101 cleanup.policy=compact,delete"},
		"compaction has no retention": {
			log: "ooon", configs: hour + " retention.bytes=1 cleanup.policy=compact", want: true,
		},
		"markers and empty batches":    {log: "m_mn"},
		"a record after markers":       {log: "mmnn", want: true},
		"purged on the source":         {log: "nnnn", sourceStart: 3},
		"partly purged":                {log: "nnnn", sourceStart: 2, want: true},
		"left out by a start position": {log: "nnnn", leftOut: 3},
		"beyond the start position":    {log: "nnnn", leftOut: 2, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			in := lacking(row.log)
			in.SourceStarts[0] = row.sourceStart
			in.LeftOut = messages.StartOffsets{row.leftOut}
			c := NewChecker(retention(row.configs))
			require.Equal(t, row.want, isAtRisk(t, c, &in))
			in.Source = Source{}
			require.Equal(t, row.want, isAtRisk(t, c, &in), "without reading the source again")
		})
	}
}

func TestRaisedRetentionExcusesOnlyWhatHadExpired(t *testing.T) {
	for _, before := range []string{hour, "retention.bytes=100"} {
		c := NewChecker(retention(before))
		in := lacking("oooon")
		c.SetRetention(Retention{}, now)
		in.Now = now.Add(configDelay)
		require.False(t, isAtRisk(t, c, &in))
		require.False(t, isAtRisk(t, NewChecker(Retention{}), &in), "after a restart")
		in.Suspects[0].To++
		require.True(t, isAtRisk(t, c, &in), "removed after the change")
	}
}

func TestRiskStaysUntilItIsKnownToBeOver(t *testing.T) {
	for name, row := range map[string]struct {
		change func(*Input)
		stays  bool
	}{
		"repaired":              {change: func(in *Input) { in.Suspects = nil }},
		"expired since":         {change: func(in *Input) { in.Now = now.Add(time.Hour) }},
		"deleted on the source": {change: func(in *Input) { in.SourceStarts[0] = 3 }},
		"more is lost":          {change: func(in *Input) { in.Suspects[0].To++ }, stays: true},
		"a host is silent": {change: func(in *Input) {
			in.Suspects = nil
			in.HeardTarget = false
		}, stays: true},
		"a leader is silent": {change: func(in *Input) {
			in.Suspects = nil
			in.HeardHere = false
		}, stays: true},
		"the source is silent": {change: func(in *Input) { in.SourceStarts = nil }, stays: true},
		"the source cannot read": {stays: true, change: func(in *Input) {
			in.Now = now.Add(evidenceAgeMax)
			in.Source.Read = func(int32, int64) ([]byte, error) { return nil, errors.New("down") }
		}},
	} {
		t.Run(name, func(t *testing.T) {
			c := NewChecker(retention(hour))
			in := lacking("nnnn")
			require.True(t, isAtRisk(t, c, &in))
			row.change(&in)
			var want messages.MissingRange
			if row.stays {
				want = in.Stored.Missing
			}
			got, _ := c.Check(in)
			require.Equal(t, want, got.Missing)
		})
	}
}

func TestLossHereIsReportedBeforeOneOnTheTarget(t *testing.T) {
	c := NewChecker(Retention{})
	in := lacking("nnnn")
	require.True(t, isAtRisk(t, c, &in))
	in.Suspects = append(in.Suspects, Suspect{MissingRange: messages.MissingRange{Cause: messages.LossHere, To: 1}})
	require.True(t, isAtRisk(t, c, &in))
	require.Equal(t, messages.LossHere, in.Stored.Missing.Cause)
}
