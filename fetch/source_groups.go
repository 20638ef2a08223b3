package fetch

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// SourceGroup describes a group on the source cluster.
type SourceGroup struct {
	Name string
	// Type is "classic", "consumer", "share" or "streams". It is empty before Kafka 3.8, where all
	// groups are classic.
	Type  string
	State string // the group's state, such as "Stable"; empty before Kafka 2.6
	// Protocol is "consumer" for a group that has or had consumers. It is empty if offsets were
	// committed without joining the group.
	Protocol string
}

// Groups lists the groups that the mirror is authorized to see. If some brokers fail, it returns
// an error along with the groups from the other brokers.
func (s *Source) Groups(ctx context.Context) ([]SourceGroup, error) {
	listed, err := kadm.NewClient(s.client).ListGroups(ctx)
	groups := make([]SourceGroup, 0, len(listed))
	for _, g := range listed.Sorted() {
		groups = append(groups, SourceGroup{Name: g.Group, Type: g.GroupType, State: g.State, Protocol: g.ProtocolType})
	}
	if err != nil {
		return groups, s.kadmError("ListGroups", err)
	}
	return groups, nil
}

// GroupMember is a member of a classic consumer group.
type GroupMember struct {
	Group, ClientID string
	Topics          []string // in which it has partitions
}

// GroupMembers returns the members of the given groups. It omits the groups that it cannot describe.
func (s *Source) GroupMembers(ctx context.Context, groups []string) (members []GroupMember) {
	for chunk := range slices.Chunk(groups, probeChunk) {
		described, err := kadm.NewClient(s.client).DescribeGroups(ctx, chunk...)
		s.forgetLostCoordinators(ctx, err)
		for _, g := range described {
			for _, m := range g.Members {
				member := GroupMember{Group: g.Group, ClientID: m.ClientID}
				if assigned, ok := m.Assigned.AsConsumer(); ok {
					for _, t := range assigned.Topics {
						member.Topics = append(member.Topics, t.Topic)
					}
				}
				members = append(members, member)
			}
		}
	}
	return members
}

// IsUnknownGroup reports whether err says that a group does not exist on the source.
func IsUnknownGroup(err error) bool { return errors.Is(err, kerr.GroupIDNotFound) }

// GroupShardEnds returns the end offsets of the source's __consumer_offsets by partition, with
// NoOffset where one is unknown. It needs DESCRIBE on that topic, which managed clusters may hide.
func (s *Source) GroupShardEnds(ctx context.Context) ([]int64, error) {
	c, err := s.Topics(ctx, []string{messages.ConsumerOffsetsTopic})
	t := c.Topics[messages.ConsumerOffsetsTopic]
	if err != nil || t.Err != nil {
		return nil, errors.Join(err, t.Err)
	}
	return s.EndOffsets(ctx, []SourceTopic{t})[t.Name], nil
}

// StreamsGroups returns the groups that use the streams protocol (KIP-1071).
func StreamsGroups(groups []SourceGroup) []SourceGroup {
	return slices.DeleteFunc(slices.Clone(groups), func(g SourceGroup) bool { return g.Type != "streams" })
}

// CommittedOffset is an offset that a group committed on the source.
type CommittedOffset struct {
	Offset      int64
	LeaderEpoch int32 // NoEpoch if the commit had no epoch
	Metadata    string
}

// GroupOffsets holds a group's committed offsets, or the error from reading them. Partitions that
// had an error are omitted.
type GroupOffsets struct {
	Offsets map[messages.TopicPartition]CommittedOffset
	Err     error
}

// GroupsOffsets returns the committed offsets of consumer groups, including those for topics that
// they no longer consume. The result has an entry for every group. Requests are batched per
// coordinator if the source supports that.
func (s *Source) GroupsOffsets(ctx context.Context, groups []string) map[string]GroupOffsets {
	fetched := kadm.NewClient(s.client).FetchManyOffsets(ctx, groups...)
	out := make(map[string]GroupOffsets, len(groups))
	var errs []error
	for _, name := range groups {
		f, ok := fetched[name]
		errs = append(errs, f.Err)
		switch {
		case !ok:
			out[name] = GroupOffsets{Err: s.connectionError("OffsetFetch of group "+name, errNotInResponse)}
		case f.Err != nil:
			out[name] = GroupOffsets{Err: s.kadmError("OffsetFetch of group "+name, f.Err)}
		default:
			out[name] = GroupOffsets{Offsets: committedOffsets(f.Fetched)}
		}
	}
	s.forgetLostCoordinators(ctx, errs...)
	return out
}

// forgetLostCoordinators refreshes the list of brokers if a request to a coordinator got no response. The client
// keeps dialing a group's coordinator until that broker responds or is missing from the metadata.
func (s *Source) forgetLostCoordinators(ctx context.Context, errs ...error) {
	unanswered := func(err error) bool {
		_, answered := errors.AsType[*kerr.Error](err)
		return err != nil && !answered
	}
	if slices.ContainsFunc(errs, unanswered) {
		_, _ = s.Brokers(ctx) // if this fails too, the next request tries again
	}
}

func committedOffsets(fetched kadm.OffsetResponses) map[messages.TopicPartition]CommittedOffset {
	out := make(map[messages.TopicPartition]CommittedOffset)
	fetched.Each(func(o kadm.OffsetResponse) {
		if o.Err == nil && o.At >= 0 {
			out[messages.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = CommittedOffset{
				Offset:      o.At,
				LeaderEpoch: epochOrNone(o.LeaderEpoch),
				Metadata:    o.Metadata,
			}
		}
	})
	return out
}

// SupportsShareGroups reports whether the first of the given brokers supports
// DescribeShareGroupOffsets.
func (s *Source) SupportsShareGroups(ctx context.Context, brokers []Broker) (bool, error) {
	if len(brokers) == 0 {
		return false, s.connectionError("DescribeShareGroupOffsets",
			errors.New("the metadata lists no brokers"))
	}
	key := kmsg.NewPtrDescribeShareGroupOffsetsRequest().Key()
	return s.supportsAPI(ctx, s.client.Broker(int(brokers[0].ID)), brokers[0], key)
}

// ShareOffsets holds a share group's start offsets, or the error from reading them.
type ShareOffsets struct {
	Starts map[messages.TopicPartition]int64
	Err    error
}

// ShareGroupsOffsets returns the start offsets of share groups. The result has an entry for every
// group. Check [Source.SupportsShareGroups] first.
func (s *Source) ShareGroupsOffsets(ctx context.Context, groups []string) map[string]ShareOffsets {
	out := make(map[string]ShareOffsets, len(groups))
	if len(groups) == 0 {
		return out // kadm treats an empty list as all groups.
	}
	described, err := kadm.NewClient(s.client).DescribeShareGroupOffsets(ctx, groups...)
	s.forgetLostCoordinators(ctx, err)
	byName := map[string]kadm.DescribedShareGroupOffsets{}
	for _, g := range described {
		byName[g.Group] = g
	}
	for _, name := range groups {
		request := "DescribeShareGroupOffsets of group " + name
		g, ok := byName[name]
		switch {
		case !ok && err != nil:
			out[name] = ShareOffsets{Err: s.kadmError(request, err)}
		case !ok:
			out[name] = ShareOffsets{Err: s.connectionError(request, errNotInResponse)}
		case g.Err != nil:
			out[name] = ShareOffsets{Err: s.kadmError(request, g.Err)}
		default:
			out[name] = ShareOffsets{Starts: startOffsets(g)}
		}
	}
	return out
}

func startOffsets(g kadm.DescribedShareGroupOffsets) map[messages.TopicPartition]int64 {
	out := make(map[messages.TopicPartition]int64)
	for _, partitions := range g.Offsets {
		for _, o := range partitions {
			if o.Err == nil && o.StartOffset >= 0 {
				out[messages.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = o.StartOffset
			}
		}
	}
	return out
}

// kadmError converts an error from kadm to a CodeError or a ConnectionError.
func (s *Source) kadmError(request string, err error) error {
	if k, ok := errors.AsType[*kerr.Error](err); ok {
		return &CodeError{Request: request, Code: k.Code}
	}
	return s.connectionError(request, err)
}
