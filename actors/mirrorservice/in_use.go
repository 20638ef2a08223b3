package mirrorservice

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/actors/mirror/access"
	"kagami/cluster/bus"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/messages/txns"
)

// ClientCoordinators are this node's group and transaction coordinators.
type ClientCoordinators struct {
	Groups interface {
		List(ctx context.Context) ([]groups.Listed, error)
		Handle(ctx context.Context, abandoned <-chan struct{}, req groups.Request) groups.Response
	}
	Transactions interface {
		List(ctx context.Context) ([]txns.Listed, error)
	}
}

// SetClientCoordinators supplies the coordinators, which start after the Node.
func (n *Node) SetClientCoordinators(c ClientCoordinators) { n.clients.Store(&c) }

// inUse implements [access.FindInUse]. It fails unless every coordinator responds.
func (n *Node) inUse(ctx context.Context, patterns []messages.ACL) (all access.InUse, _ error) {
	stateTopics := []string{messages.ConsumerOffsetsTopic, messages.TransactionStateTopic}
	responses, failures := runOnLeaders(ctx, n, namesInUse, n.config.Store.Image(), stateTopics, patterns)
	for _, r := range responses {
		all.Groups = append(all.Groups, r.Groups...)
		all.MirroredGroups = append(all.MirroredGroups, r.MirroredGroups...)
		all.TransactionalIDs = append(all.TransactionalIDs, r.TransactionalIDs...)
	}
	slices.Sort(all.Groups)
	slices.Sort(all.MirroredGroups)
	slices.Sort(all.TransactionalIDs)
	return all, errors.Join(failures[stateTopics[0]], failures[stateTopics[1]])
}

func (n *Node) localInUse(ctx context.Context, patterns []messages.ACL) (out access.InUse, _ error) {
	c := n.clients.Load()
	if c == nil {
		return out, fmt.Errorf("%w: the coordinators have not started", bus.ErrNotReady)
	}
	listedGroups, groupErr := c.Groups.List(ctx)
	listedIDs, txnErr := c.Transactions.List(ctx)
	if err := errors.Join(groupErr, txnErr); err != nil {
		return out, err
	}
	for _, l := range matching(listedIDs, func(l txns.Listed) string { return l.ID },
		messages.ACLTransactionalID, patterns) {
		out.TransactionalIDs = append(out.TransactionalIDs, l.ID)
	}
	writable := map[string]struct{}{}
	for _, t := range n.config.Store.Image().Topics() {
		if t.Mirror == "" || t.Desired == messages.DesiredStopped {
			writable[t.Name] = struct{}{}
		}
	}
	for _, l := range matching(listedGroups, func(l groups.Listed) string { return l.Group },
		messages.ACLGroup, patterns) {
		used := l.Members > 0 || l.Type == groups.TypeShare // a share group's offsets are stored elsewhere
		if !used && l.Offsets > 0 {
			resp, ok := c.Groups.Handle(ctx, nil,
				groups.LookupOffsets{Group: l.Group, Topics: writable}).(*groups.LookupOffsetsResponse)
			if !ok || resp.Err != nil {
				return out, fmt.Errorf("read a group's offsets: %w", messages.ErrCoordinatorNotAvailable)
			}
			used = len(resp.Positions) > 0
		}
		if used {
			out.Groups = append(out.Groups, l.Group)
		} else if l.Offsets > 0 {
			out.MirroredGroups = append(out.MirroredGroups, l.Group)
		}
	}
	return out, nil
}

// matching returns, by name, the items that one of the patterns for a resource type covers.
func matching[T any](
	items []T, name func(T) string, kind messages.ACLResourceType, patterns []messages.ACL,
) map[string]T {
	byName := map[string]T{}
	out := map[string]T{}
	for _, item := range items {
		byName[name(item)] = item
	}
	sorted := slices.Sorted(maps.Keys(byName))
	for _, p := range patterns {
		if p.Type == kind {
			for _, covered := range p.CoveredIn(sorted) {
				out[covered] = byName[covered]
			}
		}
	}
	return out
}
