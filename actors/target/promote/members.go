package promote

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/internal/escape"
	"kagami/messages"
)

// membersTimeout is the longest that the search for early groups holds up a promotion.
const membersTimeout = 2 * time.Second

// findEarlyGroups adds the groups whose members use a topic that is about to be unlocked to the result.
func (p *promotion) findEarlyGroups(ctx context.Context) {
	locked := slices.DeleteFunc(slices.Collect(maps.Keys(p.topics)), func(name string) bool {
		t, _ := p.view.Topic(name)
		return !messages.IsWriteLock(t.Configs[messages.LockSize])
	})
	if len(locked) == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, membersTimeout, messages.ErrTimedOut)
	defer cancel()
	active, err := p.cluster.ActiveGroups(ctx)
	names := p.result.EarlyGroups
	for _, topic := range locked {
		names = append(names, active[topic]...)
	}
	slices.Sort(names)
	p.result.EarlyGroups = slices.Compact(names)
	p.result.GroupsUnchecked = err != nil
}

// warnOfEarlyGroups lets the operator stop the applications before the topics become readable.
func (p *promotion) warnOfEarlyGroups(ctx context.Context) {
	p.findEarlyGroups(ctx)
	if names := p.result.EarlyGroups; len(names) > 0 {
		_, _ = fmt.Fprintf(p.Log, "Warning: these groups have members on the target, and may skip work while the "+
			"topics reject writes, so stop them first: %s\n",
			escape.OneLine(messages.ListAtMost(names, len(names))))
	}
}
