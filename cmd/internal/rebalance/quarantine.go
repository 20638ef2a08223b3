package rebalance

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/quarantine"
)

// entriesListedMax limits how many quarantine entries an error names.
const entriesListedMax = 20

type quarantineEntry = wire.ListQuarantineResponseEntry

// checkQuarantine returns an error if removing the node would lose quarantine entries that are never evicted.
// Entries do not move with their replicas. Copies on cordoned nodes do not count, because those are about to
// be removed too.
func (s *snapshot) checkQuarantine(ctx context.Context, cl *kgo.Client, draining messages.NodeID) error {
	if draining == messages.NoNode {
		return nil
	}
	var own, remaining []quarantineEntry
	for _, id := range s.nodes() {
		resp, err := wire.NewPtrListQuarantineRequest().RequestWith(ctx, cl.Broker(int(id)))
		if err == nil {
			err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
		}
		switch {
		case err != nil:
			return fmt.Errorf("list the quarantine of node %d: %w", id, err)
		case id == draining:
			own = resp.Entries
		case !slices.Contains(s.cordoned, id):
			remaining = append(remaining, resp.Entries...)
		}
	}
	if last := lastCopies(own, remaining); len(last) > 0 {
		return lastCopiesError(draining, last)
	}
	return nil
}

// lastCopies returns the entries of own that must be kept and have no complete copy in remaining.
func lastCopies(own, remaining []quarantineEntry) (last []quarantineEntry) {
	copies := map[string][]quarantineEntry{}
	for _, e := range remaining {
		if !damaged(e) {
			copies[e.EntryID] = append(copies[e.EntryID], e)
		}
	}
	for _, e := range own {
		reason := messages.RemovalReason(e.Reason)
		copied := slices.ContainsFunc(copies[e.EntryID], func(c quarantineEntry) bool {
			return damaged(e) || (c.StartOffset <= e.StartOffset && c.EndOffset >= e.EndOffset)
		})
		if !copied && !quarantine.Evictable(reason) && reason != messages.RemovalStopMarkers {
			last = append(last, e)
		}
	}
	return last
}

func damaged(e quarantineEntry) bool { return e.Reason == string(messages.QuarantineDamaged) }

func lastCopiesError(node messages.NodeID, entries []quarantineEntry) error {
	var list strings.Builder
	for _, e := range entries[:min(len(entries), entriesListedMax)] {
		if damaged(e) {
			fmt.Fprintf(&list, "  %s is damaged: save and delete quarantine/%[1]s in the node's data directory\n",
				e.EntryID)
		} else {
			fmt.Fprintf(&list, "  %s has offsets %d to %d of %s-%d (%s)\n",
				e.EntryID, e.StartOffset, e.EndOffset-1, e.Topic, e.PartitionIndex, e.Reason)
		}
	}
	if more := len(entries) - entriesListedMax; more > 0 {
		fmt.Fprintf(&list, "  and %d more\n", more)
	}
	return fmt.Errorf("node %d has the last copy of %s, which would be lost with it:\n%s"+
		"Save what you need with \"kagami quarantine export\" or \"restore\", and then remove the entries with "+
		"\"kagami quarantine drop\". Each takes --topic and --id. The entries also go away when they expire",
		node, plural.Count(len(entries), "quarantine entry"), &list)
}
