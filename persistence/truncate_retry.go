package persistence

import "fmt"

// pendingTruncation is a truncation that recorded its intent and then ran out of disk space.
// Readers already see the truncated log. Writes are rejected until the call is repeated or the log
// is reopened.
type pendingTruncation struct {
	restart bool // the call was RestartAt rather than Truncate
	offset  int64
	result  Truncation
	finish  func() error // idempotent
}

// finishLocked completes u, or keeps it for a retry if the disk is full. The caller holds writeMu
// and flushMu.
func (l *segmentLog) finishLocked(u *pendingTruncation) error {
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
	return l.fail(fmt.Errorf("truncation to offset %d is incomplete: %w", u.offset, err))
}

// resumeTruncation completes a pending truncation, if there is one. same reports that it had the
// given arguments, in which case its result is returned. The caller holds writeMu.
func (l *segmentLog) resumeTruncation(restart bool, offset int64) (result Truncation, same bool, err error) {
	l.flushMu.Lock()
	defer l.flushMu.Unlock()
	u := l.unfinished
	if u == nil || l.readable() != nil {
		return Truncation{}, false, nil
	}
	if err := l.finishLocked(u); err != nil {
		return Truncation{}, false, fmt.Errorf("%s: %w", l.info.TopicPartition, err)
	}
	if u.restart != restart || u.offset != offset {
		return Truncation{}, false, nil
	}
	return u.result, true, nil
}
