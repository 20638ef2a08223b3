package shard

import (
	"context"
	"errors"
	"fmt"
	"time"

	"kagami/cluster/journal"
	"kagami/messages"
)

// One trim reads the stream for at most carryReadTime and carries about carryBytesMax over. If it
// reaches either limit, it removes only the messages that it has read, and the next trim continues.
const (
	carryReadTime = 10 * time.Second
	carryBytesMax = 64 << 20
)

// scan rereads the messages from first to last, inclusive, until f fails. It does not affect normal
// delivery. It returns a *journal.GapError if the messages were trimmed.
func (s *Shard) scan(ctx context.Context, first, last uint64, f func(sequence uint64, m journal.Message) error) error {
	if first > last {
		return nil
	}
	err := s.stream.Follow(ctx, first, func(sequence uint64, payload []byte) error {
		m, err := journal.Parse(payload)
		if err != nil {
			return fmt.Errorf("journal message %d: %w", sequence, err)
		}
		if err := f(sequence, m); err != nil || sequence < last {
			return err
		}
		return errReplayDone
	})
	if errors.Is(err, errReplayDone) {
		return nil
	}
	return err
}

// collect reads the operations of the given partitions from the messages that a trim is about to
// remove, first to last. It returns the last sequence that it has read, which may be lower.
func (s *Shard) collect(
	ctx context.Context, keys []messages.PartitionKey, first, last uint64,
) (c *journal.Carried, read uint64, err error) {
	c = &journal.Carried{}
	if len(keys) == 0 {
		return c, last, nil
	}
	wanted := make(map[messages.PartitionKey]bool, len(keys))
	for _, key := range keys {
		wanted[key] = true
	}
	began := s.set.clock.Now()
	err = s.scan(ctx, first, last, func(sequence uint64, m journal.Message) error {
		c.AddMark(m)
		for i, e := range m.Entries {
			if wanted[e.Key] {
				c.Add(journal.At(sequence, i), e)
			}
		}
		read = sequence
		if c.Bytes() > carryBytesMax || s.set.clock.Now().Sub(began) > carryReadTime {
			return errReplayDone
		}
		return nil
	})
	for _, key := range keys {
		c.Complete(key, first, read)
	}
	return c, read, err
}

// readCarried returns the operations that trims have carried over, and the last trimmed sequence.
func (s *Shard) readCarried(ctx context.Context) (c *journal.Carried, trimmed uint64, err error) {
	for {
		first, last, err := s.stream.Bounds(ctx)
		if err != nil {
			return nil, 0, err
		}
		c = &journal.Carried{}
		err = s.scan(ctx, first, last, func(sequence uint64, m journal.Message) error {
			c.AddMark(m)
			if journal.IsCarried(m) {
				for i, e := range m.Entries {
					c.Add(journal.At(sequence, i), e)
				}
			}
			return nil
		})
		if _, overtaken := errors.AsType[*journal.GapError](err); !overtaken {
			return c, first - 1, err
		}
	}
}

// Replay calls f for each operation of a partition in the messages from first to last, inclusive.
// It does not affect normal delivery. It returns a *journal.GapError if some of the messages were
// trimmed and the partition's operations were not carried over. next is the sequence at which to
// continue after an error.
func (s *Shard) Replay(
	ctx context.Context, key messages.PartitionKey, first, last uint64,
	f func(position int64, op journal.Operation) error,
) (next uint64, err error) {
	// A replica that a split has moved here has checkpointed all its operations in the parent.
	for next = max(first, s.stream.base+1); ; {
		err := s.scan(ctx, next, last, func(sequence uint64, m journal.Message) error {
			for i, e := range m.Entries {
				if e.Key != key || journal.IsCarried(m) {
					continue
				}
				if err := f(journal.At(sequence, i), e.Op); err != nil {
					return err
				}
			}
			next = sequence + 1
			return nil
		})
		gap, ok := errors.AsType[*journal.GapError](err)
		if !ok {
			return next, err
		}
		carried, trimmed, err := s.readCarried(ctx)
		if err != nil {
			return next, err
		}
		missed, ok := carried.Between(key, gap.Next, min(trimmed, last))
		if !ok {
			return next, gap
		}
		for _, c := range missed {
			if err := f(c.Position, c.Op); err != nil {
				return next, err
			}
		}
		next = min(trimmed, last) + 1
	}
}
