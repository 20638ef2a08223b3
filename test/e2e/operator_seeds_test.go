//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

// TestOperatorSeeds shows that the status leads home. Each seed causes up to three [incidents] while applications run,
// and its [operator] otherwise only runs the steps that "kagami status --json" prints. operator_oracle_test.go has the
// rules. KAGAMI_OPERATOR_SEEDS is the number of seeds, and KAGAMI_OPERATOR_SEED the first.
func TestOperatorSeeds(t *testing.T) {
	seeds := EnvInt(t, "KAGAMI_OPERATOR_SEEDS", 0)
	if seeds == 0 {
		t.Skip("set KAGAMI_OPERATOR_SEEDS, or run make operator-seeds")
	}
	first := EnvInt(t, "KAGAMI_OPERATOR_SEED", 1)
	// A seed mostly waits for timers, so several lanes run side by side, each with its own Kafka clusters.
	for kind, lanes := range map[laneKind]int{
		{kagamiStandby, false}: 2, {kagamiStandby, true}: 2, {kafkaStandby, false}: 2, {kafkaStandby, true}: 2,
	} {
		queue := make(chan int, seeds)
		for seed := first; seed < first+seeds; seed++ {
			if openingOf(seed).laneKind == kind {
				queue <- seed
			}
		}
		close(queue)
		for lane := range min(lanes, len(queue)) {
			t.Run(fmt.Sprint(kind, "-", lane), func(t *testing.T) {
				t.Parallel()
				runOperatorLane(t, kind, queue)
			})
		}
	}
}

// laneKind says which clusters a seed needs.
type laneKind struct {
	mode     standbyMode
	withACLs bool // the applications must log in, and need ACLs
}

func (k laneKind) String() string {
	if k.withACLs {
		return string(k.mode) + "-acls"
	}
	return string(k.mode)
}

// standbyMode says which cluster is the standby of A: Kagami, or the Kafka cluster C.
type standbyMode string

const (
	kagamiStandby standbyMode = "kagami"
	kafkaStandby  standbyMode = "kafka"
)

// opening is what the number of a seed fixes. Everything else is random.
type opening struct {
	laneKind
	first            incident
	nodes            int // of Kagami
	withTransactions bool
}

// openingOf takes each incident in each of its modes in turn.
func openingOf(seed int) opening {
	nodes := 1
	if seed%7 == 0 {
		nodes = 3
	}
	withTransactions := seed%4 >= 2
	withACLs := seed%5 < 2
	var all []opening
	for _, i := range incidents {
		for _, mode := range []standbyMode{kafkaStandby, kagamiStandby} {
			if i.appliesTo(mode) {
				all = append(all, opening{laneKind{mode, withACLs || i.startsWithACLs}, i, nodes, withTransactions})
			}
		}
	}
	return all[(seed+len(all)-1)%len(all)]
}

func runOperatorLane(t *testing.T, kind laneKind, seeds <-chan int) {
	t.Helper()
	var clusters []*site
	for seed := range seeds {
		if clusters == nil {
			clusters = append(clusters, startKafkaSite(t, "A", "", kind.withACLs))
			if kind.mode == kafkaStandby {
				clusters = append(clusters, startKafkaSite(t, "C", kafka.OtherClusterID, kind.withACLs))
			}
		}
		if t.Run(fmt.Sprint(seed), func(t *testing.T) { runOperatorSeed(t, seed, clusters) }) {
			continue
		}
		t.Logf("to repeat the failure, run: make operator-seeds SEED=%d SEEDS=1", seed)
		for _, s := range clusters { // they may be in any state
			require.NoError(t, s.kafka.Close())
		}
		clusters = nil
	}
}

func runOperatorSeed(t *testing.T, seed int, clusters []*site) {
	t.Helper()
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	start := openingOf(seed)
	chosen := []incident{start.first}
	count := 1 + random.IntN(3)
	for _, i := range random.Perm(len(incidents)) {
		if incidents[i].appliesTo(start.mode) && len(chosen) < count && incidents[i].name != start.first.name {
			chosen = append(chosen, incidents[i])
		}
	}
	o := newOperator(t, start.nodes, random, clusters)
	o.withTransactions = start.withTransactions ||
		slices.ContainsFunc(chosen, func(i incident) bool { return i.needsTransactions })
	o.protect(seed, slices.ContainsFunc(chosen, func(i incident) bool { return i.needsWindow }))
	for n, i := range chosen {
		// How often the operator draws a number depends on the timing, which must not change the next incident.
		o.random = rand.New(rand.NewPCG(uint64(seed), uint64(1+n)))
		earliest := o.steps + o.random.IntN(5) // so most incidents strike on the way home from the previous one
		o.followUntil("the next incident", func() bool { return o.isHome() || (o.steps >= earliest && i.canStrike(o)) })
		o.logf("INCIDENT: %s", i.name)
		o.repeatable = nil
		o.bystanders = nil
		i.cause(o)
	}
	o.followUntil("protected topics on A", o.isHome)
	o.requireOutcome()
	require.NoError(t, o.nodes.Close())
	for _, s := range clusters {
		s.empty(t)
	}
}

// site is one of the clusters A, B (Kagami) and C.
type site struct {
	*Side
	address string        // as Kagami and the operator know it
	options []kgo.Opt     // of the applications, whose connections bypass the proxy
	kafka   proxiedTarget // zero for B
	login   string        // the file with which Kagami connects to it, or empty if it needs none
	cutOff  bool          // Kagami and the operator cannot reach it
	dead    bool          // nobody can
}

func startKafkaSite(t *testing.T, name, clusterID string, withACLs bool) *site {
	t.Helper()
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	var login []kgo.Opt
	if withACLs {
		login = append(login, loginAs(adminUser))
	}
	c := startProxiedTarget(t, 1, clusterID, func(_ int, all map[string]string) {
		// The broker sends transaction markers to itself, which must continue while it is cut off.
		all["listeners"] += ",BROKERS://" + proc.Addr(ports[0])
		all["listener.security.protocol.map"] += ",BROKERS:PLAINTEXT"
		maps.Copy(all, settings(
			"inter.broker.listener.name=BROKERS", "log.cleaner.backoff.ms=15000", "offsets.topic.num.partitions=1",
		))
		if withACLs {
			requireLogins(all)
		}
	}, login...)
	s := &site{address: c.links[1][0].Addr(), kafka: c}
	s.options = []kgo.Opt{kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == s.address {
			address = c.Bootstrap()
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	})}
	if withACLs {
		s.login = filepath.Join(t.TempDir(), "site.properties")
		writeLogin(t, s.login, adminUser, "bootstrap.servers="+s.address)
	}
	s.Side = connectSide(t, name, s.address, slices.Concat(s.options, login)...)
	return s
}

// empty prepares a Kafka cluster for the next seed.
func (s *site) empty(t *testing.T) {
	t.Helper()
	ctx := t.Context()
	if s.login != "" {
		_, err := s.Admin.DeleteACLs(ctx, kadm.NewACLs().AnyResource().ResourcePatternType(kadm.ACLPatternAny).
			Operations().Allow().AllowHosts().Deny().DenyHosts())
		require.NoError(t, err)
	}
	testkit.Await(t, "an empty cluster "+s.Name, func() error {
		topics, topicsErr := s.Admin.ListTopics(ctx)
		groups, groupsErr := s.Admin.ListGroups(ctx)
		if err := errors.Join(topicsErr, groupsErr); err != nil || len(topics)+len(groups) == 0 {
			return err
		}
		_, topicsErr = s.Admin.DeleteTopics(ctx, topics.Names()...)
		_, groupsErr = s.Admin.DeleteGroups(ctx, groups.Groups()...)
		return errors.Join(fmt.Errorf("it has %v and %v", topics.Names(), groups.Groups()), topicsErr, groupsErr)
	})
}

func newOperator(t *testing.T, nodeCount int, random *rand.Rand, clusters []*site) *operator {
	t.Helper()
	ports, err := proc.Ports(nodeCount)
	require.NoError(t, err)
	var secured []string
	for _, port := range ports {
		secured = append(secured, proc.Addr(port))
	}
	properties := settings("sasl.enabled.mechanisms=PLAIN",
		"listener.name.sasl_plaintext.plain.sasl.jaas.config="+acceptLogins(append(operatorUsers, applicationUser)...))
	if clusters[0].login != "" {
		properties["authorizer.class.name"] = standardAuthorizer
		properties["super.users"] = "User:ANONYMOUS;User:" + strings.Join(operatorUsers, ";User:")
	}
	nodes := StartCluster(t, ClusterOptions{
		Nodes: nodeCount, Direct: true, Alone: true,
		Listeners:  func(id int) []string { return []string{"SASL_PLAINTEXT://" + secured[id-1]} },
		Properties: properties,
	})
	if ids := nodes.IDs(); len(ids) > 1 {
		for _, id := range ids {
			require.NoError(t, nodes.Join(id, ids...))
		}
	}
	o := &operator{
		fixture: &fixture{t: t, nodes: nodes}, clusters: clusters, began: time.Now(),
		secured: strings.Join(secured, ","), loginFile: filepath.Join(t.TempDir(), "login.properties"),
		random: random, whims: rand.New(rand.NewPCG(random.Uint64(), 0)),
	}
	o.connect(2 * testTimeout)
	require.NoError(t, nodes.Start(o.ctx, nodes.IDs()...))
	o.kagami = &site{Side: o.b, address: "kagami"}
	o.home = clusters[0]
	o.standby = o.kagami
	if len(clusters) > 1 {
		o.standby = clusters[1]
	}
	return o
}

// protect starts the applications on A, and gives them their standby.
func (o *operator) protect(seed int, withWindow bool) {
	for _, name := range []string{"orders", "payments", "visits"} {
		o.addService(o.home, fmt.Sprint(name, seed))
	}
	o.mustRun("mirror create", o.home.connection("--source", "--mirror-config")...)
	if withWindow {
		o.mustRun("mirror alter", "--set", "mirror.rewind.ms=3600000")
	}
	o.mustRun("mirror start", "--topics", ".*")
	if o.standby != o.kagami {
		o.mustRun("status", "--wait", testkit.Timeout.String())
		add := o.command("target add", o.standby.connection("--target", "--target-config")...)
		require.Zero(o.t, o.runWithConsent(add).code)
	}
	o.followUntil("protected topics", o.isHome)
}

// cutOff lets only the applications reach a Kafka cluster, and returns once they have written more to it.
func (o *operator) cutOff(c *site) {
	o.logf("%s is cut off", c.Name)
	c.cutOff = true
	c.kafka.links[1][0].Set(proxy.Reset)
	o.awaitWrites()
}

// kill ends a Kafka cluster and its applications, and leaves it with records that nobody has copied. A JVM is expensive
// to start, so usually the broker only loses all connections, including that to its controller.
func (o *operator) kill(c *site) {
	for _, s := range o.services {
		if s.runsOn == c && s.transactional && o.random.IntN(3) == 0 { // the standby gets this open transaction
			o.crash(s)
			o.awaitWrites()
		}
	}
	o.cutOff(c)
	o.logf("%s dies", c.Name)
	c.dead = true
	for _, s := range o.services {
		if s.runsOn == c {
			o.crash(s)
		}
	}
	require.NoError(o.t, c.kafka.setLinks(1, proxy.Reset))
	if o.random.IntN(5) == 0 {
		require.NoError(o.t, c.kafka.Kill(1))
	}
}

// revive ends the effect of cutOff or kill, and waits until the status has noticed that.
func (o *operator) revive(c *site) {
	require.NoError(o.t, c.kafka.setLinks(1, proxy.Open))
	if !c.kafka.Process(1).Running() {
		require.NoError(o.t, c.kafka.Restart(o.ctx, 1))
	}
	require.NoError(o.t, testkit.AwaitTopic(o.ctx, c.cl, "__consumer_offsets", 1))
	c.cutOff = false
	c.dead = false
	o.logf("%s is back", c.Name)
	o.watchUntil("a source that responds", func() bool { return !o.reportsOutage() })
}

// restartKagami kills one node or all of them, and starts them again.
func (o *operator) restartKagami() {
	ids := o.nodes.IDs()
	if o.whims.IntN(2) == 0 {
		ids = []int{ids[o.whims.IntN(len(ids))]}
	}
	o.logf("the nodes %v of %d restart", ids, len(o.nodes.IDs()))
	for _, id := range ids {
		require.NoError(o.t, o.nodes.Node(id).Kill9())
	}
	require.NoError(o.t, o.nodes.Start(o.ctx, ids...))
}
