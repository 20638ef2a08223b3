package custody

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/internal/plural"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/persistence/quarantine"
)

// census is what the nodes have in their quarantines.
type census struct {
	inventories map[messages.NodeID]quarantine.Inventory // of the nodes that have responded
	entries     map[string]entry                         // by ID, without the redundant ones
}

// entry describes the largest copy of an entry, which is that of its first holder.
type entry struct {
	quarantine.Item
	holders []messages.NodeID
}

// with returns the census of newer inventories.
func (c census) with(inventories map[messages.NodeID]quarantine.Inventory) census {
	sameVersion := func(a, b quarantine.Inventory) bool { return a.Version == b.Version }
	if maps.EqualFunc(c.inventories, inventories, sameVersion) {
		return c
	}
	entries := map[string]entry{}
	redundant := map[string]bool{}
	for _, node := range slices.Sorted(maps.Keys(inventories)) {
		for _, item := range inventories[node].Items {
			e, known := entries[item.ID]
			if !known || item.Bytes > e.Bytes {
				e = entry{item, slices.Insert(e.holders, 0, node)}
			} else {
				e.holders = append(e.holders, node)
			}
			entries[item.ID] = e
			redundant[item.ID] = redundant[item.ID] || item.Redundant
		}
	}
	maps.DeleteFunc(entries, func(id string, _ entry) bool { return redundant[id] })
	return census{inventories, entries}
}

// lacking returns the nodes that must fetch an entry, so that it has as many copies as its partition has replicas. A
// copy on a former replica counts, and so does a replica that has not responded.
func (c census) lacking(image *metadata.Image, e entry) []messages.NodeID {
	if quarantine.Evictable(e.Reason) {
		return nil
	}
	replicas := replicasOf(image, e.Key)
	without := slices.DeleteFunc(slices.Clone(replicas), func(node messages.NodeID) bool {
		_, responded := c.inventories[node]
		return !responded || slices.Contains(e.holders, node)
	})
	elsewhere := len(messages.NodesExcept(e.holders, replicas))
	return without[:max(0, len(without)-elsewhere)]
}

// replicasOf returns the replicas of a partition. A topic that has moved to the quarantine has none, and borrows those
// of the mirrors' state.
func replicasOf(image *metadata.Image, key messages.PartitionKey) []messages.NodeID {
	t := image.TopicByID(key.TopicID)
	if t != nil && t.CreatedAt == key.CreatedAt {
		return t.Partitions[int(key.Partition)%len(t.Partitions)].Replicas // a replaced namesake may have had more
	}
	states := image.Topic(messages.MirrorStateTopic)
	if _, kept := image.Quarantined(key); kept && states != nil {
		return states.Partitions[int(key.Partition)%len(states.Partitions)].Replicas
	}
	return nil
}

// ofMirror returns the entries of a mirror's topics, and of the removed topics that its patterns select, or did
// before a stop.
func (c census) ofMirror(image *metadata.Image, mirror string) (entries []entry) {
	var removed []entry
	for _, e := range c.entries {
		if t := image.Topic(e.Topic); t == nil {
			removed = append(removed, e)
		} else if t.Mirror == mirror {
			entries = append(entries, e)
		}
	}
	if m := image.Mirror(mirror); m != nil && len(removed) > 0 {
		selector, _ := m.Patterns().Declared().Compile() // the controller has validated them
		entries = append(entries, slices.DeleteFunc(removed, func(e entry) bool {
			return !selector.Discovers(e.Topic)
		})...)
	}
	return entries
}

func (c census) findings(
	image *metadata.Image, mirror string, expiresAt func(messages.QuarantineEntry) time.Time,
) []protection.Finding {
	entries := c.ofMirror(image, mirror)
	if len(entries) == 0 {
		return nil
	}
	var expiries []time.Time
	var caveat string
	byNode := map[messages.NodeID][]entry{}
	for _, e := range entries {
		expiries = append(expiries, expiresAt(e.QuarantineEntry))
		if quarantine.Evictable(e.Reason) {
			caveat = ", or earlier if disk space runs low"
		}
		for _, node := range c.lacking(image, e) {
			byNode[node] = append(byNode[node], e)
		}
	}
	found := []protection.Finding{{
		Kind: protection.KindQuarantined, Topics: topicsOf(entries),
		Text: fmt.Sprintf("%s may be the only copy of %s expires at %s%s; see kagami quarantine list",
			plural.Count(len(entries), "quarantine entry"),
			plural.Word(len(entries), "its records, and", "their records, and the first"),
			timefmt.Time(slices.MinFunc(expiries, time.Time.Compare)), caveat),
	}}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		found = append(found, protection.Finding{
			Kind: protection.KindQuarantineCopies, Topics: topicsOf(byNode[node]),
			Text: protection.MissingEntries(node, len(byNode[node])),
		})
	}
	return found
}

func topicsOf(entries []entry) (topics []string) {
	for _, e := range entries {
		topics = append(topics, e.Topic)
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}
