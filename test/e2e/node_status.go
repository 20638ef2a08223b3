package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/testkit"
)

// requestTimeout bounds a request to a node that is expected to be alive.
const requestTimeout = 5 * time.Second

// Leaders returns the partition leaders according to this node's Metadata response. It asks this
// node directly, because an ordinary client could pick a suspended node and block until the request
// times out.
func (n *Node) Leaders(ctx context.Context, topics ...string) (map[string][]int32, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	cl, err := testkit.NewClient(n.Bootstrap())
	if err != nil {
		return nil, fmt.Errorf("connect to the node: %w", err)
	}
	defer cl.Close()
	req := kmsg.NewPtrMetadataRequest()
	for _, topic := range topics {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = &topic
		req.Topics = append(req.Topics, t)
	}
	raw, err := cl.SeedBrokers()[0].Request(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("request metadata: %w", err)
	}
	out := map[string][]int32{}
	for _, t := range raw.(*kmsg.MetadataResponse).Topics {
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil {
			return nil, fmt.Errorf("request metadata of %s: %w", *t.Topic, err)
		}
		leaders := make([]int32, len(t.Partitions))
		for _, p := range t.Partitions {
			leaders[p.Partition] = p.Leader
		}
		out[*t.Topic] = leaders
	}
	return out, nil
}

// MirrorRow is one partition of a mirror as `kagami query partitions` shows it.
type MirrorRow struct {
	Topic           string
	Partition       int32
	Leader          int
	State           string
	Attempt         int
	Epoch           int32 // the destination's leader epoch
	SourceEpoch     int32
	LastMirrorEpoch int32
	End             int64 // log end offset, or -1 if the leader did not respond
	Error           string
}

// MirrorRows returns this node's view of a mirror's partitions.
func (n *Node) MirrorRows(ctx context.Context, mirror string) ([]MirrorRow, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	rows, err := n.Query(ctx, "partitions?mirror="+url.QueryEscape(mirror))
	if err != nil {
		return nil, err
	}
	out := make([]MirrorRow, 0, len(rows))
	for _, row := range rows {
		number := func(key string) int64 {
			v, ok := row[key].(float64)
			if !ok {
				return -1
			}
			return int64(v)
		}
		text := func(key string) string { s, _ := row[key].(string); return s }
		out = append(out, MirrorRow{
			Topic: text("topic"), Partition: int32(number("partition")), Leader: int(number("node")),
			State: text("state"), Attempt: int(number("attempt")),
			Epoch: int32(number("leaderEpoch")), SourceEpoch: int32(number("sourceLeaderEpoch")),
			LastMirrorEpoch: int32(number("lme")), End: number("end"), Error: text("error"),
		})
	}
	if len(out) == 0 {
		return nil, errors.New("the node shows no partition of the mirror")
	}
	return out, nil
}
