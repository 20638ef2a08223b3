package persistence

import "fmt"

// pendingTruncation is a truncation that was marked as in progress in the state file and then ran
// out of disk space. Readers already see the truncated log. Writes are rejected until the call is
// repeated or the log is reopened.
type pendingTruncation struct {
	restart bool // the call was RestartAt rather than Truncate
	offset  int64
	result  Truncation
	finish  func() error // performs the remaining disk changes; safe to call again after a failure
}

// finishTruncationLocked performs the remaining disk changes of the truncation u. On any error the
// log rejects writes. If the disk was full, u is kept for a retry. The caller holds writeMu and
// flushMu.
func (l *segmentLog) finishTruncationLocked(u *pendingTruncation) error {
	l.mu.Lock()
	l.failure = nil
	l.mu.Unlock()
	l.unfinished = nil
	err := u.finish()
	if err == nil {
		return nil
	}
	if isRetriableWrite(err) {
		l.unfinished = u
	}
	return l.markFailed(fmt.Errorf("truncation to offset %d is incomplete: %w", u.offset, err))
}

// resumeTruncation completes a truncation that ran out of disk space, if there is one. If that
// truncation had the given arguments, isRetry is true and its result is returned. The caller holds
// writeMu.
func (l *segmentLog) resumeTruncation(restart bool, offset int64) (result Truncation, isRetry bool, err error) {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	u := l.unfinished
	if u == nil || l.checkOpen() != nil {
		return Truncation{}, false, nil
	}
	if err := l.finishTruncationLocked(u); err != nil {
		return Truncation{}, false, fmt.Errorf("%s: %w", l.info.TopicPartition, err)
	}
	if u.restart != restart || u.offset != offset {
		return Truncation{}, false, nil
	}
	return u.result, true, nil
}
