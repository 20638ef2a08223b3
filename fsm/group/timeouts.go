package group

import "maps"

// Tick handles expired session and rebalance timeouts. Call it at or after [Core.Wake].
func (c *Core) Tick(now int64) Effects {
	c.wake = noWake
	for _, id := range sortedKeys(c.groups) {
		g := c.groups[id]
		if g.share != nil {
			c.tickShare(now, g)
		}
		if g.consumer != nil {
			c.tickConsumer(now, g)
		}
		if g.consumer == nil {
			c.tickClassic(now, g)
		}
		c.scheduleDeadlines(g)
		c.removeIfUnused(g)
	}
	return c.takeEffects()
}

func (c *Core) tickClassic(now int64, g *group) {
	lost := false
	maps.DeleteFunc(g.pending, func(_ string, expires int64) bool { return expires <= now })
	for _, m := range g.sortedMembers() {
		switch {
		case m.expires > now:
		case m.join != 0 && !m.isNew, m.sync != 0:
			c.renewSession(now, m) // Keep the member: it cannot heartbeat while its JoinGroup or SyncGroup is pending.
		default:
			c.removeClassicMember(g, m)
			lost = true
		}
	}
	if lost {
		c.rebalanceAfterLeave(now, g)
	}
	c.maybeCompleteJoin(now, g) // The rebalance may have been waiting only for a pending member ID that expired above.
	if g.state == PreparingRebalance && g.joinBy <= now {
		c.onJoinTimeout(now, g)
	}
	awaitsSync := g.state == CompletingRebalance || g.state == Stable
	if awaitsSync && g.syncBy != 0 && g.syncBy <= now {
		c.onSyncTimeout(now, g)
	}
}

// onSyncTimeout removes the members that joined but never sent SyncGroup.
func (c *Core) onSyncTimeout(now int64, g *group) {
	g.syncBy = 0
	lost := false
	for _, m := range g.sortedMembers() {
		if !m.synced {
			c.removeClassicMember(g, m)
			lost = true
		}
	}
	if lost {
		c.rebalanceAfterLeave(now, g)
	}
}

// scheduleDeadlines schedules a Tick for the group's earliest deadline.
func (c *Core) scheduleDeadlines(g *group) {
	if g.consumer != nil {
		c.scheduleConsumerDeadlines(g.consumer)
		return
	}
	for _, until := range g.pending {
		c.wakeBy(until)
	}
	for _, m := range g.members {
		c.wakeBy(m.expires)
	}
	if g.state == PreparingRebalance {
		c.wakeBy(g.joinBy)
	}
	if g.syncBy != 0 {
		c.wakeBy(g.syncBy)
	}
}
