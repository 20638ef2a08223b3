package world

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/sample"
)

// The sites' syncs are 30 s apart, so one of the pauses lets A's come first after the revocation.
func TestRevokedGrantStaysRevokedWhileSitesMirrorEachOther(t *testing.T) {
	t.Parallel()
	for _, pause := range sample.Values([]time.Duration{0, 15 * time.Second}) {
		t.Run(pause.String(), func(t *testing.T) {
			script(t, func(w *world) {
				red := w.addTeam("red", workload{})
				blue := w.addTeam("blue", workload{})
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

// switchOverAndRevoke moves red to B, lets change affect B's mirror, and fails back after A has revoked red's access,
// as the runbook says.
func (w *world) switchOverAndRevoke(change func(*world)) (red *team) {
	red = w.addTeam("red", copiesExactlyOnce)
	w.addTeam("blue", workload{})
	w.protectAndSettle()
	require.True(w.t, (&move{to: w.b, teams: []*team{red}}).switchOver(false))
	change(w)
	w.a.mustRun("acl remove --yes %s", red.ownACLs())
	red.failBack()
	return red
}

func TestFailbackReturnsTheGrantsThatTheOldSourceHasRevoked(t *testing.T) {
	t.Parallel()
	for name, change := range sample.Rows(map[string]func(*world){
		"still mirroring": func(*world) {},
		"all stopped":     func(w *world) { w.b.mustRun("switchover --yes --topics blue-.*") },
		"paused":          func(w *world) { w.b.mustRun("mirror pause --topics blue-.*") },
		"other ACLs":      func(w *world) { w.b.mustRun("mirror alter --set mirror.acl.include=*;blue-.*") },
	}) {
		t.Run(name, func(t *testing.T) {
			script(t, func(w *world) {
				red := w.switchOverAndRevoke(change)
				red.stop()
				w.wait(2 * syncTime)
				require.True(w.t, (&move{to: w.a, teams: []*team{red}}).switchOver(true))
				w.wait(syncTime)
				red.restart(func() {})
				red.awaitProgress(ruleKeptAccess)
			})
		})
	}
}

func TestFailbackIsAtRiskWhileTheSourceCannotFollowARevocation(t *testing.T) {
	sample.Skip(t, "TestFailbackReturnsTheGrantsThatTheOldSourceHasRevoked")
	script(t, func(w *world) {
		const denial = "--deny-principal User:mirror-b --operation Describe --cluster"
		red := w.switchOverAndRevoke(func(w *world) { w.a.mustRun("acl add %s", denial) })
		red.stop()
		w.wait(3 * time.Minute)
		require.Regexp(w.t, "at risk: the ACL ALLOW User:red .* was deleted here", w.a.run("status").out)
		w.a.mustRun("acl remove --yes %s", denial)
		w.wait(2 * syncTime)
		require.NoError(w.t, red.logIn(w.a))
		w.a.mustRun("status")
	})
}

// A partition that loses its leader makes the mirror refresh its metadata at once.
func TestRefreshOnDemandDoesNotPostponeTheSync(t *testing.T) {
	script(t, func(w *world) {
		red := w.addTeam("red", workload{})
		w.protectAndSettle()
		isCopied := func(g *grant) bool { return strings.Contains(w.b.mustRun("acl list").out, g.guest) }
		for first := red.grantGuest(); !isCopied(first); {
			w.wait(time.Second)
		}
		second := red.grantGuest()
		w.wait(20 * time.Second)
		red.losePartition(time.Second, red.input(), 0)
		w.wait(11 * time.Second)
		require.True(w.t, isCopied(second))
	})
}
