//go:build integration

package main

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
	"kagami/test/nodetest"
)

// The oracle of TestRandomOperations. What it permits follows from the commands that were
// issued and from the contents of the logs. It never consults the server's removal reasons
// or last mirror epochs. A failure names one of these invariants:
//
//	durability   A record that was acknowledged by a site, or seen in its log, stays in that
//	             log or quarantine, unless compaction or a command on that site removed it.
//	removal      A record leaves a log only after --force, a failback, or its deletion on the source.
//	access       Only a stop makes a topic writable, and only an accepted start makes it read-only.
//	stop         Every stop ends with a successful write.
//	convergence  An unimpaired copy reaches MIRRORING with lag 0 and the source's records, or a justified hold.
//	no force     A drill and a failback need no --force.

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
	role        topicRole
	paused      bool
	stoppedAt   int  // serial number of the last stop
	mayExpire   bool // a short retention may have been copied from the source
	quarantined []loggedRecord
	partitions  [randomPartitions]partitionModel
	transaction *kgo.Client // producer with an open transaction
}

type partitionModel struct {
	log logContents // contents at the last read, plus the records acknowledged since

	// The following fields are reset whenever the mirror partition is found to equal its source.
	mayTruncate   bool  // --force or a failback was accepted
	deletedBelow  int64 // highest log start of the source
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

func (x *siteTopic) String() string { return x.name + " on " + x.site.name }

func (x *siteTopic) absent() bool        { return x.role == roleAbsent }
func (x *siteTopic) writable() bool      { return x.role == roleWritable }
func (x *siteTopic) isMirrorTopic() bool { return x.role == roleCopy }
func (x *siteTopic) shouldBeMirroring() bool {
	return x.isMirrorTopic() && !x.paused && x.site.canMirror()
}

func (x *siteTopic) hasHeldPartition() bool {
	return x.isMirrorTopic() && slices.ContainsFunc(x.partitions[:], func(p partitionModel) bool { return p.held })
}

func (x *siteTopic) permitTruncation() {
	for p := range x.partitions {
		x.partitions[p].mayTruncate = true
	}
}

func (x *siteTopic) markSourceDamaged() {
	for p := range x.partitions {
		x.partitions[p].sourceDamaged = true
	}
}

// updateModelAfterDataLoss makes the records that survived an injected data loss the partition's
// expected contents. Compaction may already have removed older values of the lost keys, so those
// may be missing too, even if the other cluster still has them.
func (x *siteTopic) updateModelAfterDataLoss(p int32) {
	left := x.readLog(p)
	x.partitions[p].log, x.peer.partitions[p].sourceDamaged = left, true
	if x.peer.updateModelIfDiscovered(); x.peer.absent() {
		return
	}
	for _, rec := range x.peer.readLog(p).records {
		if rec.offset < left.end && !x.isPresentOrCompacted(rec, left.records) {
			x.compactable[rec.value] = true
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

func (x *siteTopic) updateModelIfDiscovered() {
	if x.absent() && x.site.node.Store.Image().Topic(x.name) != nil {
		x.logf("(discovered %s)", x.name)
		x.role = roleCopy
	}
	if x.isMirrorTopic() && !x.peer.writable() {
		x.markSourceDamaged()
	}
}

// acceptsWrites reports whether a partition is writable, without changing its log. It produces a
// corrupt batch, which gets CORRUPT_MESSAGE from a writable partition and POLICY_VIOLATION from a
// read-only one.
func (x *siteTopic) acceptsWrites(p int32) (accepts bool) {
	corrupt := batch.Single(0, []byte("k"), []byte("probe"))
	corrupt[len(corrupt)-1]++
	nodetest.Await(x.t, fmt.Sprint("invariant access: probe ", x), func() error {
		_, err := x.produceBatch(p, corrupt)
		if accepts = errors.Is(err, kerr.CorruptMessage); accepts || errors.Is(err, kerr.PolicyViolation) {
			return nil
		}
		return err
	})
	return accepts
}

func (x *siteTopic) checkAccess() {
	for p := range int32(randomPartitions) {
		if !x.absent() && x.acceptsWrites(p) != x.writable() {
			x.t.Fatalf("invariant access: partition %d of %s changed to writable=%t without a request", p, x, !x.writable())
		}
	}
}

// checkRecords requires that each record that has disappeared since the last check was either
// compacted, or removed for a permitted reason and quarantined.
func (x *siteTopic) checkRecords() {
	if x.absent() {
		return
	}
	before := len(x.quarantined)
	for p := range int32(randomPartitions) {
		m, now := &x.partitions[p], x.readLog(p)
		m.deletedBelow = max(m.deletedBelow, x.peer.partitions[p].log.start)
		for _, rec := range m.log.records {
			if x.isPresentOrCompacted(rec, now.records) {
				continue
			}
			if !x.isMirrorTopic() || !m.mayTruncate && !x.mayExpire && rec.offset >= m.deletedBelow {
				x.t.Fatalf("invariant removal: %s lost %+v; its log now spans %d to %d", x, rec, now.start, now.end)
			}
			x.quarantined = append(x.quarantined, rec)
		}
		m.log = now
	}
	if removed := len(x.quarantined) - before; removed > 0 {
		x.logf("(%d record(s) left %s)", removed, x.name)
		x.checkQuarantine()
	}
}

// isPresentOrCompacted reports whether records contains rec, or compaction explains why it does not.
func (x *siteTopic) isPresentOrCompacted(rec loggedRecord, records []loggedRecord) bool {
	supersedes := func(o loggedRecord) bool {
		return o.partition == rec.partition && o.key == rec.key && o.offset > rec.offset
	}
	return slices.Contains(records, rec) || x.name == compactedTopic && (x.compactable[rec.value] || slices.ContainsFunc(records, supersedes))
}

func (x *siteTopic) checkQuarantine() {
	if len(x.quarantined) == 0 {
		return
	}
	nodetest.Await(x.t, "invariant durability", func() error {
		q, err := x.site.mirrors.ListQuarantine(x.t.Context(), x.name)
		if err != nil {
			return err
		}
		var kept []loggedRecord
		for _, e := range q.Entries {
			err = errors.Join(err, x.site.mirrors.ExportQuarantine(x.t.Context(), e, client.ReadUncommitted, func(r *kgo.Record) error {
				kept = append(kept, loggedRecord{r.Partition, r.Offset, string(r.Key), string(r.Value)})
				return nil
			}))
		}
		for _, rec := range x.quarantined {
			if !x.isPresentOrCompacted(rec, kept) {
				return errors.Join(fmt.Errorf("%+v left %s and is not in quarantine", rec, x), err)
			}
		}
		return err
	})
}

// awaitConvergence waits until every partition that is able to mirror either equals its source or
// is held for an operator.
func (r *randomRun) awaitConvergence() {
	for _, x := range r.topics {
		if !x.shouldBeMirroring() || x.peer.isMirrorTopic() {
			continue
		}
		for p := range int32(randomPartitions) {
			var hold messages.Hold
			nodetest.Await(r.t, fmt.Sprintf("invariant convergence: partition %d of %s", p, x), func() (err error) {
				hold, err = x.checkConverged(p)
				return err
			})
			x.checkRecords()
			if m := &x.partitions[p]; hold == "" {
				*m = partitionModel{log: m.log}
			} else if !m.held {
				x.logf("(%s-%d is held: %s)", x.name, p, hold)
				m.held = true
			}
		}
	}
}

func (x *siteTopic) status(p int32) (status client.DescribedPartition, _ error) {
	described, err := x.site.mirrors.DescribeClusterMirrors(x.t.Context(), []string{"m"}, client.DescribeOptions{})
	if err != nil {
		return status, err
	}
	for _, d := range described.Mirrors["m"].Partitions {
		if d.Topic == x.name && d.Partition == p {
			status = d
		}
	}
	return status, nil
}

func (x *siteTopic) checkConverged(p int32) (messages.Hold, error) {
	status, err := x.status(p)
	switch {
	case err != nil:
		return "", err
	case status.State == "STOPPED" && x.acceptsWrites(p):
		x.checkAccess()
	case status.Hold == messages.HoldLocalRecords: // the source may have changed after the start request was accepted
		return status.Hold, nil
	case status.Hold != "" && x.partitions[p].sourceDamaged:
		return status.Hold, nil
	case status.State == "MIRRORING" && status.Lag == 0 && !x.peer.absent():
		return "", x.compareWithSource(p)
	}
	return "", fmt.Errorf("status is %+v", status)
}

func (x *siteTopic) compareWithSource(p int32) error {
	ours, theirs := x.readLog(p), x.peer.readLog(p)
	covers := func(a, b logContents) bool {
		return !slices.ContainsFunc(b.records, func(rec loggedRecord) bool { return rec.offset >= a.start && !x.isPresentOrCompacted(rec, a.records) })
	}
	sameTopic := x.site.node.Store.Image().Topic(x.name).ID == x.peer.site.node.Store.Image().Topic(x.name).ID
	if !sameTopic || ours.end != theirs.end || ours.start < theirs.start || !covers(ours, theirs) || !covers(theirs, ours) {
		return fmt.Errorf("MIRRORING with lag 0, but the copy has %v and the source has %v (same topic id: %t)", ours, theirs, sameTopic)
	}
	return nil
}

// readLog returns a partition's data records, committed or not.
func (x *siteTopic) readLog(p int32) (c logContents) {
	var batches []byte
	nodetest.Await(x.t, fmt.Sprint("read ", x), func() error {
		replica, err := x.site.node.Replicas.Get(messages.TopicPartition{Topic: x.name, Partition: p})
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
			batches, at = append(batches, b...), max(at+1, chunk.NextOffset)
			chunk.Release()
			if err != nil {
				return err
			}
		}
		return nil
	})
	c.records = slices.DeleteFunc(x.decodeRecords(p, batches), func(rec loggedRecord) bool { return rec.offset < c.start })
	return c
}

// decodeRecords returns the data records in batches. It also marks the records of aborted
// transactions as removable by compaction.
func (x *siteTopic) decodeRecords(p int32, batches []byte) (records []loggedRecord) {
	for len(batches) > 0 {
		h, whole, rest, err := batch.Next(batches)
		require.NoError(x.t, err)
		if batches = rest; h.IsControl() {
			if marker, err := batch.ParseControl(whole); err == nil && marker.Type == batch.ControlAbort {
				for _, value := range x.produced[h.ProducerID] {
					x.compactable[value] = true
				}
			}
			continue
		}
		for rec, err := range batch.DecompressRecords(whole, 1<<20) {
			require.NoError(x.t, err)
			records = append(records, loggedRecord{p, rec.Offset, string(rec.Key), string(rec.Value)})
		}
	}
	return records
}
