package changes

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// ofTarget describes a standing target or a return. Either state may be nil.
func (b Batch) ofTarget(before, now *metadata.Target) []change {
	if now == nil || now == before {
		return nil
	}
	before = earlier(before, now)
	c := change{Kind: messages.AuditTarget, From: string(before.Phase), To: string(now.Phase)}
	if now.Return != nil {
		c = change{Kind: messages.AuditReturn, From: returnState(before), To: returnState(now)}
	}
	c.Detail = strings.Join(b.describeTarget(before, now), "; ")
	out := ofTargetTopics(before, now)
	if c.From != c.To || c.Detail != "" {
		out = append(out, c)
	}
	return out
}

// earlier returns before if that is an earlier state of now, and otherwise an empty target.
func earlier(before, now *metadata.Target) *metadata.Target {
	if before == nil || before.ID != now.ID {
		return &metadata.Target{Target: messages.Target{Return: &messages.Return{}}}
	}
	return before
}

// describeTarget returns the changes of a standing target or a return, apart from its phase and its topics.
func (b Batch) describeTarget(before, now *metadata.Target) (details []string) {
	hasNewSettings := slices.ContainsFunc(b.step.Records, func(record metadata.Record) bool {
		settings, ok := record.(*wire.TargetSettingsRecord)
		return ok && settings.MirrorName == now.Mirror
	})
	if before.ID != now.ID {
		details = append(details, fmt.Sprintf("id %s, target %s (cluster %s), guest broker %d",
			now.ID, now.Address, now.ClusterID, now.Guest.BrokerID))
	} else if now.Feeds() && hasNewSettings {
		details = append(details, "new settings for "+now.Address)
	} else if before.Feeds() && !now.Feeds() {
		details = append(details, clusterOf(now))
	}
	if now.ThrottleBytes != before.ThrottleBytes {
		details = append(details, fmt.Sprintf("throttle %d bytes/s", now.ThrottleBytes))
	}
	if now.FixedReplication && (!before.FixedReplication || now.ReplicationFactor != before.ReplicationFactor) {
		details = append(details, fmt.Sprintf("replication factor %d", now.ReplicationFactor))
	}
	if now.Dedicated != before.Dedicated {
		details = append(details, fmt.Sprintf("dedicated %t", now.Dedicated))
	}
	return append(details, now.Notes[min(len(before.Notes), len(now.Notes)):]...)
}

func clusterOf(t *metadata.Target) string {
	return fmt.Sprintf("%s (cluster %s)", t.Address, t.ClusterID)
}

func ofTargetTopics(before, now *metadata.Target) (out []change) {
	isNew := before.ID != now.ID
	isReturn := now.Return != nil
	for _, t := range now.Topics {
		if isNew && isReturn {
			out = append(out, change{Kind: messages.AuditReturning, Topic: t.Name})
		}
		if t.Stage != before.Named(t.Name).Stage && t.Stage != messages.TargetFed {
			c := change{Kind: messages.AuditHandover, Topic: t.Name, To: string(t.Stage), OfReturn: isReturn}
			if t.Stage == messages.TargetPromoted { // no command names the destination
				c.Detail = clusterOf(now)
			}
			out = append(out, c)
		}
	}
	if isNew && !isReturn {
		for _, t := range now.Adopted {
			out = append(out, change{Kind: messages.AuditAdopted, Topic: t.Name})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(now.Replaced)) {
		if now.Replaced[name] != before.Replaced[name] {
			out = append(out, change{Kind: messages.AuditReplaced, Topic: name})
		}
	}
	return out
}
