package world

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/protection"
	"kagami/test/virtual"
)

// knownFailure is a fault of the product that scenarios tolerate until it is fixed.
type knownFailure struct {
	name      string
	matches   func(violation) bool // as narrowly as the facts allow
	reproduce func(*world)
}

// knownFailures is the only place that excuses a violation. When you fix one, remove its entry and keep its
// reproduction as a test.
func knownFailures() []knownFailure {
	return []knownFailure{
		{
			// The records stay in the log, where the stop or the source then aborts them.
			name: "records that lose their COMMIT marker are neither counted nor exported",
			matches: func(v violation) bool {
				others := slices.DeleteFunc(slices.Clone(v.records), func(r record) bool { return v.site.hasAborted(v.topic, r) })
				return v.rule == ruleRemoval && len(others) == 0 && (v.move != nil || v.site.truncatable[v.topic]) ||
					v.rule == ruleWindow && v.counted > 0 && int64(len(others)) <= v.counted
			},
			reproduce: func(w *world) {
				red := w.addTeam("red", workload{transactions: true, interval: time.Second})
				w.protectAndSettle()
				red.pause(untilRepaired, red.audit())
				w.wait(3 * time.Second)
				w.loseAndFailOver(w.b)
			},
		},
		{
			name: "a deleted topic freezes the consistent points of other teams",
			matches: func(v violation) bool {
				return v.rule == ruleIsolation && slices.ContainsFunc(v.site.faults, func(f *fault) bool {
					frozenSince := f.from.Add(-rollbackMax - v.team.openFor)
					return f.deletion && !f.ended && f.team != v.team && v.records[0].written.After(frozenSince)
				})
			},
			reproduce: func(w *world) {
				red := w.addTeam("red", workload{plain: true, copier: exactlyOnce, interval: time.Second})
				w.addTeam("blue", workload{transactions: true, interval: time.Second})
				w.protectAndSettle()
				red.deleteTopic(red.changelog(), true)
				w.wait(2 * busyTime)
				w.loseAndFailOver(w.b)
			},
		},
		{
			name: "the window of a chain leaves out the age of the point that it has taken over",
			matches: func(v violation) bool {
				inChain := v.rule == ruleWindow && v.move != nil && v.site == v.site.c && slices.Contains(v.move.report.Consistent, v.topic)
				// B's point is late only after a fault, and is lost after five minutes.
				return inChain && !v.site.wasHealthy(nil, v.move.lostAt(), v.move.disaster) &&
					!slices.ContainsFunc(v.records, func(r record) bool { return !r.transactional || v.move.lostAt().Sub(r.known) > 6*time.Minute })
			},
			reproduce: func(w *world) {
				red := w.addTeam("red", workload{transactions: true, interval: time.Second})
				w.addChain()
				w.protectAndSettle()
				red.pause(untilRepaired, red.audit())
				for range 4 {
					w.wait(5 * time.Second)
					w.checkRemovals("")
				}
				w.loseAndFailOver(w.c)
			},
		},
		{
			name: "topics are called exact although the offsets of their group are not copied",
			matches: func(v violation) bool {
				// A switchover overlooks such a group's offset if a purge has moved the log start past it.
				staleOffset := v.rule == ruleCommand && v.move != nil && v.move.planned && v.team != nil && v.topic == ""
				if v.move == nil || !v.repeats && !staleOffset {
					return false
				}
				skipped, _ := protection.Find(v.move.status.Findings, "live-group")
				return slices.Contains(skipped.Groups, v.team.group())
			},
			reproduce: func(w *world) {
				red := w.addTeam("red", workload{transactions: true, copier: exactlyOnce, interval: time.Second})
				w.protectAndSettle()
				first := w.loseAndFailOver(w.b)
				w.wait(busyTime)
				red.pauseCopier(untilRepaired)
				w.endFault(first.disaster) // A keeps the group's member until its session times out
				red.failBack()
				w.wait(busyTime)
				w.loseAndFailOver(w.a)
			},
		},
		{
			name: "just after a restart the window leaves out the stored consistent point",
			matches: func(v violation) bool {
				unloaded := v.rule == ruleWindow && v.move != nil && len(v.move.status.Points) == 0 && v.move.statusAt.Sub(v.site.startedAt).Abs() < time.Second
				return unloaded && !slices.ContainsFunc(v.records, func(r record) bool { return !r.transactional })
			},
			reproduce: func(w *world) {
				red := w.addTeam("red", workload{transactions: true, interval: time.Second})
				w.protectAndSettle()
				red.pause(untilRepaired, red.audit())
				w.wait(2 * busyTime)
				m := &move{to: w.b, teams: w.teams, disaster: w.a.crashFor(untilRepaired)}
				w.endFault(w.b.crashFor(0))
				m.failOver(nil)
			},
		},
		{
			name: "a switchover lets a group skip the records below the start position",
			matches: func(v violation) bool {
				if v.rule != ruleCommand || v.move == nil || !v.move.planned || v.topic != "" || v.team == nil {
					return false
				}
				below, _ := protection.Find(v.move.status.Findings, "below-start")
				return slices.Contains(below.Groups, v.team.group())
			},
			reproduce: func(w *world) {
				red := w.addTeam("red", workload{plain: true, copier: atLeastOnce, interval: time.Second})
				w.wait(6 * time.Second)
				red.pauseCopier(untilRepaired)
				w.wait(5 * time.Second)
				w.protectFrom("latest")
				w.wait(5 * time.Second)
				(&move{to: w.b, teams: w.teams}).switchOver(false)
			},
		},
	}
}

// TestKnownFailuresStillOccur keeps the list free of fixed faults, and shows that the oracle detects them.
func TestKnownFailuresStillOccur(t *testing.T) {
	t.Parallel()
	for _, known := range knownFailures() {
		t.Run(known.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				w := newWorld(t, 1)
				known.reproduce(w)
				require.True(t, w.sawKnown[known.name], "remove it from the known failures if it is fixed")
			})
		})
	}
}

// hasAborted reports whether a transactional record that is not readable is still in the log, or has left
// the kind of hole that compaction makes of an aborted one.
func (s *site) hasAborted(topic string, r record) bool {
	detail, _ := s.topic(topic)
	rest, end, err := s.fetch(detail, r.partition, r.offset, false)
	if err != nil || !r.transactional {
		return false
	}
	if len(rest) == 0 || rest[0].Offset > r.offset {
		return isCompacted(topic) && end > r.offset
	}
	return string(rest[0].Value) == r.value
}
