package quarantine

// The audit learns of a removal, and of the end of its entry, from a notice. That is a file which is written before
// the change, and deleted once the controller has recorded it. A crash can therefore repeat a notice, but not lose it.
// A notice that cannot be written stays in memory, because it must never hold up a failover or an eviction.

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"go.uber.org/zap"

	"kagami/internal/wakeup"
	"kagami/messages"
	"kagami/persistence"
)

const noticeSuffix = ".notice"

// These classify the removals for the audit.
var (
	// unaudited removals follow the source's retention and purges, or take no records from the partition.
	unaudited = []messages.RemovalReason{
		messages.RemovalSourceDeleted, messages.RemovalSourceGap, messages.RemovalTopicDeleted,
		messages.RemovalReplicaRepair, messages.RemovalStopMarkers,
	}
	// ofCopies remove records that another log has or has had, apart from those from [messages.Removal].LostFrom on.
	ofCopies = []messages.RemovalReason{
		messages.RemovalReversal, messages.RemovalReturn, messages.RemovalTargetRecopy, messages.RemovalRecopy,
		messages.RemovalMissedCompaction,
	}
	// deletions remove a log from its start.
	deletions = []messages.RemovalReason{
		messages.RemovalDeleteRecords, messages.RemovalDeleteTopic, messages.RemovalTopicRetired,
	}
)

// Notice is what the audit of a mirror has yet to record.
type Notice struct {
	Mirror   string `json:"mirror"`
	AtMillis int64  `json:"atMs"` // Unix time
	// By is the user whose request was sent to this node. It is zero for the work of a replica.
	By messages.Requester `json:"by,omitzero"`
	messages.RemovedRecords
}

func (n Notice) fileName() string {
	return n.ID + "." + cmp.Or(string(n.Fate), "removed") + noticeSuffix
}

// ObserveMirror records which mirror a topic belongs to, if any. key is the key of the topic's partition 0.
func (s *Store) ObserveMirror(topic string, key messages.PartitionKey, mirror string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.historyLocked(topic, key); h.Mirror != mirror {
		h.Mirror = mirror
		s.policies[topic] = h
		s.policiesDirty = true
	}
}

// mirrorOf returns the mirror of a partition, even if its topic has just been deleted, or "".
func (s *Store) mirrorOf(topic string, key messages.PartitionKey) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	key.Partition = 0
	if h := s.policies[topic]; h.Key == key {
		return h.Mirror
	}
	return ""
}

// Describe counts the records that are about to be removed without the quarantine, for [Store.Note]. It returns the
// zero value if the audit does not record that removal.
func (s *Store) Describe(log persistence.Log, r Request) Notice {
	mirror := cmp.Or(r.Mirror, s.mirrorOf(r.TopicPartition.Topic, r.Key))
	from := max(r.From, log.LogStart())
	to := min(r.To, log.End())
	reason := r.Removal.Reason
	// Without a report of an empty log, the audit could not tell it from one that nobody has counted.
	isIdle := from >= to && !reason.EndsTopic()
	if mirror == "" || isIdle || slices.Contains(unaudited, reason) {
		return Notice{}
	}
	n := Notice{Mirror: mirror, AtMillis: s.opts.Clock.Now().UnixMilli(), RemovedRecords: messages.RemovedRecords{
		ID: r.entryID(), Reason: reason, Requested: r.Removal.Principal != "",
		Cluster: r.Cluster, Namesake: r.Namesake,
		Topic: r.TopicPartition.Topic, Partition: r.TopicPartition.Partition, StartOffset: from, EndOffset: to,
	}}
	if n.IsEmpty() || (slices.Contains(ofCopies, reason) && r.Removal.LostFrom == 0) {
		return n
	}
	batchesMax := truncatedBatchesMax
	if slices.Contains(deletions, reason) {
		batchesMax = deletedBatchesMax
	}
	var reopenedErr error
	if r.Removal.LostFrom > from { // the new copy also lacks the COMMIT markers from there on
		from = r.Removal.LostFrom
		r.Reopened, reopenedErr = Reopened(log, from)
	}
	var reopened []transaction
	for _, t := range r.Reopened {
		reopened = append(reopened, transaction{t.ProducerID, t.FirstOffset, from})
		n.StartOffset = min(n.StartOffset, max(t.FirstOffset, log.LogStart()))
	}
	removed, removedErr := s.countCommitted(log, from, to, batchesMax)
	hidden, hiddenErr := s.countReopened(log, reopened)
	n.Records = removed + hidden
	n.AtLeast = removedErr != nil || hiddenErr != nil || reopenedErr != nil
	return n
}

// noteFate notes what is about to happen to an entry. If the audit lacks its removal, only a user's request is noted.
func (s *Store) noteFate(m manifest, fate messages.EntryFate, by messages.Requester) {
	n := m.Audit
	if n.Mirror == "" && by.Principal != "" {
		n.Mirror = s.mirrorOf(m.Topic, m.Key)
		n.RemovedRecords = messages.RemovedRecords{
			ID: m.ID, Quarantined: true, Reason: m.Reason, Topic: m.Topic, Partition: m.Partition,
			StartOffset: m.StartOffset, EndOffset: m.EndOffset, AtLeast: true,
		}
	}
	n.AtMillis = s.opts.Clock.Now().UnixMilli()
	n.Fate = fate
	n.By = by
	s.Note(n)
}

// NoteRestore notes that a user has restored an entry, if a read has reached its end at the offset next.
func (s *Store) NoteRestore(id string, next int64, by messages.Requester) {
	if m, exists := s.getEntry(id); exists && next >= m.EndOffset {
		s.noteFate(m, messages.EntryRestored, by)
	}
}

// Note stores a notice, in place of one with the same ID and fate. It ignores a notice without a mirror.
func (s *Store) Note(n Notice) {
	if n.Mirror == "" {
		return
	}
	defer s.noticeLocks.lock(n.ID)()
	if n.IsEmpty() { // it is not worth a sync, because its loss only makes a count inexact
		s.putNotice(n)
		return
	}
	var err error
	if !n.Quarantined { // otherwise the entry has created the directory
		err = s.makeDir("")
	}
	if err = errors.Join(err, s.writeJSON(filepath.Join(s.dir, n.fileName()), n)); err != nil {
		s.opts.Logger.Warn("cannot store an audit event about removed records; a crash now would lose it",
			zap.Error(err))
	}
	s.putNotice(n)
}

func (s *Store) loadNotice(name string) error {
	var n Notice
	if err := s.readJSON(filepath.Join(s.dir, name), &n); err != nil {
		return err
	}
	s.putNotice(n)
	return nil
}

func (s *Store) putNotice(n Notice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.notices[n.fileName()] = n
	wakeup.Send(s.noticed)
}

// Noticed returns a channel that receives a value when [Store.Notices] may have a new result.
func (s *Store) Noticed() <-chan struct{} { return s.noticed }

// Notices returns the notices to record, oldest first. It omits the end of an entry that has not been deleted yet.
func (s *Store) Notices() (due []Notice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.notices {
		if _, exists := s.entries[n.ID]; !exists || n.Fate == "" || n.Fate == messages.EntryRestored {
			due = append(due, n)
		}
	}
	slices.SortFunc(due, func(a, b Notice) int {
		return cmp.Or(cmp.Compare(a.AtMillis, b.AtMillis), cmp.Compare(a.Fate, b.Fate), cmp.Compare(a.ID, b.ID))
	})
	return due
}

// Forget deletes a notice that has been recorded, unless a newer one has replaced it.
func (s *Store) Forget(n Notice) error {
	defer s.noticeLocks.lock(n.ID)()
	s.mu.Lock()
	isCurrent := s.notices[n.fileName()] == n
	if isCurrent {
		delete(s.notices, n.fileName())
	}
	s.mu.Unlock()
	if !isCurrent {
		return nil
	}
	if err := s.opts.FS.RemoveAll(filepath.Join(s.dir, n.fileName())); err != nil {
		return fmt.Errorf("delete a recorded notice: %w", err)
	}
	return nil
}
