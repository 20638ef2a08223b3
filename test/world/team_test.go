package world

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/internal/network"
	"kagami/test/memnet"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// guarantee is the kind of a team's copier, which writes one result for each record of the team's input.
type guarantee string

const (
	noCopier    guarantee = ""
	atLeastOnce guarantee = "at-least-once"
	exactlyOnce guarantee = "exactly-once" // it also writes a changelog
)

// workload says which applications a team runs.
type workload struct {
	plain        bool          // a producer without transactions writes the input and the extra topics
	transactions bool          // a transactional producer writes the input and the audit topic
	openFor      time.Duration // how long some of its transactions stay open
	copier       guarantee
	interval     time.Duration // the average pause between an application's actions
}

// team owns a user, and the topics, groups and transactional IDs that begin with its name. Teams share nothing.
type team struct {
	*world
	workload
	name string

	home    *site // where its applications run
	standby *site // the site that mirrors its home, or nil
	former  *site // its previous home, if that does not mirror the current one yet
	fenced  bool  // a switchover has made former read-only
	// emptyAtMove says for each topic of the last move whether nothing had been copied. Nothing marks such a
	// topic as a failback.
	emptyAtMove map[string]bool
	moves       int // number of its failovers and switchovers

	// pointAt is the time of the latest point that its standby has shown. A change of its topics clears it.
	pointAt time.Time

	password     string
	passwordSet  time.Time
	userCreator  map[*site]bool // the sites on which an operator has set the password
	grants       []grant
	copierPaused bool
	running      *deployment // nil while the applications are down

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
func (t *team) group() string     { return t.name + "-copier" }

func isCompacted(topic string) bool { return strings.HasSuffix(topic, "-changelog") }
func isExtra(topic string) bool     { return strings.Contains(topic, "-extra") }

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
	return topics
}

// transactionalTopics returns the topics that its transactions use, in order.
func (t *team) transactionalTopics() []string {
	return slices.DeleteFunc(slices.Sorted(slices.Values(t.coreTopics())), func(topic string) bool {
		return t.copier != exactlyOnce && (!t.transactions || topic == t.output())
	})
}

// addTeam creates a team on A and starts its applications.
func (w *world) addTeam(name string, load workload) *team {
	t := &team{world: w, workload: load, name: name, home: w.a, userCreator: map[*site]bool{}, maySkip: map[string]bool{}, mayRepeat: map[string]bool{}}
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

func (t *team) grantAccess() {
	t.home.mustRun("acl add --allow-principal User:%s --operation All --resource-pattern-type prefixed --topic %s --group %[2]s --transactional-id %[2]s", t, t.prefix())
}

func (t *team) setPassword() {
	t.password, t.passwordSet, t.userCreator[t.home] = fmt.Sprint("password", t.serial.Add(1)), time.Now(), true
	if !t.home.runWithInput(t.password, "user update "+t.name).ok() {
		require.True(t.t, t.home.runWithInput(t.password, "user create --mechanism SCRAM-SHA-256 "+t.name).ok())
	}
}

func (t *team) createTopic(name string) {
	configs := ""
	if isCompacted(name) {
		configs = "--config cleanup.policy=compact --config segment.ms=20000"
	}
	t.home.mustRun("topic create %s --partitions %d %s", name, 1+t.rand.IntN(2), configs)
}

// deployment is one run of a team's applications.
type deployment struct {
	*team
	site     *site
	host     *memnet.Host
	options  []kgo.Opt
	extras   []string
	alive    context.Context // ends when the applications are killed
	wanted   context.Context // ends when they are asked to stop
	kill     context.CancelFunc
	stop     context.CancelFunc
	finished sync.WaitGroup
}

// start runs the applications on the team's home, with default client settings.
func (t *team) start() {
	t.logf("team %s starts on %s", t, t.home)
	d := &deployment{team: t, site: t.home, host: virtual.Network().Host(t.name)}
	d.alive, d.kill = context.WithCancel(network.With(context.Background(), d.host))
	d.wanted, d.stop = context.WithCancel(d.alive)
	d.options = []kgo.Opt{
		kgo.WithContext(d.alive), kgo.Dialer(d.host.Dial), kgo.SASL(scram.Auth{User: t.name, Pass: t.password}.AsSha256Mechanism()),
		kgo.MetadataMinAge(5 * time.Second), kgo.UnknownTopicRetries(4),
	}
	if t.home.isUp() {
		d.extras = namesOf(t.home.topics(t.prefix() + "extra"))
	}
	t.running = d
	d.supervise(t.plain, "producer", d.produce)
	d.supervise(t.transactions, "transactional producer", d.produceTransactions)
	d.supervise(t.copier == atLeastOnce && !t.copierPaused, "copier", d.copyAtLeastOnce)
	d.supervise(t.copier == exactlyOnce && !t.copierPaused, "copier", d.copyExactlyOnce)
}

// stopTimeout is how long applications get to finish their work before they are killed.
const stopTimeout = 10 * time.Second

// stop shuts the applications down, and reports whether they did so by themselves.
func (t *team) stop() (clean bool) {
	d := t.running
	if d == nil {
		return true
	}
	t.logf("team %s stops", t)
	d.stop()
	killer := time.AfterFunc(stopTimeout, func() {
		d.host.Crash()
		d.kill()
	})
	d.finished.Wait()
	clean = killer.Stop()
	t.kill()
	return clean
}

// kill ends the applications without letting them finish anything.
func (t *team) kill() {
	if d := t.running; d != nil {
		d.host.Crash()
		d.kill()
		d.finished.Wait()
		t.running = nil
	}
}

// restart makes a change while the applications are down.
func (t *team) restart(change func()) {
	t.stop()
	change()
	t.start()
}

// supervise runs an application if it is enabled, and runs it again whenever it fails.
func (d *deployment) supervise(enabled bool, name string, run func(*rand.Rand) error) {
	if !enabled {
		return
	}
	random := rand.New(rand.NewPCG(d.rand.Uint64(), 0))
	d.finished.Go(func() {
		for backoff := time.Second; d.wanted.Err() == nil; backoff = min(2*backoff, 20*time.Second) {
			if err := run(random); err != nil && d.wanted.Err() == nil {
				d.trace.add(false, fmt.Sprintf("%s's %s fails: %v", d.name, name, err))
			}
			d.sleep(backoff)
		}
	})
}

func (d *deployment) sleep(duration time.Duration) {
	select {
	case <-time.After(duration):
	case <-d.wanted.Done():
	}
}

// quietInterval is the pause between an application's actions in a quiet time.
const quietInterval = 100 * time.Second

// repeat calls act with pauses, until it fails or the applications stop.
func (d *deployment) repeat(random *rand.Rand, act func() error) error {
	for d.wanted.Err() == nil {
		if err := act(); err != nil {
			return err
		}
		pause := d.interval/2 + time.Duration(random.Int64N(int64(d.interval)))
		if q := d.quiet.Load(); time.Now().After(q.from) {
			pause = max(pause, min(time.Until(q.until), quietInterval))
		}
		d.sleep(pause)
	}
	return nil
}

// newRecords returns records with new values, which begin with prefix.
func (d *deployment) newRecords(random *rand.Rand, topic, prefix string, count int) (records []*kgo.Record) {
	for range count {
		records = append(records, &kgo.Record{Topic: topic, Key: fmt.Append(nil, "k", random.IntN(8)), Value: fmt.Append(nil, prefix, d.serial.Add(1))})
	}
	return records
}

// acknowledged adds committed records to the ledger.
func (d *deployment) acknowledged(records []*kgo.Record) {
	for _, r := range records {
		d.site.remember(r.Topic, newRecord(r))
	}
}

func (d *deployment) clientOptions(more ...kgo.Opt) []kgo.Opt {
	return append(append([]kgo.Opt{}, d.options...), more...)
}

// closeWhenKilled returns a function that closes the client. Only that ends a produce that may have been written.
func (d *deployment) closeWhenKilled(cl *kgo.Client) func() {
	closed := make(chan struct{}) // unlike the mutex of sync.Once, it lets virtual time pass
	stop := context.AfterFunc(d.alive, func() {
		cl.Close()
		close(closed)
	})
	return func() {
		if stop() {
			cl.Close()
			return
		}
		<-closed
	}
}

// produceAcknowledged writes records outside a transaction.
func (d *deployment) produceAcknowledged(cl *kgo.Client, records []*kgo.Record) error {
	results := cl.ProduceSync(d.alive, records...)
	for _, r := range results {
		if r.Err == nil {
			d.acknowledged([]*kgo.Record{r.Record})
		}
	}
	return results.FirstErr()
}

func (d *deployment) produce(random *rand.Rand) error {
	cl, err := testkit.NewClient(d.site.login, d.options...)
	if err != nil {
		return err
	}
	defer d.closeWhenKilled(cl)()
	return d.repeat(random, func() error {
		records := d.newRecords(random, d.input(), "p", 1+random.IntN(2))
		for _, topic := range d.extras {
			records = append(records, d.newRecords(random, topic, "p", 1)...)
		}
		return d.produceAcknowledged(cl, records)
	})
}

// abortedPrefix begins the values of a transaction that will be aborted.
const abortedPrefix = "aborted"

func (d *deployment) produceTransactions(random *rand.Rand) error {
	cl, err := testkit.NewClient(d.site.login, d.clientOptions(kgo.TransactionalID(d.prefix()+"producer"), kgo.TransactionTimeout(d.openFor+time.Minute))...)
	if err != nil {
		return err
	}
	defer d.closeWhenKilled(cl)()
	return d.repeat(random, func() error {
		if err := cl.BeginTransaction(); err != nil {
			return err
		}
		commit, prefix := true, "t"
		if random.IntN(10) == 0 {
			commit, prefix = false, abortedPrefix
		}
		records := d.newRecords(random, d.input(), prefix, 1+random.IntN(4))
		if err := cl.ProduceSync(d.alive, records...).FirstErr(); err != nil {
			return err
		}
		if random.IntN(8) == 0 {
			d.sleep(d.openFor)
		}
		records = append(records, d.newRecords(random, d.audit(), prefix, 1)...)
		if err := cl.ProduceSync(d.alive, records[len(records)-1]).FirstErr(); err != nil {
			return err
		}
		err := cl.EndTransaction(d.alive, kgo.TransactionEndTry(commit))
		if commit && err == nil {
			d.acknowledged(records)
		}
		return err
	})
}

// resultSeparator ends the input's value within the value of its result.
const resultSeparator = "/"

// process waits for input, and returns its results.
func (d *deployment) process(random *rand.Rand, poll func(context.Context) kgo.Fetches) (results []*kgo.Record, _ error) {
	fetches := poll(d.wanted)
	for r := range fetches.RecordsAll() {
		results = append(results, d.newRecords(random, d.output(), string(r.Value)+resultSeparator, 1)...)
	}
	return results, fetches.Err()
}

func (d *deployment) consumerOptions(more ...kgo.Opt) []kgo.Opt {
	return d.clientOptions(append(more, kgo.ConsumerGroup(d.group()), kgo.ConsumeTopics(d.input()), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
}

func (d *deployment) copyAtLeastOnce(random *rand.Rand) error {
	cl, err := testkit.NewClient(d.site.login, d.consumerOptions(kgo.DisableAutoCommit())...)
	if err != nil {
		return err
	}
	defer d.closeWhenKilled(cl)()
	return d.repeat(random, func() error {
		results, err := d.process(random, cl.PollFetches)
		if err != nil {
			return err
		}
		if err := d.produceAcknowledged(cl, results); err != nil {
			return err
		}
		return cl.CommitUncommittedOffsets(d.alive)
	})
}

func (d *deployment) copyExactlyOnce(random *rand.Rand) error {
	session, err := kgo.NewGroupTransactSession(testkit.Options(d.site.login, d.consumerOptions(kgo.TransactionalID(d.group()))...)...)
	if err != nil {
		return err
	}
	defer d.closeWhenKilled(session.Client())()
	// As Kafka Streams does, fence the previous instance before reading the offsets.
	if _, _, err := session.Client().ProducerID(d.alive); err != nil {
		return err
	}
	return d.repeat(random, func() error {
		results, err := d.process(random, session.PollFetches)
		if err != nil {
			return err
		}
		if err := session.Begin(); err != nil {
			return err
		}
		results = append(results, d.newRecords(random, d.changelog(), "s", 1)...)
		if err := session.ProduceSync(d.alive, results...).FirstErr(); err != nil {
			return err
		}
		committed, err := session.End(d.alive, kgo.TryCommit)
		if committed && err == nil {
			d.acknowledged(results)
		}
		return err
	})
}
