package kafkacli

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/escape"
	"kagami/messages"
)

// StateLog reads, from a running cluster, the __mirror_state partition that holds one mirror's
// records.
type StateLog struct {
	Start, End int64 // log start offset and high watermark when the log was opened

	broker    *kgo.Broker
	id        kadm.TopicID
	partition int32
}

// withACLHint extends an authorization error on __mirror_state with the name of the required ACL.
func withACLHint(err error) error {
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return fmt.Errorf("%w (READ on the topic %s is needed, and DESCRIBE and DESCRIBE_CONFIGS on the cluster)",
			err, messages.MirrorStateTopic)
	}
	return err
}

// OpenStateLog finds the mirror's __mirror_state partition and its leader. Call it again after a
// leader change.
func OpenStateLog(ctx context.Context, cl *kgo.Client, mirror string) (*StateLog, error) {
	const name = messages.MirrorStateTopic
	adm := kadm.NewClient(cl)
	meta, err := adm.Metadata(ctx, name)
	if err != nil {
		return nil, withACLHint(fmt.Errorf("look up %s: %w", name, err))
	}
	topic := meta.Topics[name]
	if topic.Err != nil {
		if errors.Is(topic.Err, kerr.TopicAuthorizationFailed) {
			return nil, withACLHint(fmt.Errorf("%s: %w", name, topic.Err))
		}
		return nil, fmt.Errorf("%s: %w (it is created with the first mirror)", name, topic.Err)
	}
	shard := messages.CoordinatorShard(mirror, int32(len(topic.Partitions)))
	starts, err := adm.ListStartOffsets(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("list offsets of %s: %w", name, err)
	}
	ends, err := adm.ListEndOffsets(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("list offsets of %s: %w", name, err)
	}
	start, _ := starts.Lookup(name, shard)
	end, ok := ends.Lookup(name, shard)
	switch {
	case !ok:
		return nil, fmt.Errorf("%s-%d: %w", name, shard, messages.ErrUnknownTopicOrPartition)
	case start.Err != nil:
		return nil, fmt.Errorf("list offsets of %s-%d: %w", name, shard, start.Err)
	case end.Err != nil:
		return nil, fmt.Errorf("list offsets of %s-%d: %w", name, shard, end.Err)
	}
	leader := topic.Partitions[shard].Leader
	return &StateLog{
		Start:     start.Offset,
		End:       end.Offset,
		broker:    cl.Broker(int(leader)),
		id:        topic.ID,
		partition: shard,
	}, nil
}

// Leader returns the node from which the log is read.
func (l *StateLog) Leader() *kgo.Broker { return l.broker }

// Fetch returns batches starting with the one that contains offset. The last may be incomplete. At
// the end of the log it waits up to 500 ms for new records.
func (l *StateLog) Fetch(ctx context.Context, offset int64) ([]byte, error) {
	b, err := fetchStateBatches(ctx, l.broker, l.id, l.partition, offset)
	if err != nil {
		return nil, withACLHint(fmt.Errorf("fetch %s-%d at %d: %w",
			messages.MirrorStateTopic, l.partition, offset, err))
	}
	return b, nil
}

// StateRow is a partition's state as reconstructed from __mirror_state.
type StateRow struct {
	Mirror, Topic   string
	Partition       int32
	State           string
	LastMirrorEpoch int32 // last leader epoch mirrored from the source, or -1 if none is recorded
	Since           string
	Retry           int16
	Error           string
}

// PrintStates prints rows as a table.
func PrintStates(w io.Writer, rows []StateRow) {
	if len(rows) == 0 {
		printf(w, "No mirror partitions found\n")
		return
	}
	columns := []column{
		{title: "MIRROR"}, {title: "TOPIC"}, {title: "PARTITION"}, {title: "STATE"},
		{title: "LME"}, {title: "SINCE"}, {title: "RETRY"}, {title: "ERROR", overflow: true},
	}
	var cells [][]string
	for _, r := range rows {
		cells = append(cells, []string{r.Mirror, r.Topic, formatNumber(r.Partition), r.State,
			formatNumber(r.LastMirrorEpoch), r.Since, formatNumber(r.Retry), escape.OneLine(r.Error)})
	}
	printTable(w, columns, cells)
}
