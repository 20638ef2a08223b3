package txn

import (
	"maps"
	"slices"

	"kagami/messages/txns"
)

// timeoutRetry is how many milliseconds to wait before trying again to abort a timed-out
// transaction.
const timeoutRetry = 1000

// deadline returns the time at which the transaction times out.
func (t *txn) deadline() int64 { return t.StartedMillis + int64(t.TimeoutMillis) }

// Tick aborts the transactions that have timed out. Call it at or after [Core.Wake].
func (c *Core) Tick(now int64) Effects {
	c.wake = noWake
	for _, id := range slices.Sorted(maps.Keys(c.ids)) {
		c.abortIfTimedOut(now, c.ids[id])
	}
	return c.takeEffects()
}

func (c *Core) abortIfTimedOut(now int64, t *txn) {
	switch {
	case t.Status != txns.Ongoing:
	case t.deadline() > now:
		c.wakeBy(t.deadline())
	case t.pending:
		c.wakeBy(now + timeoutRetry)
	default:
		if c.abortAndFence(now, t, idWaiter{txn: t.id}) {
			c.out.TimedOut++
		}
	}
}

// Expire removes the transactional IDs that have been idle for Config.Expiration.
func (c *Core) Expire(now int64) Effects {
	for _, id := range slices.Sorted(maps.Keys(c.ids)) {
		if t := c.ids[id]; t.isIdleFor(now, c.config.Expiration) {
			c.storeState(t, nil, nil)
		}
	}
	return c.takeEffects()
}

// isIdleFor reports whether the ID has no transaction, and has not changed for the given time.
func (t *txn) isIdleFor(now, millis int64) bool {
	idle := t.Status == txns.Empty || t.Status == txns.CompleteCommit || t.Status == txns.CompleteAbort
	isSettled := t.stored && !t.pending
	return isSettled && idle && now-t.UpdatedMillis >= millis
}
