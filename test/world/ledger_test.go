package world

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/batch"
	"kagami/test/testkit"
)

// record is a committed record on one site. Its value is unique in the world.
type record struct {
	key, value    string
	partition     int32
	offset        int64
	epoch         int32 // of the leader, or -1 until a consumer has read it
	transactional bool
	written       time.Time // its timestamp
	known         time.Time // when the site acknowledged its commit, or a consumer first read it there
	purged        bool      // it is gone, because its owner deleted it
}

func (r record) String() string { return fmt.Sprintf("%s at %d@%d", r.value, r.partition, r.offset) }

func newRecord(r *kgo.Record) record {
	return record{
		key: string(r.Key), value: string(r.Value), partition: r.Partition, offset: r.Offset, epoch: r.LeaderEpoch,
		transactional: r.Attrs.IsTransactional(), written: r.Timestamp, known: time.Now(),
	}
}

// describe lists the first and last of some records.
func describe(records []record) string {
	if len(records) == 1 {
		return "1 record (" + records[0].String() + ")"
	}
	return fmt.Sprintf("%d records (%s to %s)", len(records), records[0], records[len(records)-1])
}

// partitionID is the same on all sites, and differs for a recreated topic.
type partitionID struct {
	topic     kadm.TopicID
	partition int32
}

// ledger has what clients were told about the records of one site.
type ledger struct {
	mu      *sync.Mutex                  // guards records, to which applications add
	records map[string]map[string]record // by topic and value
	// truncatable has the topics that a failback or --force may truncate. It is cleared when they are protected.
	truncatable map[string]bool
}

func newLedger() ledger {
	return ledger{new(sync.Mutex), map[string]map[string]record{}, map[string]bool{}}
}

// remember adds a record, or updates its position.
func (l ledger) remember(topic string, r record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.records[topic] == nil {
		l.records[topic] = map[string]record{}
	}
	if earlier, ok := l.records[topic][r.value]; ok {
		r.known = earlier.known
	}
	l.records[topic][r.value] = r
}

func (l ledger) forget(topic string, which func(record) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.records[topic], func(_ string, r record) bool { return which(r) })
	if len(l.records[topic]) == 0 {
		delete(l.records, topic)
	}
}

func (l ledger) knows(topic, value string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, known := l.records[topic][value]
	return known
}

func (l ledger) hasPurged(topic, value string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.records[topic][value].purged
}

// recordsOf returns a topic's records in the order of their timestamps.
func (l ledger) recordsOf(topic string) []record {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Values(l.records[topic]), func(a, b record) int {
		return cmp.Or(a.written.Compare(b.written), cmp.Compare(a.offset, b.offset))
	})
}

// knownTopics returns the topics with records whose names have the prefix, in order.
func (l ledger) knownTopics(prefix string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(l.records)), func(topic string) bool {
		return !strings.HasPrefix(topic, prefix)
	})
}

// contents is what consumers can read from a topic at one moment. The zero value is a missing topic.
type contents struct {
	topic        string
	id           kadm.TopicID
	readable     map[string]record // by value
	pending      map[string]record // by value; those from the last stable offset on, whose fate is open
	unavailable  map[int32]bool    // partitions without a leader
	start, end   map[int32]int64
	latest       map[keyInPartition]int64 // the offset of each key's last readable record
	hasDoomedKey bool
	doomed       int // the records and tombstones with that key, which readable leaves out
}

type keyInPartition struct {
	key       string
	partition int32
}

// has reports whether the topic still has r, or may have compacted it.
func (c contents) has(r record) bool {
	found, readable := c.readable[r.value]
	if readable && r.transactional { // only a record without a transaction can be appended again
		return found.partition == r.partition && found.offset == r.offset
	}
	latest, hasKey := c.latest[keyInPartition{r.key, r.partition}]
	compacted := isCompacted(c.topic) && hasKey && latest > r.offset
	_, pending := c.pending[r.value]
	return readable || compacted || pending || c.unavailable[r.partition]
}

// read consumes a topic from its start.
func (s *site) read(topic string) contents {
	c := contents{
		topic: topic, readable: map[string]record{}, pending: map[string]record{}, unavailable: map[int32]bool{},
		start: map[int32]int64{}, end: map[int32]int64{}, latest: map[keyInPartition]int64{},
	}
	detail, _ := s.topic(topic)
	c.id = detail.ID
	for p, partition := range detail.Partitions {
		if partition.Leader < 0 {
			c.unavailable[p] = true
			continue
		}
		var committed, pending []*kgo.Record
		testkit.Await(s.t, fmt.Sprintf("a read of %s-%d on %s", topic, p, s), func() (err error) {
			committed, pending, err = s.readPartition(&c, detail, p)
			return err
		})
		if len(committed) > 0 {
			s.checked(ruleDuplicate)
		}
		for _, r := range committed {
			if string(r.Key) == doomedKey {
				c.hasDoomedKey = r.Value != nil
				c.doomed++
				continue
			}
			if first, twice := c.readable[string(r.Value)]; twice {
				s.violate(violation{rule: ruleDuplicate, site: s, topic: topic}, "%s has %s and %s",
					topic, first, newRecord(r))
			}
			c.readable[string(r.Value)] = newRecord(r)
			c.latest[keyInPartition{string(r.Key), p}] = r.Offset
		}
		for _, r := range pending {
			c.pending[string(r.Value)] = newRecord(r)
		}
	}
	return c
}

// readPartition also notes the partition's range in c.
func (s *site) readPartition(c *contents, t kadm.TopicDetail, p int32) (committed, pending []*kgo.Record, _ error) {
	// A fetch below the log start does not say where that is.
	list := kmsg.NewPtrListOffsetsRequest()
	earliest := kmsg.NewListOffsetsRequestTopicPartition()
	earliest.Partition = p
	earliest.Timestamp = -2
	list.Topics = []kmsg.ListOffsetsRequestTopic{{
		Topic: t.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{earliest},
	}}
	listed, err := list.RequestWith(s.t.Context(), s.cl.SeedBrokers()[0])
	if err != nil {
		return nil, nil, err
	}
	first := listed.Topics[0].Partitions[0]
	if err := kerr.ErrorForCode(first.ErrorCode); err != nil {
		return nil, nil, err
	}
	committed, stable, err := s.fetch(t, p, first.Offset, true)
	if err == nil {
		pending, c.end[p], err = s.fetch(t, p, stable, false)
	}
	c.start[p] = first.Offset
	return committed, pending, err
}

// fetch returns the records from an offset to the end, and the offset after them.
func (s *site) fetch(
	t kadm.TopicDetail, p int32, offset int64, onlyCommitted bool,
) (records []*kgo.Record, next int64, _ error) {
	for {
		req := kmsg.NewPtrFetchRequest()
		wanted := kmsg.NewFetchRequestTopicPartition()
		wanted.Partition = p
		wanted.FetchOffset = offset
		wanted.PartitionMaxBytes = 8 << 20
		req.Topics = []kmsg.FetchRequestTopic{{
			Topic: t.Topic, TopicID: t.ID, Partitions: []kmsg.FetchRequestTopicPartition{wanted},
		}}
		options := kgo.ProcessFetchPartitionOpts{Offset: offset, Topic: t.Topic, Partition: p}
		if onlyCommitted {
			req.IsolationLevel, options.IsolationLevel = 1, kgo.ReadCommitted()
		}
		resp, err := req.RequestWith(s.t.Context(), s.cl.SeedBrokers()[0])
		if err != nil {
			return nil, 0, err
		}
		got, next := kgo.ProcessFetchPartition(options, &resp.Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
		if got.Err != nil || next <= offset {
			return records, offset, got.Err
		}
		records = append(records, got.Records...)
		offset = next
	}
}

// observe reads a topic and updates the ledger. It returns the records that are gone although nobody has
// purged them and compaction does not explain it.
func (s *site) observe(topic string) (now contents, gone []record) {
	known := s.recordsOf(topic) // before the read, because applications keep adding
	now = s.read(topic)
	var purged []record
	for _, r := range known {
		switch {
		case r.purged || now.has(r):
		case s.wasPurged(now, r) && (r.offset < now.start[r.partition] || s.hasExpired(r)):
			r.purged = true
			s.remember(topic, r)
			purged = append(purged, r)
		default:
			gone = append(gone, r)
		}
	}
	isGone := map[string]bool{}
	for _, r := range gone {
		isGone[r.value] = true
	}
	s.forget(topic, func(r record) bool { return isGone[r.value] })
	for _, r := range now.readable {
		s.remember(topic, r)
	}
	s.checkCommitted(now)
	s.checkPurged(topic, purged)
	return now, gone
}

func (w *world) wasPurged(c contents, r record) bool {
	return r.offset < w.purgedBelow[partitionID{c.id, r.partition}] || w.hasExpired(r)
}

func (w *world) hasExpired(r record) bool {
	return w.retention > 0 && time.Since(r.written) > w.retention
}

// notExported returns those of the records that kagami quarantine export does not print.
func (s *site) notExported(topic string, records []record, options string) []record {
	exported := contents{topic: topic, readable: map[string]record{}, latest: map[keyInPartition]int64{}}
	for line := range strings.Lines(s.runQuietly("", "quarantine export --topic "+topic+" "+options).out) {
		var r struct {
			Key, Value string
			Partition  int32
			Offset     int64
		}
		require.NoError(s.t, json.Unmarshal([]byte(line), &r))
		key := keyInPartition{r.Key, r.Partition}
		exported.readable[r.Value] = record{partition: r.Partition, offset: r.Offset}
		exported.latest[key] = max(exported.latest[key], r.Offset)
	}
	return slices.DeleteFunc(slices.Clone(records), exported.has)
}

// acceptsWrites reports whether a partition is writable, without changing its log. It produces a corrupt
// batch, which gets CORRUPT_MESSAGE from a writable partition and POLICY_VIOLATION from a read-only one.
func (s *site) acceptsWrites(t kadm.TopicDetail, p int32) (accepts bool) {
	corrupt := batch.Single(0, []byte("k"), []byte("probe"))
	corrupt[len(corrupt)-1]++
	testkit.Await(s.t, fmt.Sprintf("a probe of %s-%d on %s", t.Topic, p, s), func() error {
		req := kmsg.NewPtrProduceRequest()
		req.Topics = []kmsg.ProduceRequestTopic{{
			Topic: t.Topic, TopicID: t.ID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: p, Records: corrupt}},
		}}
		resp, err := req.RequestWith(s.t.Context(), s.cl.SeedBrokers()[0])
		if err != nil {
			return err
		}
		err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
		accepts = errors.Is(err, kerr.CorruptMessage)
		if accepts || errors.Is(err, kerr.PolicyViolation) {
			return nil
		}
		return err
	})
	return accepts
}

// offsets returns a group's committed offsets in a topic, by partition.
func (s *site) offsets(group, topic string) map[int32]int64 {
	offsets := map[int32]int64{}
	testkit.Await(s.t, fmt.Sprintf("the offsets of %s on %s", group, s), func() error {
		fetched, err := s.adm.FetchOffsets(s.t.Context(), group)
		for p, o := range fetched[topic] {
			offsets[p] = o.At
		}
		if errors.Is(err, kerr.GroupIDNotFound) {
			return nil
		}
		return cmp.Or(err, fetched.Error())
	})
	return offsets
}
