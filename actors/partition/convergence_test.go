package partition

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/cluster/health"
	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/messages"
)

// reportsByNode assigns the given reports to nodes 1, 2 and so on.
func reportsByNode(of ...health.ReplicaReport) func(messages.NodeID) health.ReplicaReport {
	return func(n messages.NodeID) health.ReplicaReport { return of[n-1] }
}

var (
	truncatedReplica = health.ReplicaReport{Live: true, Applied: true}
	laggingReplica   = health.ReplicaReport{Live: true}
	// Has truncated, but is still missing older records.
	repairingReplica = health.ReplicaReport{Live: true, Behind: true, Applied: true}
	// Reported the truncation in its last heartbeat before its node died.
	deadReplica = health.ReplicaReport{Applied: true}
)

func TestConvergenceCountsInSyncAndTruncatedReplicas(t *testing.T) {
	for name, row := range map[string]struct {
		report  []health.ReplicaReport
		min     int
		unclean bool
		waited  time.Duration
		want    fsm.Convergence
		done    bool
	}{
		"all replicas truncated": {[]health.ReplicaReport{truncatedReplica, truncatedReplica, truncatedReplica}, 2,
			false, 0,
			fsm.Convergence{Assigned: 3, InSync: 3, InSyncTruncated: 3, AssignedTruncated: 3, MinInSync: 2}, true},
		"one replica lags": {[]health.ReplicaReport{truncatedReplica, laggingReplica, truncatedReplica}, 1,
			false, time.Second,
			fsm.Convergence{Assigned: 3, InSync: 3, InSyncTruncated: 2, AssignedTruncated: 2, MinInSync: 1}, false},
		"a lagging replica falls out of sync": {[]health.ReplicaReport{
			truncatedReplica, laggingReplica, truncatedReplica,
		}, 2, false, 30 * time.Second,
			fsm.Convergence{Assigned: 3, InSync: 2, InSyncTruncated: 2, AssignedTruncated: 2, MinInSync: 2}, true},
		"too few in-sync replicas": {[]health.ReplicaReport{truncatedReplica, deadReplica, repairingReplica},
			2, false, time.Hour,
			fsm.Convergence{Assigned: 3, InSync: 1, InSyncTruncated: 1, AssignedTruncated: 1, MinInSync: 2}, false},
		"dead and repairing replicas are ignored": {[]health.ReplicaReport{
			truncatedReplica, deadReplica, repairingReplica,
		}, 1, false, 0,
			fsm.Convergence{Assigned: 3, InSync: 1, InSyncTruncated: 1, AssignedTruncated: 1, MinInSync: 1}, true},
		"unclean election: one replica is down": {[]health.ReplicaReport{
			truncatedReplica, deadReplica, truncatedReplica,
		}, 1, true, time.Hour,
			fsm.Convergence{
				Assigned: 3, InSync: 2, InSyncTruncated: 2, AssignedTruncated: 2, MinInSync: 1, Unclean: true,
			}, false},
		"unclean election: one replica is being repaired": {[]health.ReplicaReport{
			truncatedReplica, repairingReplica, truncatedReplica,
		}, 1, true, time.Hour,
			fsm.Convergence{
				Assigned: 3, InSync: 2, InSyncTruncated: 2, AssignedTruncated: 2, MinInSync: 1, Unclean: true,
			}, false},
		"unclean election: all replicas truncated": {[]health.ReplicaReport{
			truncatedReplica, truncatedReplica, truncatedReplica,
		}, 1, true, time.Hour,
			fsm.Convergence{
				Assigned: 3, InSync: 3, InSyncTruncated: 3, AssignedTruncated: 3, MinInSync: 1, Unclean: true,
			}, true},
	} {
		t.Run(name, func(t *testing.T) {
			got := ConvergenceView{
				Replicas: []messages.NodeID{1, 2, 3}, MinInSync: row.min, Unclean: row.unclean, Waited: row.waited,
				LagMax: 30 * time.Second, Report: reportsByNode(row.report...),
			}.Convergence()
			if d := cmp.Diff(row.want, got); d != "" || got.Done() != row.done {
				t.Fatalf("done %v %s", got.Done(), d)
			}
		})
	}
}

// Fetching starts only after the replicas have applied the truncation. A stop does not wait for the
// replicas.
func TestLogTruncationAwaitsReplicas(t *testing.T) {
	for name, row := range map[string]struct {
		before, after []health.ReplicaReport
		min           int
		unclean       bool
	}{
		"a replica lags": {
			[]health.ReplicaReport{truncatedReplica, laggingReplica, truncatedReplica},
			[]health.ReplicaReport{truncatedReplica, truncatedReplica, truncatedReplica}, 1, false,
		},
		"too few in-sync replicas": {
			[]health.ReplicaReport{truncatedReplica, deadReplica, deadReplica},
			[]health.ReplicaReport{truncatedReplica, truncatedReplica, deadReplica}, 2, false,
		},
		"unclean election needs all replicas": {
			[]health.ReplicaReport{truncatedReplica, truncatedReplica, deadReplica},
			[]health.ReplicaReport{truncatedReplica, truncatedReplica, truncatedReplica}, 2, true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, t.TempDir(), actortest.MirrorImage(t, "m", messages.DesiredNone, 5, 1))
			view := ConvergenceView{
				Replicas: []messages.NodeID{1, 2, 3}, MinInSync: row.min, Unclean: row.unclean,
				LagMax: 30 * time.Second, Report: reportsByNode(row.before...),
			}
			n.converge.Store(&view)
			n.setDesired(messages.DesiredActive)
			n.awaitState(messages.StateLogTruncation)
			require.NoError(t, (clock.Wall{}).Sleep(t.Context(), 2*convergeDelay))
			require.Equal(t, messages.StateLogTruncation, n.status().State)
			_, fetching := n.fetchers.get(tp0)
			require.False(t, fetching)
			converged := view
			converged.Report = reportsByNode(row.after...)
			n.converge.Store(&converged)
			n.awaitState(messages.StateMirroring)
			n.awaitFetching()
		})
	}
	t.Run("stop", func(t *testing.T) {
		n := newNode(t, t.TempDir(), actortest.MirrorImage(t, "m", messages.DesiredActive, 5, 1))
		n.awaitState(messages.StateMirroring)
		n.setDesired(messages.DesiredStopped)
		n.awaitState(messages.StateStopped)
		n.converge.Store(&ConvergenceView{
			Replicas: []messages.NodeID{1, 2}, MinInSync: 2, Report: reportsByNode(truncatedReplica, deadReplica),
		})
		n.setDesired(messages.DesiredActive)
		n.awaitState(messages.StateLogTruncation)
		n.setDesired(messages.DesiredStopped)
		n.awaitState(messages.StateStopped)
	})
}
