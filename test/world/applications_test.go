package world

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/test/testkit"
)

// deployment is one run of a team's producers, or of its copier. They have default client settings.
type deployment struct {
	*team
	route     *route
	options   []kgo.Opt
	extras    []string
	alive     context.Context // ends when the applications are killed
	wanted    context.Context // ends when they are asked to stop
	endAlive  context.CancelFunc
	endWanted context.CancelFunc
	finished  sync.WaitGroup

	mu sync.Mutex
	// carriedOver has the records, by topic, that were sent to one site and acknowledged by another.
	carriedOver map[string][]record
}

func (t *team) deploy() *deployment {
	d := &deployment{team: t, route: newRoute(t.name, t.home), carriedOver: map[string][]record{}}
	d.alive, d.endAlive = context.WithCancel(context.Background())
	d.wanted, d.endWanted = context.WithCancel(d.alive)
	d.options = []kgo.Opt{
		kgo.WithContext(d.alive), kgo.Dialer(d.route.dialer(func(s *site) string { return s.login })),
		kgo.SASL(scram.Auth{User: t.name, Pass: t.password}.AsSha256Mechanism()), kgo.MetadataMinAge(5 * time.Second),
		kgo.UnknownTopicRetries(4),
	}
	if t.version1 {
		d.options = append(d.options, kgo.MaxVersions(kversion.V3_6_0()))
	}
	if t.home.isUp() {
		d.extras = namesOf(t.home.topics(t.prefix() + "extra"))
	}
	return d
}

// stopTimeout is how long applications get to finish their work before they are killed.
const stopTimeout = 10 * time.Second

// askToStop, stop and kill do nothing if d is nil.
func (d *deployment) askToStop() {
	if d != nil {
		d.endWanted()
	}
}

// stop shuts the applications down, and reports whether they did so by themselves.
func (d *deployment) stop() (clean bool) {
	if d == nil {
		return true
	}
	d.endWanted()
	killer := time.AfterFunc(stopTimeout, d.kill)
	d.finished.Wait()
	clean = killer.Stop()
	d.kill()
	return clean
}

// kill ends the applications without letting them finish anything.
func (d *deployment) kill() {
	if d != nil {
		d.route.cut()
		d.endAlive()
		d.finished.Wait()
	}
}

// supervise runs an application, and runs it again whenever it fails.
func (d *deployment) supervise(name string, run func(*rand.Rand) error) {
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
	for burst := 0; d.wanted.Err() == nil; {
		if err := act(); err != nil {
			return err
		}
		pause := d.interval/2 + time.Duration(random.Int64N(int64(d.interval)))
		switch {
		case burst > 0:
			burst--
			pause /= 100
		case d.bursts && random.IntN(12) == 0:
			burst = 3 + random.IntN(8)
			pause *= 4
		}
		if q := d.quiet.Load(); time.Now().After(q.from) {
			pause = max(pause, min(time.Until(q.until), quietInterval))
		}
		d.sleep(pause)
	}
	return nil
}

// newRecords returns records with new values, which begin with prefix.
func (w *world) newRecords(random *rand.Rand, topic, prefix string, count int) (records []*kgo.Record) {
	for range count {
		records = append(records, &kgo.Record{
			Topic: topic, Key: fmt.Append(nil, "k", random.IntN(8)), Value: fmt.Append(nil, prefix, w.serial.Add(1)),
		})
	}
	return records
}

// acknowledged adds committed records to the ledger of the site that has just responded.
func (d *deployment) acknowledged(sentTo *site, records ...*kgo.Record) {
	s := d.route.site.Load()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range records {
		s.remember(r.Topic, newRecord(r))
		if s != sentTo {
			d.carriedOver[r.Topic] = append(d.carriedOver[r.Topic], newRecord(r))
		}
	}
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

// withClient calls act with a new client and with pauses, until it fails or the applications stop.
func (d *deployment) withClient(random *rand.Rand, options []kgo.Opt, act func(*kgo.Client) error) error {
	cl, err := testkit.NewClient(d.route.site.Load().login, slices.Concat(d.options, options)...)
	if err != nil {
		return err
	}
	defer d.closeWhenKilled(cl)()
	return d.repeat(random, func() error { return act(cl) })
}

// produceAcknowledged writes records outside a transaction.
func (d *deployment) produceAcknowledged(cl *kgo.Client, records []*kgo.Record) error {
	sentTo := d.route.site.Load()
	var responses sync.WaitGroup
	errs := make([]error, len(records))
	for i, r := range records {
		responses.Add(1)
		cl.Produce(d.alive, r, func(r *kgo.Record, err error) {
			defer responses.Done()
			errs[i] = err
			if err == nil {
				d.acknowledged(sentTo, r)
			}
		})
	}
	_ = cl.Flush(d.alive) // it ends the linger
	responses.Wait()
	return cmp.Or(errs...)
}

func (d *deployment) produce(random *rand.Rand) error {
	return d.withClient(random, nil, func(cl *kgo.Client) error {
		records := d.newRecords(random, d.input(), "p", 1+random.IntN(2))
		for _, topic := range d.extras {
			records = append(records, d.newRecords(random, topic, "p", 1)...)
		}
		if err := d.produceAcknowledged(cl, records); err != nil || !d.connector {
			return err
		}
		return d.produceAcknowledged(cl,
			d.newRecords(random, d.positions(), string(records[0].Value)+resultSeparator, 1))
	})
}

// produceInBatches adds records to an open transaction. If the workload says so, it sends them in several requests,
// between which other producers write.
func (d *deployment) produceInBatches(
	random *rand.Rand, cl *kgo.Client, txn *transaction, records []*kgo.Record,
) error {
	for left := random.IntN(d.batches + 1); len(records) > 0; left-- {
		size := max(1, len(records)/(left+1))
		if err := txn.produce(d.alive, cl, records[:size]); err != nil {
			return err
		}
		records = records[size:]
		if d.batches > 0 {
			d.sleep(time.Duration(random.IntN(300)) * time.Millisecond)
		}
	}
	return nil
}

// endTransaction commits or aborts with end, which reports whether it has committed.
func (d *deployment) endTransaction(txn *transaction, commit bool, end func() (bool, error)) error {
	if commit {
		txn.setOutcome(commitRequested)
	}
	committed, err := end()
	switch {
	case err != nil:
		return err
	case committed:
		txn.setOutcome(commitConfirmed)
		d.acknowledged(txn.site, txn.sent...)
	default:
		txn.setOutcome(aborted)
	}
	return nil
}

// inTransaction calls write in a transaction that has no offsets.
func (d *deployment) inTransaction(cl *kgo.Client, commit bool, write func(*transaction) error) error {
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	txn := d.beginTransaction(cl)
	if err := write(txn); err != nil {
		return err
	}
	return d.endTransaction(txn, commit, func() (bool, error) {
		return commit, cl.EndTransaction(d.alive, kgo.TransactionEndTry(commit))
	})
}

func (d *deployment) produceTransactions(random *rand.Rand, id string, withAudit bool) error {
	return d.withClient(random, []kgo.Opt{kgo.TransactionalID(id), kgo.TransactionTimeout(d.openFor + time.Minute)},
		func(cl *kgo.Client) error {
			return d.inTransaction(cl, random.IntN(10) > 0, func(txn *transaction) error {
				if err := d.produceInBatches(random, cl, txn,
					d.newRecords(random, d.input(), "t", 1+random.IntN(4))); err != nil {
					return err
				}
				if random.IntN(8) == 0 {
					d.sleep(d.openFor)
				}
				if !withAudit {
					d.sleep(time.Duration(random.Int64N(int64(2 * d.interval))))
					return nil
				}
				return d.produceInBatches(random, cl, txn,
					d.newRecords(random, d.audit(), "t", 1+random.IntN(d.batches+1)))
			})
		})
}

// resultSeparator ends the input's value within the value of its result.
const resultSeparator = "/"

// process waits for input, and returns its results.
func (d *deployment) process(
	random *rand.Rand, poll func(context.Context) kgo.Fetches,
) (results []*kgo.Record, _ error) {
	fetches := poll(d.wanted)
	for r := range fetches.RecordsAll() {
		results = append(results, d.newRecords(random, d.output(), string(r.Value)+resultSeparator, 1)...)
	}
	return results, fetches.Err()
}

func (d *deployment) consumerOptions(more ...kgo.Opt) []kgo.Opt {
	return append(more, kgo.ConsumerGroup(d.group()), kgo.ConsumeTopics(d.input()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()))
}

func (d *deployment) copyAtLeastOnce(random *rand.Rand) error {
	options := d.consumerOptions(kgo.DisableAutoCommit())
	if d.copier == resultsInTransactions {
		options = append(options, kgo.TransactionalID(d.group()))
	}
	return d.withClient(random, options, func(cl *kgo.Client) error {
		results, err := d.process(random, cl.PollFetches)
		switch {
		case err != nil:
		case d.copier == resultsInTransactions:
			err = d.inTransaction(cl, true, func(txn *transaction) error {
				return d.produceInBatches(random, cl, txn, results)
			})
		default:
			err = d.produceAcknowledged(cl, results)
		}
		if err != nil {
			return err
		}
		return cl.CommitUncommittedOffsets(d.alive)
	})
}

func (d *deployment) copyExactlyOnce(random *rand.Rand) error {
	session, err := kgo.NewGroupTransactSession(testkit.Options(d.route.site.Load().login,
		slices.Concat(d.options, d.consumerOptions(kgo.TransactionalID(d.group())))...)...)
	if err != nil {
		return err
	}
	cl := session.Client()
	defer d.closeWhenKilled(cl)()
	// As Kafka Streams does, fence the previous instance before reading the offsets.
	if _, _, err := cl.ProducerID(d.alive); err != nil {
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
		txn := d.beginTransaction(cl)
		if err := d.produceInBatches(random, cl, txn,
			append(results, d.newRecords(random, d.changelog(), "s", 1)...)); err != nil {
			return err
		}
		return d.endTransaction(txn, true, func() (bool, error) { return session.End(d.alive, kgo.TryCommit) })
	})
}
