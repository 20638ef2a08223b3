package world

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/protection"
	"kagami/test/sample"
)

// forEachLoop runs f on two sites that mirror each other, and on a ring of three. Each site has one topic of its own,
// and mirrors all of its source's.
func forEachLoop(t *testing.T, f func(*world)) {
	t.Helper()
	for _, ring := range sample.Values([]bool{false, true}) {
		t.Run(fmt.Sprint("ring=", ring), func(t *testing.T) {
			script(t, func(w *world) {
				if ring {
					w.c = w.newSite("c", 3, nil)
					w.c.source, w.a.source = w.b, w.c
				}
				for _, s := range w.sites() {
					s.mustRun("topic create %s-own", s.name)
					s.apply([]string{".*"})
				}
				f(w)
			})
		})
	}
}

// addGuest creates a user, an ACL, a quota and a group config with the same name.
func (s *site) addGuest(name string) {
	require.True(s.t, s.runWithInput("secret", "user create "+name).ok())
	s.mustRun("acl add --allow-principal User:%s --operation Read --topic a-own", name)
	s.mustRun("quota set --user %s producer_byte_rate=1000", name)
	s.mustRun("kafka-configs --alter --entity-type groups --entity-name %s --add-config "+
		"share.auto.offset.reset=earliest", name)
}

func (s *site) removeGuest(name string) {
	s.mustRun("user delete %s --yes", name)
	s.mustRun("acl remove --yes --allow-principal User:%s --operation Read --topic a-own", name)
	s.mustRun("quota delete --yes --user %s", name)
	s.mustRun("kafka-configs --alter --entity-type groups --entity-name %s --delete-config share.auto.offset.reset",
		name)
}

// requireGuest requires that the site has either all or nothing of what addGuest creates.
func (s *site) requireGuest(name string, exists bool) {
	check := map[bool]func(require.TestingT, any, any, ...any){
		true: require.Contains, false: require.NotContains,
	}[exists]
	for _, list := range []string{"user list", "acl list", "quota list"} {
		check(s.t, s.runQuietly("", list).out, name, "%s on %s", list, s)
	}
	check(s.t, s.runQuietly("", "kafka-configs --describe --entity-type groups --entity-name "+name).out, "earliest",
		"group config on %s", s)
}

func TestDeletedAccessDoesNotReturnThroughALoop(t *testing.T) {
	t.Parallel()
	forEachLoop(t, func(w *world) {
		w.a.addGuest("deleted")
		w.b.addGuest("staying")
		w.wait(3 * syncTime)
		w.a.source.requireGuest("deleted", true)

		// The check makes A's mirror sync before any other has seen the deletion.
		w.a.removeGuest("deleted")
		w.a.run("check --mirror m")
		w.a.requireGuest("deleted", false)
		w.wait(3 * syncTime)
		for _, s := range w.sites() {
			s.requireGuest("deleted", false)
			s.requireGuest("staying", true)
			s.mustRun("status")
		}
	})
}

// B and C each copy A's access directly and from each other.
func TestDeletedAccessDoesNotSurviveBetweenTwoStandbys(t *testing.T) {
	sample.Skip(t, "TestDeletedAccessDoesNotReturnThroughALoop")
	script(t, func(w *world) {
		w.addChain()
		for _, s := range w.sites() {
			s.mustRun("topic create %s-own", s.name)
		}
		w.b.apply([]string{"a-own"})
		w.c.apply([]string{"b-own"})
		for s, source := range map[*site]*site{w.b: w.c, w.c: w.a} {
			s.mustRun("mirror create --mirror second --mirror-config %s",
				w.writeFile(append(s.mirrorConfigs(), "bootstrap.servers="+source.login)...))
			s.mustRun("mirror start --mirror second --topics %s-own", source.name)
		}
		w.a.addGuest("deleted")
		w.wait(3 * syncTime)
		w.c.requireGuest("deleted", true)
		w.a.removeGuest("deleted")
		w.wait(3 * syncTime)
		w.b.requireGuest("deleted", false)
		w.c.requireGuest("deleted", false)
	})
}

func TestFailbackReturnsTheUserThatTheOldSourceHasDeleted(t *testing.T) {
	script(t, func(w *world) {
		w.a.mustRun("topic create a-own")
		w.a.mustRun("topic create later")
		w.a.addGuest("moved")
		w.b.apply([]string{".*"})
		w.wait(syncTime)
		w.b.mustRun("switchover --yes --topics a-own")
		w.a.removeGuest("moved")
		w.wait(syncTime)
		w.a.createMirror()
		w.a.mustRun("mirror start --topics a-own")
		w.wait(syncTime)
		require.Contains(w.t, w.a.mustRun("user list").out, "moved")
	})
}

func TestDeletedTopicDoesNotReturnThroughALoop(t *testing.T) {
	t.Parallel()
	forEachLoop(t, func(w *world) {
		requireGone := func(topic string) {
			w.wait(syncTime)
			_, exists := w.a.topic(topic)
			require.False(w.t, exists, "%s is back", topic)
			w.a.mustRun("status")
		}
		for _, topic := range []string{"deleted", "used"} {
			w.a.mustRun("topic create %s", topic)
			require.NoError(w.t, w.a.cl.ProduceSync(w.t.Context(), &kgo.Record{Topic: topic}).FirstErr())
		}
		w.wait(10 * time.Second)
		w.a.mustRun("topic delete deleted --yes")
		w.a.mustRun("topic delete used --yes")
		requireGone("deleted")
		note, _ := protection.Find(w.a.status(".*").Findings, "topic-leftover")
		require.Equal(w.t, []string{"deleted", "used"}, note.Topics)

		w.b.mustRun("retire --yes --topics deleted,used")
		w.a.crash()
		w.a.start()
		requireGone("deleted")

		// A copy that takes writes needs protection again.
		require.NoError(w.t, w.b.cl.ProduceSync(w.t.Context(), &kgo.Record{Topic: "used"}).FirstErr())
		w.b.mustRun("topic delete deleted --yes")
		requireGone("deleted")
		_, exists := w.a.topic("used")
		require.True(w.t, exists)
		if w.c != nil {
			w.c.mustRun("retire --yes --topics deleted")
			requireGone("deleted")
			w.a.mustRun("switchover --yes --topics b-own,c-own|deleted")
		}
	})
}
