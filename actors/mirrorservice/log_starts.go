package mirrorservice

import (
	"context"
	"maps"
	"slices"
	"time"

	"kagami/actors/target"
	"kagami/fsm/logstart"
	"kagami/fsm/protection"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// suspectsTimeout limits the wait for a node's replicas.
const suspectsTimeout = 5 * time.Second

// suspectsQuery asks a node which offsets of a topic the standby lacks.
type suspectsQuery struct {
	NeedsSizes bool              `json:",omitempty"`
	Hosts      target.HostStarts `json:",omitzero"`
}

// suspectsFound is a node's response to a suspectsQuery.
type suspectsFound struct {
	Led      int                // the number of partitions that the node leads and has examined
	Suspects []logstart.Suspect `json:",omitempty"`
}

// findSuspects implements [mirror.FindSuspects].
func (n *Node) findSuspects(ctx context.Context, mirror string, needsSizes map[string]bool) map[string]logstart.Input {
	image := n.config.Store.Image()
	hosts := target.ReadHostStarts(ctx, n.config.Bus, image, mirror)
	topics := slices.DeleteFunc(slices.Clone(image.TopicsOfMirror(mirror)), func(t *metadata.Topic) bool {
		_, asked := needsSizes[t.Name]
		return !asked
	})
	queries := map[string]suspectsQuery{}
	holders := map[messages.NodeID]bool{}
	for _, t := range topics {
		queries[t.Name] = suspectsQuery{NeedsSizes: needsSizes[t.Name], Hosts: hosts[t.Name]}
		for _, p := range t.Partitions {
			for _, node := range p.Replicas {
				holders[node] = true
			}
		}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, suspectsTimeout, messages.ErrTimedOut)
	defer cancel()
	nodes := slices.Collect(maps.Keys(holders))
	responses := make([]map[string]suspectsFound, len(nodes))
	parallel.For(len(nodes), len(nodes), func(i int) {
		responses[i], _ = listSuspects.Call(ctx, n.config.Bus, nodes[i], queries) // its partitions count as not heard
	})
	inputs := make(map[string]logstart.Input, len(topics))
	for _, t := range topics {
		// What a former target lacks is remembered for a reversal, which can follow its promotion.
		hasNoTarget := !image.Target(mirror).Feeds() && t.Start.Check.Missing.Cause != messages.LossOnTarget
		in := logstart.Input{HeardTarget: hasNoTarget || hosts[t.Name].Heard == len(t.Partitions)}
		led := 0
		for _, response := range responses {
			led += response[t.Name].Led
			in.Suspects = append(in.Suspects, response[t.Name].Suspects...)
		}
		in.HeardHere = led == len(t.Partitions)
		inputs[t.Name] = in
	}
	return inputs
}

// localSuspects examines this node's replicas. It reads no log that starts no later than the source's and is intact.
func (n *Node) localSuspects(_ context.Context, queries map[string]suspectsQuery) (map[string]suspectsFound, error) {
	image := n.config.Store.Image()
	out := make(map[string]suspectsFound, len(queries))
	for name, query := range queries {
		t := image.Topic(name)
		var found suspectsFound
		for partition := int32(0); t != nil && int(partition) < len(t.Partitions); partition++ {
			suspects, leads := n.suspectsOf(t, partition, query)
			found.Suspects = append(found.Suspects, suspects...)
			if leads {
				found.Led++
			}
		}
		out[name] = found
	}
	return out, nil
}

// suspectsOf returns nothing if the replica cannot be examined. A follower reports only what it has given up.
func (n *Node) suspectsOf(
	t *metadata.Topic, partition int32, query suspectsQuery,
) (suspects []logstart.Suspect, leads bool) {
	tp := messages.TopicPartition{Topic: t.Name, Partition: partition}
	r, err := n.config.Replicas.Get(tp)
	if err != nil {
		return nil, false
	}
	ranges, err := findGivenUp(r.Log(), partition, t.Start.Check.Missing)
	if err != nil {
		return nil, false
	}
	floor := t.StartOffsets().At(partition)
	if h := n.Partitions.Get(tp); h != nil && isPastLogTruncation(h.Status()) {
		leads = true
		floor = max(floor, h.SourceStart())
		start := n.Partitions.TargetStart(tp, r.State())
		host := query.Hosts.Latest[partition]
		ranges = append(ranges, messages.MissingRange{Cause: messages.LossHere, To: start}, messages.MissingRange{
			Cause: messages.LossOnTarget, From: start, To: host.Offset, Broker: host.Broker,
			TargetID: query.Hosts.TargetID,
		})
	}
	for _, missing := range ranges {
		if missing.To <= max(missing.From, floor) {
			continue
		}
		s := logstart.Suspect{MissingRange: missing}
		s.Partition = partition
		if query.NeedsSizes {
			if s.BytesAfter, err = bytesFrom(r.Log(), s.To); err != nil {
				return nil, false
			}
		}
		suspects = append(suspects, s)
	}
	return suspects, leads
}

// findGivenUp returns the ranges that were given up, unless the log has been filled again. stored may be one that the
// log does not list, because it is not loaded or was copied from another replica.
func findGivenUp(
	log persistence.Log, partition int32, stored messages.MissingRange,
) (ranges []messages.MissingRange, _ error) {
	listed := log.GivenUp()
	if stored.Cause == messages.LossGivenUp && stored.Partition == partition {
		listed = append(slices.Clip(listed), persistence.OffsetRange{From: stored.From, To: stored.To})
	}
	for _, r := range listed {
		from := max(r.From, log.LogStart())
		to := min(r.To, log.End())
		if from >= to {
			continue
		}
		read, err := persistence.ReadBatches(log, from, 1, log.End())
		if err != nil {
			return nil, err
		}
		h, _ := batch.ParseHeader(read)
		isCoveredByEmptyBatch := h.Records == 0 && h.LastOffset() >= to-1
		if h.BaseOffset >= to || isCoveredByEmptyBatch || len(read) == 0 {
			ranges = append(ranges, messages.MissingRange{Cause: messages.LossGivenUp, From: from, To: to})
		}
	}
	return ranges, nil
}

func bytesFrom(log persistence.Log, offset int64) (bytes int64, err error) {
	if offset < log.LogStart() { // it has just risen
		return 0, persistence.ErrOffsetOutOfRange
	}
	err = log.WithExtents(min(offset, log.End()), log.End(), func(extents []persistence.Extent) error {
		for _, e := range extents {
			bytes += e.Size
		}
		return nil
	})
	return bytes, err
}

// addMissingRecords names the mirrored topics of which the standby lacks records that the source still has.
func addMissingRecords(r *protection.Report, image *metadata.Image, m *metadata.Mirror, topics []*metadata.Topic) {
	fed := image.Target(m.Name)
	if !fed.Feeds() {
		fed = nil
	}
	byCause := map[messages.LossCause][]string{}
	for _, t := range topics {
		if cause := fed.Missing(t).Cause; cause != 0 && t.IsMirrored() {
			byCause[cause] = append(byCause[cause], t.Name)
		}
	}
	r.Findings = append(r.Findings, logstart.Findings(byCause, m.Configs)...)
}
