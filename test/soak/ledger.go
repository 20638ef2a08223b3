package soak

import (
	"errors"
	"fmt"
	"sync"
)

var (
	errLost        = errors.New("an acknowledged or partly visible write is missing")
	errUncommitted = errors.New("a record of an aborted or open transaction is visible")
	errUnexpected  = errors.New("a record is duplicated, reordered or was never sent")
	errMoved       = errors.New("a record is not at its acknowledged offset")
)

// write is a set of records that must become visible together or not at all. It is either a
// transaction or a single record of a non-transactional producer. If the producer gets no response,
// the write may or may not become visible.
type write struct {
	allowed  bool   // the records may be read, because the commit was requested or none is needed
	required bool   // all records must be read, because the write was acknowledged or partly read
	missing  *entry // a record of this write that the consumer skipped, if any
}

// lane identifies the records of one producer in one partition, which must stay in order.
type lane struct {
	producer  int
	partition int32
}

// entry is a record that a producer has sent.
type entry struct {
	lane
	write  *write
	number uint64 // unique within the ledger, and increasing
	offset int64  // -1 until the record is acknowledged or read
}

// ledger checks the records that a read_committed consumer reads against the acknowledgements that
// producers received. A record may be read before or after its acknowledgement arrives. A ledger is
// safe for concurrent use.
type ledger struct {
	mu     sync.Mutex
	last   uint64
	unread map[lane][]*entry
}

func newLedger() *ledger { return &ledger{unread: map[lane][]*entry{}} }

// send registers a record before it is produced.
func (l *ledger) send(w *write, to lane) *entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last++
	e := &entry{lane: to, write: w, number: l.last, offset: -1}
	l.unread[to] = append(l.unread[to], e)
	return e
}

// stored registers the offset that the produce response reported for a record.
func (l *ledger) stored(e *entry, offset int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return e.setOffset(offset)
}

// committing registers that the consumer may now see the records of w. Call it before requesting
// the commit, because the consumer may see the records before the response arrives.
func (l *ledger) committing(w *write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w.allowed = true
}

// acknowledged registers that a write has succeeded. It returns an error if the consumer has
// already skipped one of the write's records.
func (l *ledger) acknowledged(w *write) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	w.required = true
	return w.check()
}

// read registers a consumed record, and returns an error if the record is unexpected, uncommitted
// or at the wrong offset. Earlier unread records of the same producer and partition count as
// skipped, because they can no longer arrive in order.
func (l *ledger) read(from lane, number uint64, offset int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.skipLocked(from, number); err != nil {
		return err
	}
	unread := l.unread[from]
	if len(unread) == 0 || unread[0].number != number {
		return fmt.Errorf("%w: %s", errUnexpected, &entry{lane: from, number: number, offset: offset})
	}
	e := unread[0]
	l.unread[from] = unread[1:]
	e.write.required = true
	if !e.write.allowed {
		return fmt.Errorf("%w: %s", errUncommitted, e)
	}
	return errors.Join(e.setOffset(offset), e.write.check())
}

// finish registers that the producers have stopped and the consumer has reached the end of the
// logs. It returns an error if an acknowledged or partly read write still has unread records.
func (l *ledger) finish() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for from := range l.unread {
		if err := l.skipLocked(from, l.last+1); err != nil {
			return err
		}
	}
	return nil
}

func (l *ledger) skipLocked(from lane, below uint64) error {
	for len(l.unread[from]) > 0 && l.unread[from][0].number < below {
		e := l.unread[from][0]
		l.unread[from] = l.unread[from][1:]
		e.write.missing = e
		if err := e.write.check(); err != nil {
			return err
		}
	}
	return nil
}

func (w *write) check() error {
	if w.required && w.missing != nil {
		return fmt.Errorf("%w: %s", errLost, w.missing)
	}
	return nil
}

func (e *entry) setOffset(offset int64) error {
	if e.offset >= 0 && e.offset != offset {
		return fmt.Errorf("%w: %s, and also at offset %d", errMoved, e, offset)
	}
	e.offset = offset
	return nil
}

func (e *entry) String() string {
	return fmt.Sprintf("record %d of producer %d in partition %d at offset %d",
		e.number, e.producer, e.partition, e.offset)
}
