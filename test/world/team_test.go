package world

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
)

// guarantee is the kind of a team's copier, which writes one result for each record of the team's input.
type guarantee string

const (
	noCopier    guarantee = ""
	atLeastOnce guarantee = "at-least-once"
	// This one writes its results in a transaction, and commits its offsets afterwards.
	resultsInTransactions guarantee = "results-in-transactions"
	exactlyOnce           guarantee = "exactly-once" // it also writes a changelog
)

// workload says which applications a team runs.
type workload struct {
	plain        bool          // a producer without transactions writes the input and the extra topics
	connector    bool          // like a source connector, that producer then writes its position to a progress topic
	transactions bool          // a transactional producer writes the input and the audit topic
	openFor      time.Duration // how long some of its transactions stay open
	interleaved  int           // further transactional producers, of which the first writes only the input
	batches      int           // the most further batches that a transaction writes to each topic
	version1     bool          // transactions use version 1 of the protocol
	copier       guarantee
	bursts       bool          // applications sometimes act many times in a row, or pause for longer
	interval     time.Duration // the average pause between an application's actions
}

// team owns a user, and the topics, groups and transactional IDs that begin with its name. Teams share nothing.
type team struct {
	*world
	workload
	name string

	home         *site // where its applications run
	standby      *site // the site that mirrors its home, or nil
	former       *site // its previous home, if that does not mirror the current one yet
	movedAt      time.Time
	switchedOver bool // its last move lost nothing
	leftMistake  bool // former has suffered a mistake, which its last move has rewound
	fenced       bool // a switchover has made former read-only
	// emptyAtMove says for each topic of the last move whether its mirror may have copied nothing, as it does at first
	// for a progress topic. Nothing marks such a topic as a failback.
	emptyAtMove map[string]bool
	moves       int // number of its failovers and switchovers
	log         *transactionLog
	// restored means that its home has lost records, and that the operator has not repaired the mirrors since.
	restored bool

	// pointAt is the time of the latest point that its standby has shown. A change of its topics clears it.
	pointAt time.Time

	password     string
	passwordSet  time.Time
	userCreator  map[*site]bool // the sites on which an operator has set the password
	extras       []string       // the extra topics that its producer needs
	grants       []*grant
	copierPaused bool
	// These are nil while the applications are down.
	producers, consumers *deployment
	leftRunning          *deployment // the producers from before the last move, if they have run through it

	// These inputs, by value, may have no result or several. Either the operator was told, or a violation has
	// been reported.
	maySkip, mayRepeat map[string]bool
}

func (t *team) String() string { return t.name }

func (t *team) prefix() string    { return t.name + "-" }
func (t *team) pattern() string   { return t.name + "-.*" }
func (t *team) input() string     { return t.name + "-in" }
func (t *team) output() string    { return t.name + "-out" }
func (t *team) audit() string     { return t.name + "-audit" }
func (t *team) changelog() string { return t.name + "-changelog" }
func (t *team) positions() string { return t.name + "-connect-offsets" }
func (t *team) group() string     { return t.name + "-copier" }

func isCompacted(topic string) bool   { return strings.HasSuffix(topic, "-changelog") }
func isConflicting(topic string) bool { return strings.Contains(topic, "-local") }
func isExtra(topic string) bool       { return strings.Contains(topic, "-extra") }

// coreTopics returns the topics that the applications need.
func (t *team) coreTopics() []string {
	topics := []string{t.input()}
	if t.transactions {
		topics = append(topics, t.audit())
	}
	if t.copier != noCopier {
		topics = append(topics, t.output())
	}
	if t.copier == exactlyOnce {
		topics = append(topics, t.changelog())
	}
	if t.connector {
		topics = append(topics, t.positions())
	}
	return topics
}

// transactionalTopics returns the topics that its transactions use, in order.
func (t *team) transactionalTopics() []string {
	return slices.DeleteFunc(slices.Sorted(slices.Values(t.coreTopics())), func(topic string) bool {
		if topic == t.output() {
			return t.copier == atLeastOnce
		}
		return topic == t.positions() || (t.copier != exactlyOnce && !t.transactions)
	})
}

// addTeam creates a team on A and starts its applications.
func (w *world) addTeam(name string, load workload) *team {
	t := &team{
		world: w, workload: load, name: name, home: w.a, userCreator: map[*site]bool{}, maySkip: map[string]bool{},
		mayRepeat: map[string]bool{},
	}
	t.log = &transactionLog{byValue: map[string]*transaction{}}
	w.teams = append(w.teams, t)
	w.logf("team %s has the workload %+v", t, load)
	t.setPassword()
	t.grantAccess()
	for _, topic := range t.coreTopics() {
		t.createTopic(topic)
	}
	t.start()
	return t
}

// ownACLs returns the options of kagami acl for the grants that the applications need.
func (t *team) ownACLs() string {
	return fmt.Sprintf("--allow-principal User:%s --operation All --resource-pattern-type prefixed --topic %s "+
		"--group %[2]s --transactional-id %[2]s", t, t.prefix())
}

func (t *team) grantAccess() { t.home.mustRun("acl add %s", t.ownACLs()) }

func (t *team) setPassword() {
	t.password = fmt.Sprint("password", t.serial.Add(1))
	t.passwordSet = time.Now()
	t.setPasswordOn(t.home)
}

func (t *team) setPasswordOn(s *site) {
	t.userCreator[s] = true
	if !s.runWithInput(t.password, "user update "+t.name).ok() {
		require.True(t.t, s.runWithInput(t.password, "user create --mechanism SCRAM-SHA-256 "+t.name).ok())
	}
}

func (t *team) createTopic(name string) {
	configs := ""
	if isCompacted(name) {
		configs = "--config cleanup.policy=compact --config segment.ms=20000"
	}
	if t.home == t.b {
		configs += " --config retention.ms=" + fmt.Sprint(cmp.Or(t.retention, 7*day).Milliseconds())
	}
	t.home.mustRun("topic create %s --partitions %d %s", name, 1+t.rand.IntN(2), configs)
	if t.moves > 0 && !isExtra(name) {
		t.grantAccess() // the runbook says to make a prefixed grant local if the applications create topics
	}
}

// start runs the applications on the team's home.
func (t *team) start() {
	t.kill()
	t.logf("team %s starts on %s", t, t.home)
	p := t.deploy()
	c := t.deploy()
	t.producers = p
	t.consumers = c
	if t.plain {
		p.supervise("producer", p.produce)
	}
	for i := 0; t.transactions && i <= t.interleaved; i++ {
		id := fmt.Sprint(t.prefix(), "producer", i)
		p.supervise(id, func(random *rand.Rand) error { return p.produceTransactions(random, id, i != 1) })
	}
	switch {
	case t.copierPaused || t.copier == noCopier:
	case t.copier == exactlyOnce:
		c.supervise("copier", c.copyExactlyOnce)
	default:
		c.supervise("copier", c.copyAtLeastOnce)
	}
}

func (t *team) isRunning() bool { return t.producers != nil }

// stop shuts the applications down, and reports whether they did so by themselves.
func (t *team) stop() (clean bool) {
	if t.isRunning() {
		t.logf("team %s stops", t)
	}
	t.consumers.askToStop()
	clean = t.producers.stop()
	clean = t.consumers.stop() && clean
	t.producers = nil
	t.consumers = nil
	return clean
}

// kill ends the applications without letting them finish anything.
func (t *team) kill() {
	t.producers.kill()
	t.consumers.kill()
	t.producers = nil
	t.consumers = nil
}

// restart makes a change while the applications are down.
func (t *team) restart(change func()) {
	t.stop()
	change()
	t.start()
}
