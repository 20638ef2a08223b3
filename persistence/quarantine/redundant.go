package quarantine

import (
	"errors"

	"kagami/messages"
)

// LogState describes the log of a replica that is complete.
type LogState struct {
	Lineage int64 // see [Request]
	End     int64
	Mode    messages.Mode
	// CaughtUp means that the copy has reached the source's end, which only the leader knows. Until then, a compacted
	// log lacks the keys whose latest record is still to come, whatever its own end.
	CaughtUp bool
}

func (m *manifest) awaitsCopy() bool {
	return m.Reason.BecomesRedundant() && !m.Redundant && !m.Interrupted
}

// AwaitingCopy returns the partitions for which [Store.ObserveCopy] must be called.
func (s *Store) AwaitingCopy() map[messages.PartitionKey]bool {
	return s.partitionsWith((*manifest).awaitsCopy)
}

// ObserveCopy durably marks a partition's entries as redundant once mirroring has brought their records back. After a
// stop, an offset jump and new records can take those offsets, so the log's end no longer proves anything. The log
// must not be truncated during the call.
func (s *Store) ObserveCopy(key messages.PartitionKey, log LogState) (err error) {
	for _, candidate := range s.entriesOf(key, (*manifest).awaitsCopy) {
		unlock := s.lockEntry(candidate.ID)
		// With the same lineage, the log has yet to be truncated.
		if m, _ := s.getEntry(candidate.ID); m.awaitsCopy() && m.Lineage != log.Lineage {
			m.Redundant = log.Mode == messages.ModeMirroring && log.CaughtUp && log.End >= m.EndOffset
			m.Interrupted = log.Mode == messages.ModeWritable
			if !m.awaitsCopy() {
				err = errors.Join(err, s.saveManifest(&m))
			}
		}
		unlock()
	}
	return err
}
