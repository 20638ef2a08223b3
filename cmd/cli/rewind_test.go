package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestRewindTimes(t *testing.T) {
	now := time.Date(2026, 3, 1, 14, 30, 0, 0, time.FixedZone("", 3600))
	ago := func(d time.Duration) *messages.RewindTime { return &messages.RewindTime{At: now.Add(-d).UnixMilli()} }
	for text, want := range map[string]*messages.RewindTime{
		"14:05": ago(25 * time.Minute), "14:29:30": ago(30 * time.Second), "14:31": ago(24*time.Hour - time.Minute),
		"2026-03-01T13:00:00Z": ago(30 * time.Minute), "20m": {AgoMillis: 1_200_000},
		"1772370000000": ago(30 * time.Minute), "1772370000": nil, "20": nil, "1969-12-31T23:59:59Z": nil,
		"": nil, "-5m": nil, "25:00": nil, "yesterday": nil, "1970-01-01T00:00:00Z": nil,
	} {
		flags := pflag.NewFlagSet("", pflag.ContinueOnError)
		flags.String("at", "", "")
		require.NoError(t, flags.Set("at", text))
		got, err := parseRewindTime(flags.Lookup("at"), now)
		require.Equal(t, want, got, text)
		require.Equal(t, want == nil, err != nil, text)
	}
}

func TestRewindThatLacksRecordsIsNotCalledComplete(t *testing.T) {
	var out strings.Builder
	plan := &messages.RewindPlan{Topics: []messages.RewindTopic{{Name: "orders", Incomplete: true}}}
	require.NoError(t, printRewindPlan(&out, plan, false))
	require.Contains(t, out.String(), "MAY LACK RECORDS")
	require.NotContains(t, out.String(), "complete")
}
