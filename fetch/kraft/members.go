package kraft

import (
	"cmp"
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/groups"
)

// MembersAdvice says what to do about groups that had members while their topics were locked.
const MembersAdvice = "stop those applications, and reset any offsets that are ahead of their results; " +
	"see docs/how-to/kafka-standby.md#applications-that-started-early"

// ActiveGroups returns, by topic, the sorted names of the groups of any type whose members use it. With an error, the
// result is incomplete.
func (c *Cluster) ActiveGroups(ctx context.Context) (map[string][]string, error) {
	found, err := askHosts(ctx, c, func(host kmsg.Requestor) (groupTopics, error) {
		return c.activeGroupsOf(ctx, host)
	})
	byTopic := map[string][]string{}
	for _, used := range found {
		for group, topics := range used {
			for topic := range topics {
				byTopic[topic] = append(byTopic[topic], group)
			}
		}
	}
	for topic, names := range byTopic {
		slices.Sort(names)
		byTopic[topic] = slices.Compact(names)
	}
	return byTopic, err
}

// groupTopics has the topics that each group uses.
type groupTopics map[string]map[string]bool

func (used groupTopics) add(group string, topics ...string) {
	for _, topic := range topics {
		if used[group] == nil {
			used[group] = map[string]bool{}
		}
		used[group][topic] = true
	}
}

func (c *Cluster) activeGroupsOf(ctx context.Context, coordinator kmsg.Requestor) (groupTopics, error) {
	listed, err := request[*kmsg.ListGroupsResponse](ctx, coordinator, kmsg.NewPtrListGroupsRequest())
	if err != nil {
		return nil, err
	}
	err = codeError("ListGroups", listed.ErrorCode, nil)
	byType := map[string][]string{}
	for _, g := range listed.Groups {
		if g.GroupState != "Empty" && g.GroupState != "Dead" {
			byType[g.GroupType] = append(byType[g.GroupType], g.Group)
		}
	}
	used := groupTopics{}
	var unknown []Group
	for groupType, names := range byType {
		for chunk := range slices.Chunk(names, groupsAtOnce) {
			err = cmp.Or(err, used.describer(groupType)(ctx, coordinator, chunk))
		}
		for _, name := range names {
			if used[name] == nil {
				unknown = append(unknown, Group{Name: name, Share: groupType == groups.TypeShare})
			}
		}
	}
	// A classic group does not reveal its subscriptions while it rebalances.
	for group, offsets := range c.OffsetsOf(ctx, unknown) {
		for _, o := range offsets {
			used.add(group, o.Topic)
		}
	}
	return used, cmp.Or(err, context.Cause(ctx))
}

// describer returns the function that adds the topics of groups with the given type.
func (used groupTopics) describer(groupType string) func(context.Context, kmsg.Requestor, []string) error {
	switch groupType {
	case groups.TypeConsumer:
		return used.addConsumerGroups
	case groups.TypeShare:
		return used.addShareGroups
	case "streams":
		return used.addStreamsGroups
	}
	return used.addClassicGroups
}

// describeError ignores a group that has just gone, and those that belong to the other users of a shared target.
func describeError(code int16) error {
	if code == kerr.GroupIDNotFound.Code || code == kerr.GroupAuthorizationFailed.Code ||
		code == kerr.TopicAuthorizationFailed.Code {
		return nil
	}
	return codeError("the description of a group", code, nil)
}

func (used groupTopics) addClassicGroups(ctx context.Context, coordinator kmsg.Requestor, names []string) error {
	resp, err := request[*kmsg.DescribeGroupsResponse](ctx, coordinator, &kmsg.DescribeGroupsRequest{Groups: names})
	if err != nil {
		return err
	}
	for _, g := range resp.Groups {
		err = cmp.Or(err, describeError(g.ErrorCode))
		for _, m := range g.Members {
			var subscription kmsg.ConsumerMemberMetadata
			if g.ProtocolType == "consumer" && subscription.ReadFrom(m.ProtocolMetadata) == nil {
				used.add(g.Group, subscription.Topics...)
			}
		}
	}
	return err
}

func (used groupTopics) addConsumerGroups(ctx context.Context, coordinator kmsg.Requestor, names []string) error {
	resp, err := request[*kmsg.ConsumerGroupDescribeResponse](ctx, coordinator,
		&kmsg.ConsumerGroupDescribeRequest{Groups: names})
	if err != nil {
		return err
	}
	for _, g := range resp.Groups {
		err = cmp.Or(err, describeError(g.ErrorCode))
		for _, m := range g.Members {
			used.add(g.Group, m.SubscribedTopics...)
			for _, t := range m.TargetAssignment.TopicPartitions { // a member may subscribe to a pattern
				used.add(g.Group, t.Topic)
			}
		}
	}
	return err
}

func (used groupTopics) addShareGroups(ctx context.Context, coordinator kmsg.Requestor, names []string) error {
	resp, err := request[*kmsg.ShareGroupDescribeResponse](ctx, coordinator,
		&kmsg.ShareGroupDescribeRequest{GroupIDs: names})
	if err != nil {
		return err
	}
	for _, g := range resp.Groups {
		err = cmp.Or(err, describeError(g.ErrorCode))
		for _, m := range g.Members {
			used.add(g.GroupID, m.SubscribedTopicNames...)
		}
	}
	return err
}

func (used groupTopics) addStreamsGroups(ctx context.Context, coordinator kmsg.Requestor, names []string) error {
	resp, err := request[*kmsg.StreamsGroupDescribeResponse](ctx, coordinator,
		&kmsg.StreamsGroupDescribeRequest{Groups: names})
	if err != nil {
		return err
	}
	for _, g := range resp.Groups {
		err = cmp.Or(err, describeError(g.ErrorCode))
		if g.Topology == nil {
			continue
		}
		for _, s := range g.Topology.Subtopologies {
			used.add(g.Group, s.SourceTopics...)
			for _, t := range slices.Concat(s.RepartitionSourceTopics, s.StateChangelogTopics) {
				used.add(g.Group, t.Topic)
			}
		}
	}
	return err
}
