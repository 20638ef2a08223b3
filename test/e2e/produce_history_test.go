package e2e

import (
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProduceHistoryDetectsViolations(t *testing.T) {
	good := map[recordPosition]string{
		{0, 0}: "idempotent-0-0-0", {0, 1}: "plain-2-0-0", {0, 2}: "plain-2-0-1", {0, 3}: "plain-2-0-0",
		{0, 4}: "idempotent-0-0-1", {0, 5}: "pinned-1-0-7", {1, 0}: "idempotent-0-1-0", {0, 6}: "of another",
	}
	acked := map[string]recordPosition{
		"idempotent-0-0-0": {0, 0}, "plain-2-0-0": {0, 3}, "idempotent-0-0-1": {0, 4}, "pinned-1-0-7": {0, 5},
	}
	read := map[recordPosition]string{{0, 0}: "idempotent-0-0-0", {0, 3}: "plain-2-0-0"}
	rows := []struct {
		name   string
		change func(log map[recordPosition]string)
		want   string // substring of the expected violation; empty if there is none
	}{
		{"good", func(map[recordPosition]string) {}, ""},
		{
			"lost", func(log map[recordPosition]string) { delete(log, recordPosition{0, 5}) },
			`pinned-1-0-7 was acknowledged at {0 5}, there is ""`,
		},
		{"elsewhere", func(log map[recordPosition]string) {
			log[recordPosition{0, 5}], log[recordPosition{0, 6}] = log[recordPosition{0, 6}], log[recordPosition{0, 5}]
		}, "pinned-1-0-7 was acknowledged"},
		{
			"twice", func(log map[recordPosition]string) { log[recordPosition{0, 7}] = "idempotent-0-0-1" },
			"is in the log 2 times",
		},
		{
			"twice, unacknowledged",
			func(log map[recordPosition]string) { log[recordPosition{1, 1}] = "idempotent-0-1-0" },
			"is in the log 2 times",
		},
		{"out of order", func(log map[recordPosition]string) {
			log[recordPosition{0, 7}], log[recordPosition{0, 8}] = "idempotent-1-0-6", "idempotent-1-0-5"
		}, "number 5 at 8, number 6 at 7"},
		{
			"plain out of order", func(log map[recordPosition]string) { log[recordPosition{0, 1}] = "x" },
			"number 0 at 3, number 1 at 2",
		},
		{"read and gone", func(log map[recordPosition]string) {
			log[recordPosition{0, 3}] = "y"
			log[recordPosition{0, 1}] = "x"
			delete(log, recordPosition{0, 2})
		}, `was read at {0 3}, there is "y"`},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			log := maps.Clone(good)
			row.change(log)
			violations := checkHistory(acked, read, log)
			if row.want == "" {
				require.Empty(t, violations)
				return
			}
			require.Contains(t, strings.Join(violations, "\n"), row.want)
		})
	}
}
