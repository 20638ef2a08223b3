//go:build integration

package cli

import (
	"errors"
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/testkit"
)

// This file checks the invariants of TestRandomOperations. It derives the permitted outcomes from
// the commands that were issued and from the contents of the logs, and never relies on the server's
// own removal reasons or last mirror epochs. A failure names one of these invariants:
//
//	durability   A record that was acknowledged by a cluster, or seen in its log, stays in that
//	             log or quarantine, unless compaction or a command on that cluster removed it. A
//	             full disk may evict the records that the source has deleted.
//	removal      A record leaves a log only after --force, a failback, or its deletion on the source.
//	access       Only a stop makes a topic writable, and only an accepted start makes it read-only.
//	stop         Every stop ends with a successful write.
//	convergence  Without faults, a mirror partition catches up with its source, or halts for a valid reason.
//	no force     A failback, or a restart after a failover without local writes, needs no --force.

type topicRole int8

const (
	roleAbsent topicRole = iota
	roleWritable
	roleCopy
)

// siteTopic is a topic on one of the two clusters. peer is the topic of the same name on the other
// cluster.
type siteTopic struct {
	*randomRun
	site *randomSite
	name string
	peer *siteTopic
	topicModel
}

// topicModel is the state that the test expects a topic to have. Deleting the topic resets it.
type topicModel struct {
	role   topicRole
	paused bool
	// stoppedAt is the value of the counter randomRun.serial when mirroring of this topic was last
	// stopped. Comparing it between the clusters shows which one failed over more recently.
	stoppedAt   int
	mayExpire   bool // records may expire, because the mirror may have copied retention.ms=1 from the source
	quarantined []loggedRecord
	// Also quarantined, but deleted on the source and therefore kept only while the disk has room.
	evictable   []loggedRecord
	partitions  [randomPartitions]partitionModel
	transaction *kgo.Client // producer with an open transaction
}

type partitionModel struct {
	log logContents // contents at the last read, plus the records acknowledged since

	// The following fields are reset whenever the test finds the mirror partition equal to its
	// source.
	mayTruncate   bool  // the log may be truncated, because a --force request or a failback was accepted
	deletedBelow  int64 // the source has deleted the records below this offset, so the mirror may too
	sourceDamaged bool  // the source lost records, was deleted, or is itself a mirror topic
	held          bool
}

// loggedRecord is a data record. Its value is unique within a run.
type loggedRecord struct {
	partition  int32
	offset     int64
	key, value string
}

type logContents struct {
	start, end int64
	records    []loggedRecord
}

func (s *siteTopic) String() string { return s.name + " on " + s.site.name }

func (s *siteTopic) absent() bool        { return s.role == roleAbsent }
func (s *siteTopic) writable() bool      { return s.role == roleWritable }
func (s *siteTopic) isMirrorTopic() bool { return s.role == roleCopy }
func (s *siteTopic) shouldBeMirroring() bool {
	return s.isMirrorTopic() && !s.paused && s.site.canMirror()
}

func (s *siteTopic) hasHeldPartition() bool {
	return s.isMirrorTopic() && slices.ContainsFunc(s.partitions[:], func(p partitionModel) bool { return p.held })
}

func (s *siteTopic) permitTruncation() {
	for p := range s.partitions {
		s.partitions[p].mayTruncate = true
	}
}

func (s *siteTopic) markSourceDamaged() {
	for p := range s.partitions {
		s.partitions[p].sourceDamaged = true
	}
}

// updateModelAfterDataLoss sets the partition's expected contents to the records that survived an
// injected data loss. Compaction may have removed an older record in favor of one that is now lost.
// Such older records are marked as allowed to be missing, even if the other cluster still has them.
func (s *siteTopic) updateModelAfterDataLoss(p int32) {
	left := s.readLog(p)
	s.partitions[p].log = left
	s.peer.partitions[p].sourceDamaged = true
	s.peer.updateModelIfDiscovered()
	if s.peer.absent() {
		return
	}
	for _, rec := range s.peer.readLog(p).records {
		if rec.offset < left.end && !s.isPresentOrCompacted(rec, left.records) {
			s.compactable[rec.value] = true
		}
	}
}

func (r *randomRun) checkInvariants() {
	for _, x := range r.topics {
		x.updateModelIfDiscovered()
		x.checkAccess()
		x.checkRecords()
	}
}

func (s *siteTopic) updateModelIfDiscovered() {
	if s.absent() && s.site.image().Topic(s.name) != nil {
		s.logf("(discovered %s)", s.name)
		s.role = roleCopy
	}
	if s.isMirrorTopic() && !s.peer.writable() {
		s.markSourceDamaged()
	}
}

// acceptsWrites reports whether a partition is writable, without changing its log. It produces a
// corrupt batch, which gets CORRUPT_MESSAGE from a writable partition and POLICY_VIOLATION from a
// read-only one.
func (s *siteTopic) acceptsWrites(p int32) (accepts bool) {
	corrupt := batch.Single(0, []byte("k"), []byte("probe"))
	corrupt[len(corrupt)-1]++
	testkit.Await(s.t, fmt.Sprint("invariant access: probe ", s), func() error {
		_, err := s.produceBatch(p, corrupt)
		if accepts = errors.Is(err, kerr.CorruptMessage); accepts || errors.Is(err, kerr.PolicyViolation) {
			return nil
		}
		return err
	})
	return accepts
}

func (s *siteTopic) checkAccess() {
	for p := range int32(randomPartitions) {
		if !s.absent() && s.acceptsWrites(p) != s.writable() {
			s.t.Fatalf("invariant access: partition %d of %s changed to writable=%t without a request",
				p, s, !s.writable())
		}
	}
}

// checkRecords requires that each record that has disappeared since the last check was either
// compacted, or removed for a permitted reason and quarantined.
func (s *siteTopic) checkRecords() {
	if s.absent() {
		return
	}
	removed := 0
	for p := range int32(randomPartitions) {
		m := &s.partitions[p]
		now := s.readLog(p)
		m.deletedBelow = max(m.deletedBelow, s.peer.partitions[p].log.start)
		for _, rec := range m.log.records {
			if s.isPresentOrCompacted(rec, now.records) {
				continue
			}
			if !s.isMirrorTopic() || (!m.mayTruncate && !s.mayExpire && rec.offset >= m.deletedBelow) {
				s.t.Fatalf("invariant removal: %s lost %+v; its log now spans %d to %d", s, rec, now.start, now.end)
			}
			removed++
			if s.mayExpire || rec.offset < m.deletedBelow {
				s.evictable = append(s.evictable, rec)
			} else {
				s.quarantined = append(s.quarantined, rec)
			}
		}
		m.log = now
	}
	if removed > 0 {
		s.logf("(%d records left %s)", removed, s.name)
		s.checkQuarantine()
	}
}

// isPresentOrCompacted reports whether records contains rec, or compaction explains why it does not.
func (s *siteTopic) isPresentOrCompacted(rec loggedRecord, records []loggedRecord) bool {
	supersedes := func(o loggedRecord) bool {
		return o.partition == rec.partition && o.key == rec.key && o.offset > rec.offset
	}
	return slices.Contains(records, rec) ||
		(s.name == compactedTopic && (s.compactable[rec.value] || slices.ContainsFunc(records, supersedes)))
}

func (s *siteTopic) checkQuarantine() {
	want := s.quarantined
	if !s.site.evicts {
		want = slices.Concat(want, s.evictable)
	}
	if len(want) == 0 {
		return
	}
	testkit.Await(s.t, "invariant durability", func() error {
		q, err := s.site.mirrors.ListQuarantine(s.t.Context(), s.name)
		if err != nil {
			return err
		}
		var kept []loggedRecord
		for _, e := range q.Entries {
			err = errors.Join(err, s.site.mirrors.ExportQuarantine(s.t.Context(), e, client.ReadUncommitted,
				func(r *kgo.Record) error {
					kept = append(kept, loggedRecord{r.Partition, r.Offset, string(r.Key), string(r.Value)})
					return nil
				}))
		}
		for _, rec := range want {
			if !s.isPresentOrCompacted(rec, kept) {
				return errors.Join(fmt.Errorf("%+v left %s and is not in quarantine", rec, s), err)
			}
		}
		return err
	})
}

// awaitConvergence waits until every partition that is able to mirror either equals its source or
// has halted to wait for an operator's decision.
func (r *randomRun) awaitConvergence() {
	for _, x := range r.topics {
		if !x.shouldBeMirroring() || x.peer.isMirrorTopic() {
			continue
		}
		for p := range int32(randomPartitions) {
			var hold messages.Hold
			testkit.Await(r.t, fmt.Sprintf("invariant convergence: partition %d of %s", p, x), func() (err error) {
				hold, err = x.checkConverged(p)
				return err
			})
			x.checkRecords()
			m := &x.partitions[p]
			if hold == "" {
				was := *m
				*m = (partitionModel{log: m.log})
				if m.log.start < x.peer.partitions[p].log.start {
					m.deletedBelow = was.deletedBelow // the purge is still held back
				}
			} else if !m.held {
				x.logf("(%s-%d is held: %s)", x.name, p, hold)
				m.held = true
			}
		}
	}
}

func (s *siteTopic) status(p int32) (status client.DescribedPartition, _ error) {
	described, err := s.site.mirrors.DescribeClusterMirrors(s.t.Context(), []string{"m"}, client.DescribeOptions{})
	if err != nil {
		return status, err
	}
	for _, d := range described.Mirrors["m"].Partitions {
		if d.Topic == s.name && d.Partition == p {
			status = d
		}
	}
	return status, nil
}

func (s *siteTopic) checkConverged(p int32) (messages.Hold, error) {
	status, err := s.status(p)
	switch {
	case err != nil:
		return "", err
	case status.State == "STOPPED" && s.acceptsWrites(p):
		s.checkAccess()
	// A partition may always halt because it has local records that the source lacks: the source
	// may have changed since --start checked it.
	case status.Hold == messages.HoldLocalRecords:
		return status.Hold, nil
	case status.Hold != "" && s.partitions[p].sourceDamaged:
		return status.Hold, nil
	case status.State == "MIRRORING" && status.Lag == 0 && !s.peer.absent():
		return "", s.compareWithSource(p)
	}
	return "", fmt.Errorf("status is %+v", status)
}

func (s *siteTopic) compareWithSource(p int32) error {
	ours := s.readLog(p)
	theirs := s.peer.readLog(p)
	covers := func(a, b logContents) bool {
		return !slices.ContainsFunc(b.records, func(rec loggedRecord) bool {
			return rec.offset >= a.start && !s.isPresentOrCompacted(rec, a.records)
		})
	}
	sameTopic := s.site.image().Topic(s.name).ID == s.peer.site.image().Topic(s.name).ID
	if !sameTopic || ours.end != theirs.end || (ours.start < theirs.start && !s.site.mayHoldPurges()) ||
		!covers(ours, theirs) || !covers(theirs, ours) {
		return fmt.Errorf("MIRRORING with lag 0, but the copy has %v and the source has %v (same topic id: %t)",
			ours, theirs, sameTopic)
	}
	return nil
}

// mayHoldPurges reports whether the site has a partition that cannot follow its source. The log start
// of the others then waits for it.
func (s *randomSite) mayHoldPurges() bool {
	return slices.ContainsFunc(s.topics, func(x *siteTopic) bool {
		return x.isMirrorTopic() && (!x.shouldBeMirroring() || x.peer.isMirrorTopic())
	}) ||
		slices.ContainsFunc(s.topics, (*siteTopic).isHalted)
}

func (s *siteTopic) isHalted() bool {
	for p := range int32(randomPartitions) {
		if status, err := s.status(p); err == nil && status.Hold != "" {
			return true
		}
	}
	return false
}

// readLog returns a partition's data records, committed or not.
func (s *siteTopic) readLog(p int32) (c logContents) {
	var batches []byte
	testkit.Await(s.t, fmt.Sprint("read ", s), func() error {
		replica, err := s.site.leader(messages.TopicPartition{Topic: s.name, Partition: p})
		if err != nil {
			return err
		}
		log := replica.Log()
		c.start, c.end, batches = log.LogStart(), log.End(), nil
		for at := c.start; at < c.end; {
			chunk, err := log.Read(at, 1<<20, c.end, true)
			if err != nil {
				return err
			}
			b, err := chunk.ReadAll()
			batches = append(batches, b...)
			at = max(at+1, chunk.NextOffset)
			chunk.Release()
			if err != nil {
				return err
			}
		}
		return nil
	})
	c.records = slices.DeleteFunc(s.decodeRecords(p, batches), func(rec loggedRecord) bool {
		return rec.offset < c.start
	})
	return c
}

// decodeRecords returns the data records in batches. It also marks the records of aborted
// transactions as removable by compaction.
func (s *siteTopic) decodeRecords(p int32, batches []byte) (records []loggedRecord) {
	for len(batches) > 0 {
		h, whole, rest, err := batch.Next(batches)
		require.NoError(s.t, err)
		batches = rest
		if h.IsControl() {
			if marker, err := batch.ParseControl(whole); err == nil && marker.Type == batch.ControlAbort {
				for _, value := range s.produced[h.ProducerID] {
					s.compactable[value] = true
				}
			}
			continue
		}
		for rec, err := range batch.DecompressRecords(whole, 1<<20) {
			require.NoError(s.t, err)
			records = append(records, loggedRecord{p, rec.Offset, string(rec.Key), string(rec.Value)})
		}
	}
	return records
}
