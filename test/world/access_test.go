package world

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"kagami/test/testkit"
)

// This file has the changes of access, and the rules about who may do what with a copy.

// syncTime exceeds the interval of the sync of users and ACLs.
const syncTime = 35 * time.Second

// guestsMax is the number of users that can be given access to a team's input.
const guestsMax = 40

// plainUsers returns the JAAS configuration of all sites. It has a mirror and an administrator for each, the
// operators and the guests.
func plainUsers() string {
	config := "org.apache.kafka.common.security.plain.PlainLoginModule required"
	for _, name := range []string{"a", "b", "c"} {
		config += fmt.Sprintf(` user_mirror-%s="secret" user_admin-%[1]s="secret"`, name)
	}
	for _, name := range operators {
		config += fmt.Sprintf(` user_%s="secret"`, name)
	}
	for i := range guestsMax {
		config += fmt.Sprintf(` user_guest%d="secret"`, i)
	}
	return config + ";"
}

// as returns a view of the site whose client has logged in as one of the plain users. Close the client afterwards.
func (s *site) as(user string) *site {
	cl := testkit.Client(s.t, s.login, kgo.SASL(plain.Auth{User: user, Pass: "secret"}.AsMechanism()))
	return &site{world: s.world, name: s.name, address: s.login, cl: cl, adm: kadm.NewClient(cl)}
}

// grant is a guest's access to a team's input, as the team has set it on its home.
type grant struct {
	guest    string
	allowed  bool
	site     *site
	moves    int // of the team at that time
	at       time.Time
	copiedTo *site // where its present state has been seen, or nil
	// mayReturn means that it was revoked while the team had no standby. A former standby can then still have it, and a
	// mirror copies it back from there with the note acl-review.
	mayReturn bool
}

func (t *team) changeGrant(g *grant, command, effect string) {
	t.home.mustRun("acl %s --%s-principal User:%s --operation Read --topic %s", command, effect, g.guest, t.input())
	g.allowed = command == "add" && effect == "allow"
	g.at = time.Now()
	g.copiedTo = nil
	g.mayReturn = command != "add" && t.standby == nil
}

// grantGuest lets a new user read the team's input.
func (t *team) grantGuest() *grant {
	g := &grant{guest: fmt.Sprint("guest", t.guests), site: t.home, moves: t.moves}
	t.guests++
	t.grants = append(t.grants, g)
	t.changeGrant(g, "add", "allow")
	return g
}

// withdrawGrant revokes a grant that has had time to be copied, or adds a DENY.
func (t *team) withdrawGrant(deny bool) {
	i := slices.IndexFunc(t.grants, func(g *grant) bool { return g.allowed && g.site == t.home && g.moves == t.moves })
	if i < 0 {
		t.grantGuest()
		i = len(t.grants) - 1
	}
	g := t.grants[i]
	t.wait(time.Until(g.at.Add(syncTime + time.Second)))
	t.lookEverywhere()
	if deny {
		t.changeGrant(g, "add", "deny")
	} else {
		t.changeGrant(g, "remove --yes", "allow")
	}
	if t.chance(70) {
		t.wait(syncTime + time.Second)
	}
}

// mayRead reports whether a user can fetch from a topic. ok is false if the topic cannot be read at all.
func (s *site) mayRead(user, topic string) (allowed, ok bool) {
	detail, exists := s.topic(topic)
	if !exists {
		return false, false
	}
	guest := s.as(user)
	defer guest.cl.Close()
	_, _, err := guest.fetch(detail, 0, 1<<50, false)
	allowed = errors.Is(err, kerr.OffsetOutOfRange)
	return allowed, allowed || errors.Is(err, kerr.TopicAuthorizationFailed)
}

// checkGrants requires that the guests have the access that the team has given them, on its home and on the site that
// has mirrored it until the given time.
func (s *site) checkGrants(t *team, until time.Time, disaster *fault) {
	for _, g := range t.grants {
		if g.site != s.source || g.moves != t.moves || !s.hadTimeToSync(t, g.at, until, disaster) {
			continue
		}
		for _, where := range []*site{s, s.source} {
			if !where.isUp() {
				continue
			}
			where.checkGrant(t, g, ruleAccess)
		}
		g.copiedTo = s
	}
}

func (s *site) checkGrant(t *team, g *grant, promise rule) {
	allowed, ok := s.mayRead(g.guest, t.input())
	if !ok || g.mayReturn {
		return
	}
	s.checked(promise)
	if allowed != g.allowed {
		s.violate(violation{rule: promise, site: s, team: t}, "%s should have READ=%t on %s since %.3f",
			g.guest, g.allowed, t.input(), g.at.Sub(s.began).Seconds())
	}
}

// checkMovedGrants requires that the guests still have the access that was copied before the team's last move.
func (t *team) checkMovedGrants() {
	for _, g := range t.grants {
		if g.copiedTo == t.home && g.moves == t.moves-1 && t.home.isUp() {
			t.home.checkGrant(t, g, ruleKeptAccess)
		}
	}
}

// hadTimeToSync reports whether a change of the team's user or ACLs was followed by a sync of a healthy mirror. In a
// chain that also depends on the first step.
func (s *site) hadTimeToSync(t *team, changed, until time.Time, disaster *fault) bool {
	since := until.Add(-syncTime)
	return changed.Before(since) && s.wasHealthy(t, since.Add(settleTime), disaster) && s != s.c
}

// writeDenial returns the options of kagami acl for the ACL with which operators fence a source.
func (t *team) writeDenial() string {
	return fmt.Sprintf("--deny-principal User:%s --operation Write --resource-pattern-type prefixed --topic %s",
		t, t.prefix())
}

// retireOnFormerHome takes the team's access away on the site that it has left. That must not affect its new home.
func (t *team) retireOnFormerHome() {
	former := t.former
	began := time.Now()
	change := "add " + t.writeDenial()
	undo := "remove --yes " + t.writeDenial()
	if t.chance(50) {
		change = "remove --yes " + t.ownACLs()
		undo = "add " + t.ownACLs()
	}
	former.mustRun("acl %s", change)
	changesPassword := t.userCreator[former] && t.chance(50)
	if changesPassword {
		former.runWithInput("retired", "user update "+t.name)
	}
	t.wait(syncTime)
	if t.home.hadTimeToSync(t, began.Add(-time.Second), time.Now(), nil) && len(t.home.mirroredTeams()) > 0 {
		t.checked(ruleKeptAccess)
		t.checkMovedGrants()
		t.restart(func() {})
		t.awaitProgress(ruleKeptAccess)
	}
	former.mustRun("acl %s", undo)
	if changesPassword {
		t.setPasswordOn(former)
	}
	t.grantAccess() // the runbook says to make a prefixed grant local if the applications create topics
}

// removeDenials follows a move's advice about the copied ACLs that deny writes.
func (m *move) removeDenials() {
	for _, denial := range m.report.Denials {
		m.to.mustRun("acl remove --yes %s", strings.ReplaceAll(denial.RemoveArgs, "'", ""))
	}
}

// addAdministrator gives the site's administrator every permission there. Other sites copy those ACLs.
func (s *site) addAdministrator() {
	s.mustRun("acl add --allow-principal User:admin-%s --operation All --cluster --topic * --group * "+
		"--transactional-id *", s.name)
}

// tamperWithCopy requires that nobody can write, purge or grow the copy of the team's input, and that the source's
// administrator cannot administer it.
func (t *team) tamperWithCopy() {
	s := t.standby
	topic := t.input()
	ctx := t.t.Context()
	admin := s.as("admin-" + s.source.name)
	defer admin.cl.Close()
	attempts := map[string]error{}
	for who, user := range map[string]*site{"a super user": s, "the source's administrator": admin} {
		attempts[who+" writes"] = user.cl.ProduceSync(ctx, t.newRecords(t.rand, topic, "intruder", 1)...).FirstErr()
		purged, err := user.adm.DeleteRecords(ctx, kadm.OffsetsList{{Topic: topic, At: -1}}.Offsets())
		attempts[who+" purges"] = cmp.Or(err, purged.Error())
		grown, err := user.adm.CreatePartitions(ctx, 1, topic)
		attempts[who+" adds a partition"] = cmp.Or(err, grown.Error())
	}
	_, attempts["the source's administrator deletes it"] = admin.adm.DeleteTopic(ctx, topic)
	login := t.writeFile("security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", jaasOf("admin-"+s.source.name))
	for _, command := range []string{
		"kafka-configs --alter --entity-type topics --entity-name %s --add-config retention.ms=1",
		"acl add --allow-principal User:intruder --operation All --topic %s",
		"mirror pause --mirror m --topics %s", "kafka-cluster-mirrors --stop --mirror m --topics %s",
	} {
		r := admin.runQuietly("", fmt.Sprintf(command, topic)+" --command-config "+login)
		attempts["the source's administrator runs "+fmt.Sprintf(command, topic)] = errors.New(r.String())
	}
	for _, attempt := range slices.Sorted(maps.Keys(attempts)) {
		t.checked(ruleReadOnly)
		t.logf("(%s on %s: %.200v)", attempt, s, attempts[attempt])
		if !refusal.MatchString(fmt.Sprint(attempts[attempt])) {
			t.violate(violation{rule: ruleReadOnly, site: s, team: t, topic: topic},
				"%s is a copy, but is not refused if %s: %v", topic, attempt, attempts[attempt])
		}
	}
}

var refusal = regexp.MustCompile(`(?i)POLICY_VIOLATION|authorization.failed`)

func jaasOf(user string) string {
	return `sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="` + user +
		`" password="secret";`
}
