//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/stub"
)

// sampleCases returns one crash case for each of sample evenly spaced fault points, or for every
// point if KAGAMI_CRASHPOINTS is set.
func sampleCases(points []string, sample int) (cases []crashCase) {
	if os.Getenv("KAGAMI_CRASHPOINTS") == "" {
		points = sampleEvenly(points, sample)
	}
	for _, p := range points {
		cases = append(cases, crashCase{point: p})
	}
	return cases
}

// If a crash interrupts a stop after any of its steps, the stop completes after the restart. It
// stores the last mirror epoch exactly once, with the same value as without the crash.
func TestStopCompletesAfterCrashAtEachStep(t *testing.T) {
	base, points := runBaseline(t, &scenarioLifecycle)
	after := slices.DeleteFunc(stopPoints(points), func(p string) bool {
		step := strings.HasPrefix(p, "partition.RunStep(") || strings.HasPrefix(p, "partition.PersistWrite(")
		return !step || !strings.HasSuffix(faultPointName(p), ".after")
	})
	require.GreaterOrEqual(t, len(after), 3*5, "expected three stops with five steps each")
	checkCrashCases(t, &scenarioLifecycle, base, sampleCases(after, 6))
}

// A failover that is requested in LOG_TRUNCATION must not change the last mirror epoch that the
// previous failover stored, even if the node crashes.
func TestStopDuringTruncationKeepsEpochAcrossCrash(t *testing.T) {
	for _, s := range []crashScenario{scenarioEpochLookup, scenarioMidTruncation} {
		t.Run(s.name, func(t *testing.T) {
			base, points := runBaseline(t, &s)
			require.Equal(t, base.Snapshots[0].LastMirrorEpoch, base.Snapshots[1].LastMirrorEpoch)
			stop := stopPoints(points)
			second := slices.IndexFunc(stop, func(p string) bool {
				return strings.HasPrefix(p, "partition.PersistWrite(STOPPING).before:2")
			})
			require.Positive(t, second)
			checkCrashCases(t, &s, base, sampleCases(stop[second:], 6))
		})
	}
}

// Two partitions are failed over for the second time. Their last mirror epochs share one
// __mirror_state record, and the node is killed after it has stored the new epoch of only one
// partition. No record may combine an epoch from the first failover with one from the second.
func TestCrashDoesNotMixLastMirrorEpochsOfTwoStops(t *testing.T) {
	ctx, cancel := crashContext(t)
	defer cancel()
	source, err := stub.Start(stub.Options{ClusterID: "the-source"})
	require.NoError(t, err)
	id := messages.NewTopicID()
	fill := func(epoch int32) {
		source.Update(func(s *stub.State) {
			for _, p := range s.Topics[crashTopic].Partitions {
				p.Epoch = epoch
				p.Fill(3)
			}
		})
	}
	source.Update(func(s *stub.State) {
		s.NewTopic(crashTopic, id, 2)
		s.Versions = stub.VersionsWithMirrors()
		s.Mirrors[0] = append(s.Mirrors[0], stub.Mirror(crashMirror, messages.StateStopped,
			map[messages.TopicPartition]int32{{Topic: crashTopic}: 1, {Topic: crashTopic, Partition: 1}: 1}))
	})
	fill(1)
	// Each stop writes one last mirror epoch per partition. Blocking the fourth write therefore
	// interrupts the second stop between its two partitions.
	n, err := newCrashNode(ctx, crashNodeOptions{dir: t.TempDir(), blockAt: "partition.PersistWrite(LME).before:4"})
	require.NoError(t, err)
	both := func(what string, ok func(p client.DescribedPartition) bool) {
		t.Helper()
		require.NoError(t, n.retry(what, func(ctx context.Context) error {
			ps, err := Partitions(ctx, n.adm, crashMirror)
			if err == nil && (len(ps) != 2 || !ok(ps[0]) || !ok(ps[1])) {
				err = fmt.Errorf("partitions are %+v", ps)
			}
			return err
		}), what)
	}
	copied := func(end int64) func(p client.DescribedPartition) bool {
		return func(p client.DescribedPartition) bool { return p.State == "MIRRORING" && p.DestinationOffset == end }
	}
	stopped := func(lastMirrorEpoch int32) func(p client.DescribedPartition) bool {
		return func(p client.DescribedPartition) bool {
			return p.State == "STOPPED" && p.LastMirrorEpoch == lastMirrorEpoch
		}
	}

	require.NoError(t, n.createMirror(source.Address()))
	require.NoError(t, n.startTopic(id, 2, false))
	both("first copy", copied(3))
	require.NoError(t, n.requestStop())
	both("first stop", stopped(1))
	require.NoError(t, n.startTopic(id, 2, false))
	fill(7)
	both("second copy", copied(6))

	lastMirrorEpochs := func() (found []string) {
		states, _, err := readMirrorStates(n.node.DataDir())
		require.NoError(t, err)
		return slices.DeleteFunc(states, func(s string) bool { return !strings.HasPrefix(s, "LME") })
	}
	before := len(lastMirrorEpochs())
	require.NoError(t, n.whileBlocked(n.requestStop, func() error {
		err := n.retry("the first epoch record of the second stop", func(context.Context) error {
			if got := lastMirrorEpochs(); len(got) == before {
				return fmt.Errorf("last mirror epochs are %v", got)
			}
			return nil
		})
		return errors.Join(err, os.Remove(n.fifo), n.node.Kill9(), os.WriteFile(n.fifo, nil, 0o600))
	}))
	both("second stop", stopped(7))
	got := lastMirrorEpochs()[before:]
	require.Len(t, got, 2, "the second stop must write each epoch once: %v", got)
	require.NotContains(t, got[0], " 1", "a stale epoch must not be stored with the new one")
	require.Equal(t, "LME 7 7", got[1])
	require.NoError(t, n.checkAudit())
	require.NoError(t, n.close())
	require.Equal(t, 1, n.crashes)
	require.NoError(t, source.Close())
}

func TestNodeSurvivesSecondCrashDuringRecovery(t *testing.T) {
	const reached = 40 // The second crash happens at one of the first 40 fault points after the restart.
	s := &scenarioFiles
	base, points := runBaseline(t, s)
	firsts := 2
	seconds := 5
	which := os.Getenv("KAGAMI_CRASHPOINTS")
	if which != "" {
		firsts = 16
		seconds = reached
	}
	points = slices.DeleteFunc(points, func(p string) bool {
		return !strings.HasPrefix(p, "file.") && !strings.HasPrefix(p, "journal.")
	})
	var cases []crashCase
	for _, first := range sampleEvenly(points, firsts) {
		list := filepath.Join(t.TempDir(), "points")
		w, err := runScenario(t, s, []string{"KAGAMI_FAULT_POINT=" + first}, []string{"KAGAMI_FAULT_LIST=" + list})
		require.NoError(t, err)
		require.NoError(t, w.compareWithBaseline(s, base))
		b, err := os.ReadFile(list)
		if errors.Is(err, os.ErrNotExist) {
			continue // Skip this case, because the run never reached the place of the first crash.
		}
		require.NoError(t, err)
		then := strings.Fields(string(b))
		for _, p := range sampleEvenly(then[:min(reached, len(then))], seconds) {
			if isPointSelected(first, which) {
				cases = append(cases, crashCase{point: first, then: p})
			}
		}
	}
	checkCrashCases(t, s, base, cases)
}
