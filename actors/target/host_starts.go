package target

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"kagami/cluster/bus"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const hostStartsCall bus.Method[string, map[string]HostStarts] = "target.host-starts"

// HostStarts says where the logs of a topic start on the target's own in-sync brokers. Each of them applies retention
// by itself, and any can become the leader.
type HostStarts struct {
	TargetID messages.TopicID
	Heard    int // the number of partitions whose in-sync hosts have all responded
	// Latest has the highest log start offset by partition, unless that is 0.
	Latest map[int32]HostStart `json:",omitempty"`
}

// HostStart is the log start offset of one broker.
type HostStart struct {
	Broker int32
	Offset int64
}

// ReadHostStarts asks the brokers of a mirror's target, and returns the results by topic. It returns nil if no target
// is being fed, or the node that feeds it does not respond.
func ReadHostStarts(ctx context.Context, b *bus.Bus, image *metadata.Image, mirror string) map[string]HostStarts {
	if !image.Target(mirror).Feeds() {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
	defer cancel()
	starts, _ := hostStartsCall.Call(ctx, b, image.Controller(), mirror) // the status reports a feed that does not run
	return starts
}

func (s *Service) localHostStarts(ctx context.Context, mirror string) (map[string]HostStarts, error) {
	r, err := s.runOf(mirror)
	if err != nil {
		return nil, err
	}

	stored := r.stored()
	r.mu.Lock()
	rows := r.feed.Progress(r.first.Guest.BrokerID)
	r.mu.Unlock()
	rows = slices.DeleteFunc(rows, func(row messages.TargetProgress) bool {
		return row.State != string(feed.PartitionServing) || row.Copied < 0 || len(row.InSync) == 0
	})
	replicas := map[int32][]kraft.Replica{}
	for _, row := range rows {
		tp := messages.TopicPartition{Topic: row.Topic, Partition: row.Partition}
		for _, host := range row.InSync {
			replicas[host] = append(replicas[host], kraft.Replica{TopicPartition: tp, Broker: host})
		}
	}

	ctx, cancel := context.WithTimeoutCause(ctx, actionTimeout/2, messages.ErrTimedOut)
	defer cancel()
	hosts := slices.Collect(maps.Keys(replicas))
	starts := make([]map[messages.TopicPartition]int64, len(hosts))
	parallel.For(len(hosts), len(hosts), func(i int) {
		starts[i], _ = r.conn.Cluster.LogStarts(ctx, replicas[hosts[i]]) // a partition that has failed gets no offset
	})
	return latestStarts(rows, stored, func(host int32) map[messages.TopicPartition]int64 {
		return starts[slices.Index(hosts, host)]
	}), nil
}

// latestStarts combines the hosts' responses, which must be newer than the rows.
func latestStarts(
	rows []messages.TargetProgress, stored *metadata.Target,
	startsOn func(host int32) map[messages.TopicPartition]int64,
) map[string]HostStarts {
	out := map[string]HostStarts{}
	for _, row := range rows {
		topic, known := out[row.Topic]
		if !known {
			topic = HostStarts{TargetID: stored.Named(row.Topic).TargetID, Latest: map[int32]HostStart{}}
		}
		heardAll := true
		for _, host := range row.InSync {
			start, heard := startsOn(host)[messages.TopicPartition{Topic: row.Topic, Partition: row.Partition}]
			heardAll = heardAll && heard && start >= 0
			// Above the high watermark, a host may still have a log that it is about to replace.
			start = min(start, row.Copied)
			if start > topic.Latest[row.Partition].Offset {
				topic.Latest[row.Partition] = HostStart{Broker: host, Offset: start}
			}
		}
		if heardAll {
			topic.Heard++
		}
		out[row.Topic] = topic
	}
	return out
}

// addMissingRecords marks the partitions in which a host has been found to lack records that the source still has.
func addMissingRecords(rows []messages.TargetProgress, image *metadata.Image) {
	for i, row := range rows {
		t := image.Topic(row.Topic)
		if t == nil || !t.IsMirrored() {
			continue
		}
		if m := image.Target(t.Mirror).Missing(t); m.Cause == messages.LossOnTarget && m.Partition == row.Partition {
			rows[i].Problem = cmp.Or(row.Problem,
				fmt.Sprintf("broker %d lacks older records that the source still has", m.Broker))
		}
	}
}
