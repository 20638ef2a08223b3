package client

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages/groups"
)

// FetchGroupOffsets reads the committed offsets of groups of all types, on Kagami or Kafka. For a share
// group, those are its start offsets. The error of a single group is in its response.
func FetchGroupOffsets(
	ctx context.Context, adm *kadm.Client, listed []kadm.ListedGroup,
) (kadm.FetchOffsetsResponses, error) {
	var ordinary, share []string
	for _, g := range listed {
		if g.GroupType == groups.TypeShare {
			share = append(share, g.Group)
		} else {
			ordinary = append(ordinary, g.Group)
		}
	}
	fetched := adm.FetchManyOffsets(ctx, ordinary...)
	// Return early, because kadm would treat an empty list of share groups as all groups.
	if len(share) == 0 {
		return fetched, nil
	}
	described, err := adm.DescribeShareGroupOffsets(ctx, share...)
	if err != nil {
		return nil, fmt.Errorf("read offsets of share groups: %w", err)
	}
	for _, g := range described {
		var starts kadm.OffsetResponses
		g.Offsets.Each(func(o kadm.ShareOffset) {
			starts.Add(kadm.OffsetResponse{
				Offset: kadm.Offset{Topic: o.Topic, Partition: o.Partition, At: o.StartOffset},
				Err:    o.Err,
			})
		})
		fetched[g.Group] = kadm.FetchOffsetsResponse{Group: g.Group, Fetched: starts, Err: g.Err}
	}
	return fetched, nil
}
