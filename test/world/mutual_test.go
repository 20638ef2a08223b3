package world

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The sites' syncs are 30 s apart, so one of the pauses lets A's come first after the revocation.
func TestRevokedGrantStaysRevokedWhileSitesMirrorEachOther(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{0, 15 * time.Second} {
		t.Run(pause.String(), func(t *testing.T) {
			script(t, func(w *world) {
				red, blue := w.addTeam("red", workload{}), w.addTeam("blue", workload{})
				w.protectAndSettle()
				(&move{to: w.b, teams: []*team{blue}}).failOver(nil)
				w.wait(15 * time.Second)
				blue.failBack()
				g := red.grantGuest()
				w.wait(syncTime + pause)
				red.changeGrant(g, "remove --yes", "allow")
				w.wait(2 * syncTime)
				for _, s := range w.sites() {
					require.NotContains(w.t, s.mustRun("acl list").out, g.guest, "on %s", s)
				}
			})
		})
	}
}

// The runbook tells operators to revoke the applications' access on the old source.
func TestFailbackReturnsTheGrantsThatTheOldSourceHasRevoked(t *testing.T) {
	t.Parallel()
	for name, otherTeam := range map[string]bool{"still mirroring": true, "all stopped": false} {
		t.Run(name, func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", copiesExactlyOnce)
				if otherTeam {
					w.addTeam("blue", workload{})
				}
				w.protectAndSettle()
				require.True(w.t, (&move{to: w.b, teams: []*team{red}}).switchOver(false))
				w.a.mustRun("acl remove --yes %s", red.ownACLs())
				red.failBack()
				w.wait(2 * syncTime)
				require.True(w.t, (&move{to: w.a, teams: []*team{red}}).switchOver(true))
				w.wait(2 * syncTime)
				red.restart(func() {})
				red.awaitProgress(ruleKeptAccess)
			})
		})
	}
}
