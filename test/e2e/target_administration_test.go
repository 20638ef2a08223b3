//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// Each change is followed by a failover. Those that last are also followed by a promotion.
func TestTargetIsAdministered(t *testing.T) {
	requireFaultSuite(t)
	c := startAdministeredTarget(t)
	for i, change := range targetChanges {
		begin := func(t *testing.T, number int) *administration {
			t.Helper()
			a := newAdministration(t, c, number)
			a.apply(change)
			a.awaitProtected()
			return a
		}
		t.Run(change.name, func(t *testing.T) { begin(t, 2*i).failOver() })
		if change.lasts {
			t.Run(change.name+" and Kagami is lost", func(t *testing.T) {
				a := begin(t, 2*i+1)
				a.requireMoved(a.promoteFrozen())
			})
		}
	}
	// The target has not even elected another controller when these commands begin.
	t.Run("the active controller vanishes just before a failover", func(t *testing.T) {
		a := newAdministration(t, c, 2*len(targetChanges))
		a.effects = append(a.effects, freezeActiveController(a))
		a.failOver()
	})
	t.Run("the active controller vanishes just before a promotion", func(t *testing.T) {
		a := newAdministration(t, c, 2*len(targetChanges)+1)
		a.effects = append(a.effects, freezeActiveController(a))
		a.requireMoved(a.promoteFrozen())
	})
}

// noticeTime is how soon the status must show a change that would keep a failover from finishing.
const noticeTime = time.Minute

// saslLink is the index of the SASL listener among a broker's links.
const saslLink = 2

// startAdministeredTarget starts three brokers in three racks, each of which is a controller too. They, Kagami and the
// user shop log in with SASL. The tests are a super user on a listener without it.
func startAdministeredTarget(t *testing.T) proxiedTarget {
	t.Helper()
	ports, err := proc.Ports(3)
	require.NoError(t, err)
	tiering := settings(tieredStorage(t, t.TempDir())...)
	return startProxiedTarget(t, 3, kafka.OtherClusterID, func(id int, all map[string]string) {
		all["listeners"] += ",SASL://" + proc.Addr(ports[id-1])
		maps.Copy(all, tiering)
		maps.Copy(all, settings(
			fmt.Sprint("broker.rack=rack-", id),
			"replication.quota.window.size.seconds=120", // a throttled replica fetches once in 11 windows
			"authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS;User:broker",
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
			"inter.broker.listener.name=SASL", "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512",
			"sasl.mechanism.inter.broker.protocol=PLAIN", "sasl.mechanism.controller.protocol=PLAIN",
		))
		for _, listener := range []string{"sasl", "controller"} {
			all["listener.name."+listener+".plain.sasl.jaas.config"] = brokerLogin
			all["listener.name."+listener+".scram-sha-512.sasl.jaas.config"] = scramListener
		}
	})
}

// administration is a seed whose target gets some of the [targetChanges].
type administration struct {
	*targetSeed
	prefix    string
	topic     string // the user shop writes to it, and changes of a single topic affect it
	down      int    // the broker that a change has stopped, or 0
	effects   []changeEffect
	changedAt time.Time
}

func newAdministration(t *testing.T, c proxiedTarget, seed int) *administration {
	t.Helper()
	s, prefix := prepareSeed(seed)
	a := &administration{targetSeed: s, prefix: prefix, topic: prefix + "shop"}
	authorized := settings("authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS")
	s.c = c
	s.sourceNode = StartNode(t, NodeOptions{Properties: authorized})
	s.sourceAddr = s.sourceNode.Bootstrap()
	fix := newClusterFixtureFor(t, nil, StartCluster(t, ClusterOptions{Properties: authorized}))
	fix.a = connectSide(t, "A", s.sourceAddr)
	s.fedTarget = fix.forTarget("m", c.Cluster)
	t.Cleanup(func() {
		s.onTarget.a = connectSide(t, "C", a.runningBrokers(0)) // the client of setDown is closed by now
		a.undo()
		s.topics = append(s.topics, a.topic)
		s.deleteTopics(s.onTarget.a)
	})
	for _, topic := range s.topics {
		fix.createTopic(topic, 3, 1)
	}
	fix.createTopic(a.topic, 1, 1)
	owned := kadm.NewACLs().ResourcePatternType(kadm.ACLPatternPrefixed).Topics(prefix).Groups(prefix)
	a.createACLs(fix.a, owned.TransactionalIDs(prefix).Allow("User:shop").Operations(kadm.OpAll))
	a.setPassword("shop", "shop-secret")
	a.setGuestPassword("guest-secret")
	a.onC(0, "acl", "grant", "guest", "User:guest")

	mirrorConfig := fix.writeMirrorConfig("bootstrap.servers="+s.sourceAddr, "mirror.topics.ephemeral=.*-scratch")
	fix.runMirrorsTool("--create", "--mirror", "m", "--mirror-config", mirrorConfig)
	a.kagami(0, "mirror", "start", "--topics", prefix+".*")
	a.awaitProtected()
	a.applySettings()
	a.awaitProtected()
	return a
}

// applySettings adds the target or replaces its settings, once all brokers know the guest's password and ACLs.
func (a *administration) applySettings() {
	// The guest lacks the listener of the tests, so that their requests never go to a frozen node.
	a.awaitOutput("target", 0, "target", "add", "--yes", "--accept-risks=missing-listeners", a.settings)
}

func (a *administration) createACLs(side *Side, acls *kadm.ACLBuilder) {
	results, err := side.Admin.CreateACLs(a.ctx, acls)
	require.NoError(a.t, err)
	for _, r := range results {
		require.NoError(a.t, r.Err)
	}
}

func (a *administration) setPassword(user, password string) {
	change := kadm.UpsertSCRAM{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password}
	altered, err := a.onTarget.a.Admin.AlterUserSCRAMs(a.ctx, nil, []kadm.UpsertSCRAM{change})
	require.NoError(a.t, errors.Join(err, altered.Error()))
}

// setGuestPassword also writes the password to a.settings, but does not tell Kagami.
func (a *administration) setGuestPassword(password string) {
	const login = `org.apache.kafka.common.security.scram.ScramLoginModule required username="guest" password=%q;`
	a.setPassword("guest", password)
	a.settings = "--target-config=" + a.writeMirrorConfig(
		"bootstrap.servers="+a.runningBrokers(saslLink), "security.protocol=SASL_PLAINTEXT",
		"sasl.mechanism=SCRAM-SHA-512", "sasl.jaas.config="+fmt.Sprintf(login, password),
		"guest.principals=User:broker", "guest.sasl.jaas.config="+brokerLogin,
	)
}

func (a *administration) runningBrokers(link int) string {
	var addresses []string
	for _, id := range a.c.IDs() {
		if id != a.down {
			addresses = append(addresses, a.c.links[id][link].Addr())
		}
	}
	return strings.Join(addresses, ",")
}

// setDown keeps the test's own client away from a broker.
func (a *administration) setDown(id int) {
	a.down = id
	a.onTarget.a = connectSide(a.t, "C", a.runningBrokers(0))
}

func (a *administration) status() string {
	res, err := Run(a.ctx, "kagami", "status", "--bootstrap-server", a.bootstrap())
	require.NoError(a.t, err)
	return strings.Join(strings.Fields(res.Stdout+res.Stderr), " ")
}

// apply makes a change, and follows the advice that the status must give within noticeTime.
func (a *administration) apply(change targetChange) {
	a.t.Log(change.name)
	effect := change.apply(a)
	a.effects = append(a.effects, effect)
	if effect.fix != nil {
		deadline := time.Now().Add(noticeTime)
		for {
			isLate := time.Now().After(deadline)
			status := a.status()
			if strings.Contains(status, effect.advice) && isAtRisk(status) {
				break
			}
			require.False(a.t, isLate, "the status lacks a risk with %q: %s", effect.advice, status)
			a.runFor(time.Second)
		}
		effect.fix()
		a.awaitProtected()
	}
	a.changedAt = time.Now()
}

func isAtRisk(status string) bool { return strings.Contains(strings.ToLower(status), "at risk") }

// applyRandomChanges makes two passing changes and a lasting one, and returns a minute later with a protected mirror.
func (a *administration) applyRandomChanges() {
	changes := slices.Clone(targetChanges)
	a.random.Shuffle(len(changes), func(i, j int) { changes[i], changes[j] = changes[j], changes[i] })
	lasts := func(c targetChange) bool { return c.lasts }
	last := changes[slices.IndexFunc(changes, lasts)]
	for _, change := range append(slices.DeleteFunc(changes, lasts)[:2], last) {
		a.apply(change)
	}
	a.runFor(time.Until(a.changedAt.Add(noticeTime)))
	a.awaitProtected()
}

func (a *administration) failOver() {
	began := time.Now()
	output := a.kagami(0, "failover", "--yes", "--timeout", testkit.Timeout.String())
	a.t.Logf("the failover took %s", time.Since(began))
	a.requireMoved(output)
}

// requireMoved requires that the user shop can write while the changes last, and then undoes them.
func (a *administration) requireMoved(output string) {
	login := scram.Auth{User: "shop", Pass: "shop-secret"}.AsSha512Mechanism()
	ctx, cancel := context.WithTimeout(a.ctx, testkit.Timeout)
	defer cancel()
	require.NoError(a.t, Produce(ctx, a.runningBrokers(saslLink), a.topic, Records{Count: 24}, kgo.SASL(login)))
	for _, effect := range a.effects {
		if effect.check != nil {
			effect.check(strings.Join(strings.Fields(output), " "))
		}
	}
	a.undo()
}

func (a *administration) undo() {
	effects := a.effects
	a.effects = nil
	for _, effect := range slices.Backward(effects) {
		if effect.undo != nil {
			effect.undo()
		}
	}
}
