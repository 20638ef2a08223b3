//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/cycle"
	"kagami/test/testkit"
)

// servicePace is the pause between the records of a service.
const servicePace = 500 * time.Millisecond

// service is a topic, its application, and what the [operator] knows about them. The application is a producer, and a
// consumer in a group that has the name of the topic.
type service struct {
	topic         string
	partitions    int32
	slow          bool // its consumer stays behind, so that an offset which is too high skips records
	transactional bool

	writer        *site           // where the writes belong
	heading       *site           // where a command is moving them, or nil
	runsOn        *site           // nil while the application is stopped
	paused        bool            // the application waits for the next move
	deletion      cycle.Condition // Mistake or Intended, from a deletion until the topic is protected again
	retired       bool            // nobody needs the topic
	mayBeUnlocked map[*site]bool  // the Kafka clusters that have taken its writes, and have not been locked since
	changedAt     time.Time       // of the last move or incident; a status that is complete only until then is outdated
	safeUntil     time.Time       // a status has called the records before this time protected
	lossFrom      time.Time       // the move in progress may give up the records after this time; zero if none
	arrivals      []*arrival      // the first is the creation of the topic
	losses        int             // how often an acknowledged record has gone missing

	end   func(leaveGroup bool) // stops the running application
	stall chan struct{}         // makes the producer leave its transaction open

	// While the producer runs, nothing else uses these.
	sent        int
	unanswered  int            // the records that may be committed, although they were not acknowledged
	uncommitted []placedRecord // of the transactions that it has aborted or left open

	mu        sync.Mutex // guards the rest, which the application changes
	acked     []*serviceRecord
	processed map[placedRecord]bool
	rejection error // the first write that failed
}

// serviceRecord is an acknowledged record, with the reasons for which it may be missing. In a transaction, the
// acknowledgement is that of the commit.
type serviceRecord struct {
	record    placedRecord
	from      *site
	at        time.Time
	missing   bool // the topic lacked it after the last move or intended deletion
	givenUp   bool // it may be in the quarantine instead of the topic
	unwanted  bool // it must not be in the topic
	destroyed bool // an incident may have deleted its only copy
}

// mark calls change for the records that were acknowledged after a time.
func (s *service) mark(after time.Time, change func(*serviceRecord)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.acked {
		if r.at.After(after) {
			change(r)
		}
	}
}

func (o *operator) clientOf(c *site, opts ...kgo.Opt) *kgo.Client {
	address := c.address
	if c == o.kagami {
		address = o.bootstrap()
	}
	if o.withACLs() {
		address = strings.Replace(address, o.bootstrap(), o.secured, 1)
		opts = append(opts, loginAs(applicationUser))
	}
	// The kit's frequent refreshes would keep a core busy during an outage.
	own := []kgo.Opt{kgo.MetadataMinAge(servicePace), kgo.RecordPartitioner(kgo.ManualPartitioner())}
	// franz-go otherwise takes a broker that stops during a connection's first request for one that requires SASL.
	own = append(own, kgo.AlwaysRetryEOF())
	return testkit.Client(o.t, address, slices.Concat(c.options, own, opts)...)
}

// start runs the application where the writes belong.
func (o *operator) start(s *service) {
	o.logf("%s starts on %s", s.topic, s.writer.Name)
	life, crash := context.WithCancel(o.ctx)
	cl := o.clientOf(s.writer, kgo.WithContext(life), kgo.ConsumerGroup(s.topic), kgo.ConsumeTopics(s.topic),
		kgo.DisableAutoCommit(), kgo.SessionTimeout(10*time.Second), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	ctx, cancel := context.WithCancel(life)
	s.runsOn = s.writer
	var running sync.WaitGroup
	if s.transactional {
		running.Go(func() { o.transact(ctx, life, s) })
	} else {
		running.Go(func() { s.produce(ctx, cl) })
	}
	running.Go(func() { s.consume(ctx, cl) })
	s.end = func(leaveGroup bool) {
		defer crash()
		cancel()
		if !leaveGroup {
			crash()
			cl.Close()
		}
		running.Wait()
		cl.Close()
	}
}

func (s *service) stop(leaveGroup bool) {
	if s.runsOn != nil {
		s.end(leaveGroup)
		s.runsOn = nil
	}
}

// pause stops the application until its topic has moved.
func (s *service) pause() {
	s.stop(true)
	s.paused = true
}

func (s *service) produce(ctx context.Context, cl *kgo.Client) {
	for ctx.Err() == nil {
		if record, err := s.send(ctx, cl); err == nil {
			s.acknowledge(record)
		} else if ctx.Err() == nil {
			s.reject(err)
		} else {
			s.unanswered++
		}
		paceService(ctx, servicePace)
	}
}

// send writes a record to the next partition.
func (s *service) send(ctx context.Context, cl *kgo.Client) (placedRecord, error) {
	s.sent++
	r := &kgo.Record{Topic: s.topic, Partition: int32(s.sent) % s.partitions, Value: fmt.Append(nil, s.sent)}
	err := cl.ProduceSync(ctx, r).FirstErr()
	return place(s.topic, r), err
}

func (s *service) acknowledge(records ...placedRecord) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		s.acked = append(s.acked, &serviceRecord{record: r, from: s.runsOn, at: time.Now()})
	}
}

func (s *service) reject(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rejection == nil {
		s.rejection = fmt.Errorf("%s has rejected the application of %s: %w", s.runsOn.Name, s.topic, err)
	}
}

// paceService pauses an application until d has passed or ctx has ended.
func paceService(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

func (s *service) consume(ctx context.Context, cl *kgo.Client) {
	limit := 100
	if s.slow {
		limit = 1
	}
	for ctx.Err() == nil {
		records := cl.PollRecords(ctx, limit).Records()
		s.mu.Lock()
		for _, r := range records {
			s.processed[place(s.topic, r)] = true
		}
		s.mu.Unlock()
		_ = cl.CommitRecords(ctx, records...) // a failure only repeats work
		paceService(ctx, 2*servicePace)
	}
}

// awaitWrites waits until each running application has written to all of its partitions.
func (o *operator) awaitWrites() {
	since := time.Now()
	for _, s := range o.services {
		testkit.Eventually(o.t, func() bool {
			o.requireNoRejection(s)
			var written int32
			s.mark(since, func(*serviceRecord) { written++ })
			return s.runsOn == nil || written >= s.partitions
		}, "writes to %s", s.topic)
	}
}

// moveApplications starts each application where its writes belong.
func (o *operator) moveApplications() {
	for _, s := range o.live() {
		mustWait := s.paused || s.writer.dead || o.stayOn != nil || o.holdsStarts
		if mustWait || s.runsOn == s.writer {
			continue
		}
		s.stop(true)
		if !s.lossFrom.IsZero() {
			s.mark(s.lossFrom, func(r *serviceRecord) { r.givenUp = true })
			s.lossFrom = time.Time{}
		}
		if s.lastArrival().on != s.writer {
			o.noteArrival(s)
		}
		o.start(s)
	}
}

// addService creates a topic on c, and starts its application.
func (o *operator) addService(c *site, topic string) *service {
	n := len(o.services)
	s := &service{
		topic: topic, partitions: int32(1 + n%2), slow: o.random.IntN(2) == 0,
		transactional: o.withTransactions && n != 2, stall: make(chan struct{}),
		arrivals: []*arrival{{on: c}},
		writer:   c, mayBeUnlocked: map[*site]bool{}, processed: map[placedRecord]bool{},
	}
	o.services = append(o.services, s)
	o.t.Cleanup(func() { s.stop(false) })
	o.grant(s)
	o.createTopicOf(s)
	return s
}

// createTopicOf creates the topic where the writes belong, and starts its application.
func (o *operator) createTopicOf(s *service) {
	testkit.CreateTopic(o.t, s.writer.cl, s.topic, s.partitions, 1)
	s.paused = false
	s.changedAt = time.Now()
	o.start(s)
	o.awaitWrites()
}

// deleteTopicOf stops the application, and deletes the topic where the writes belong.
func (o *operator) deleteTopicOf(s *service, why cycle.Condition) {
	o.logf("%s is deleted on %s (%s)", s.topic, s.writer.Name, why)
	s.pause()
	_, err := s.writer.Admin.DeleteTopic(o.ctx, s.topic)
	require.NoError(o.t, err)
	testkit.Eventually(o.t, func() bool {
		_, err := s.writer.Topic(o.ctx, s.topic)
		return errors.Is(err, kerr.UnknownTopicOrPartition)
	}, "the deletion of %s", s.topic)
	s.deletion = why
	if !o.isProtected(s) {
		s.lastArrival().isUncomparable = true
	}
	s.changedAt = time.Now()
	s.mark(s.safeUntil, func(r *serviceRecord) { r.destroyed = r.destroyed || r.from == s.writer })
	if why == cycle.Intended {
		s.discard(time.Time{})
		s.mark(time.Time{}, func(r *serviceRecord) {
			if !r.missing {
				s.losses++
			}
			r.missing = true
		})
	}
}

// discard notes that the records after a time must leave the topic.
func (s *service) discard(after time.Time) {
	s.mark(after, func(r *serviceRecord) {
		r.givenUp = true
		r.unwanted = true
	})
}
