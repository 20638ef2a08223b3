package diff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// groupTopic is the two-partition topic that the test's consumer groups subscribe to.
const groupTopic = "grouped"

func groupSteps() []step {
	return slices.Concat(groupFixtures(), groupOffsetSteps(), classicErrorSteps(), classicGroupSteps(),
		consumerErrorSteps(), consumerGroupSteps(), assignmentIntervalSteps(), groupCleanupSteps())
}

func groupFixtures() []step {
	metadata := func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrMetadataRequest()
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = new(s.scopedName(groupTopic))
		r.Topics = []kmsg.MetadataRequestTopic{t}
		return r
	}
	find := func(kind int8, keys ...string) func(*side, int16) kmsg.Request {
		return func(s *side, version int16) kmsg.Request {
			r := kmsg.NewPtrFindCoordinatorRequest()
			r.CoordinatorType = kind
			for _, k := range keys {
				r.CoordinatorKeys = append(r.CoordinatorKeys, s.scopedName(k))
			}
			if version < 4 {
				r.CoordinatorKey = r.CoordinatorKeys[0]
			}
			return r
		}
	}
	found := func(resp kmsg.Response) bool {
		r := resp.(*kmsg.FindCoordinatorResponse)
		return r.ErrorCode == 0 && !slices.ContainsFunc(r.Coordinators,
			func(c kmsg.FindCoordinatorResponseCoordinator) bool { return c.ErrorCode != 0 })
	}
	return []step{
		{name: "for groups", once: true, req: func(s *side, _ int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.scopedName(groupTopic), 2, 1))
		}},
		{
			name: "of groups", once: true, req: metadata,
			until: func(resp kmsg.Response) bool {
				return len(resp.(*kmsg.MetadataResponse).Topics[0].Partitions) == 2
			},
			save: func(s *side, resp kmsg.Response) {
				t := resp.(*kmsg.MetadataResponse).Topics[0]
				s.saveTopicID(*t.Topic, t.TopicID)
			},
		},
		{name: "coordinator lookup: first group", req: find(0, "g"), once: true, until: found},
		{
			name: "until the coordinator has loaded", once: true,
			req: offsetCommit("o", -1, "", topicList(offsetAt(groupTopic, 0, 1, ""))),
			until: func(resp kmsg.Response) bool {
				return resp.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode == 0
			},
		},
		{name: "coordinator lookup: group", req: find(0, "g"), until: found},
		{name: "of groups", req: find(0, "g", "h"), minVersion: 4, until: found},
		{name: "coordinator lookup: unknown key type", req: find(9, "g"), minVersion: 1},
	}
}

func groupOffset(s *side, topic string, partition int32, offset int64, metadata string) kmsg.OffsetCommitRequestTopic {
	t := kmsg.NewOffsetCommitRequestTopic()
	t.Topic, t.TopicID = s.scopedName(topic), s.topicID(s.scopedName(topic))
	if t.TopicID == [16]byte{} {
		t.TopicID = [16]byte{9}
	}
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Partition = partition
	p.Offset = offset
	p.LeaderEpoch = -1
	p.Metadata = &metadata
	t.Partitions = append(t.Partitions, p)
	return t
}

func offsetCommit(
	group string, generation int32, member string, topics func(*side) []kmsg.OffsetCommitRequestTopic,
) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrOffsetCommitRequest()
		r.Group, r.Generation, r.MemberID = scopedOrEmpty(s, group), generation, savedMemberID(s, member)
		r.Topics = topics(s)
		return r
	}
}

func scopedOrEmpty(s *side, group string) string {
	if group == "" {
		return ""
	}
	return s.scopedName(group)
}

// savedMemberID returns the member ID that an earlier step saved under this name, or else the name
// itself.
func savedMemberID(s *side, member string) string {
	if id, ok := s.saved["member "+member].(string); ok {
		return id
	}
	return member
}

func topicList(topics ...func(*side) kmsg.OffsetCommitRequestTopic) func(*side) []kmsg.OffsetCommitRequestTopic {
	return func(s *side) (out []kmsg.OffsetCommitRequestTopic) {
		for _, t := range topics {
			out = append(out, t(s))
		}
		return out
	}
}

func offsetAt(topic string, partition int32, offset int64, metadata string) func(*side) kmsg.OffsetCommitRequestTopic {
	return func(s *side) kmsg.OffsetCommitRequestTopic { return groupOffset(s, topic, partition, offset, metadata) }
}

// offsetFetch requests a group's committed offsets. Without topics it requests all of them.
func offsetFetch(group, member string, epoch int32, topics ...string) func(*side, int16) kmsg.Request {
	return func(s *side, version int16) kmsg.Request {
		r := kmsg.NewPtrOffsetFetchRequest()
		r.Group = scopedOrEmpty(s, group)
		g := kmsg.NewOffsetFetchRequestGroup()
		g.Group = r.Group
		g.MemberEpoch = epoch
		if member != "" {
			g.MemberID = new(savedMemberID(s, member))
		}
		for _, name := range topics {
			id := s.topicID(s.scopedName(name))
			if id == [16]byte{} {
				id = [16]byte{9}
			}
			r.Topics = append(r.Topics, kmsg.OffsetFetchRequestTopic{
				Topic:      s.scopedName(name),
				Partitions: []int32{0, 1, 7},
			})
			g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{
				Topic:      s.scopedName(name),
				TopicID:    id,
				Partitions: []int32{0, 1, 7},
			})
		}
		if version >= 8 {
			r.Groups = []kmsg.OffsetFetchRequestGroup{g}
		}
		return r
	}
}

func groupOffsetSteps() []step {
	return []step{
		{
			name: "from outside", req: offsetCommit("o", -1, "",
				topicList(offsetAt(groupTopic, 0, 5, "m"), offsetAt("not-there", 0, 5, ""))),
		},
		{name: "of an unknown partition", req: offsetCommit("o", -1, "", topicList(offsetAt(groupTopic, 7, 5, "")))},
		{name: "of nothing", req: offsetCommit("o", -1, "", topicList())},
		{
			name: "with much metadata",
			req: offsetCommit("o", -1, "",
				topicList(offsetAt(groupTopic, 0, 6, strings.Repeat("x", 5000)), offsetAt(groupTopic, 1, 7, ""))),
		},
		{name: "of a negative offset", req: offsetCommit("o", -1, "", topicList(offsetAt(groupTopic, 1, -1, "")))},
		{name: "without a group", req: offsetCommit("", -1, "", topicList(offsetAt(groupTopic, 0, 5, "")))},
		{
			name: "by a member of no group",
			req:  offsetCommit("nobody", 3, "m", topicList(offsetAt(groupTopic, 0, 5, ""))),
		},
		{
			name: "by a member of an empty group",
			req:  offsetCommit("o", 3, "m", topicList(offsetAt(groupTopic, 0, 5, ""))),
		},
		{name: "some", req: offsetFetch("o", "", -1, groupTopic, "not-there")},
		{name: "all", req: offsetFetch("o", "", -1), minVersion: 2},
		{name: "of an unknown group", req: offsetFetch("nobody", "", -1, groupTopic)},
		{name: "all of an unknown group", req: offsetFetch("nobody", "", -1), minVersion: 2},
		{name: "by an unknown member", req: offsetFetch("o", "m", 3, groupTopic), minVersion: 9},
		{name: "without a group", req: offsetFetch("", "", -1, groupTopic)},
	}
}

func subscription(topics ...string) []byte {
	m := kmsg.NewConsumerMemberMetadata()
	m.Version = 1
	m.Topics = topics
	return m.AppendTo(nil)
}

// joinGroup builds the request of a consumer that uses the range assignor.
func joinGroup(group, member string, change func(s *side, r *kmsg.JoinGroupRequest)) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrJoinGroupRequest()
		r.Group, r.MemberID, r.ProtocolType = scopedOrEmpty(s, group), savedMemberID(s, member), "consumer"
		r.SessionTimeoutMillis = 30000
		r.RebalanceTimeoutMillis = 30000
		r.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription(s.scopedName(groupTopic))}}
		if change != nil {
			change(s, r)
		}
		return r
	}
}

func saveMember(name string) func(*side, kmsg.Response) {
	return func(s *side, resp kmsg.Response) { s.saved["member "+name] = resp.(*kmsg.JoinGroupResponse).MemberID }
}

func heartbeat(group string, generation int32, member string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrHeartbeatRequest()
		r.Group, r.Generation, r.MemberID = scopedOrEmpty(s, group), generation, savedMemberID(s, member)
		return r
	}
}

func syncGroup(group string, generation int32, member string, assignment ...byte) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrSyncGroupRequest()
		r.Group, r.Generation, r.MemberID = scopedOrEmpty(s, group), generation, savedMemberID(s, member)
		r.ProtocolType = new("consumer")
		r.Protocol = new("range")
		if assignment != nil {
			r.GroupAssignment = []kmsg.SyncGroupRequestGroupAssignment{{
				MemberID: r.MemberID, MemberAssignment: assignment,
			}}
		}
		return r
	}
}

func leaveGroup(group string, members ...[2]string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrLeaveGroupRequest()
		r.Group = scopedOrEmpty(s, group)
		for _, m := range members {
			r.MemberID = savedMemberID(s, m[0])
			lm := kmsg.NewLeaveGroupRequestMember()
			lm.MemberID = r.MemberID
			if m[1] != "" {
				lm.InstanceID = new(m[1])
			}
			r.Members = append(r.Members, lm)
		}
		return r
	}
}

func describeGroups(groups ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrDescribeGroupsRequest()
		for _, g := range groups {
			r.Groups = append(r.Groups, scopedOrEmpty(s, g))
		}
		return r
	}
}

func deleteOffsets(group, topic string, partitions ...int32) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrOffsetDeleteRequest()
		r.Group = scopedOrEmpty(s, group)
		t := kmsg.OffsetDeleteRequestTopic{Topic: s.scopedName(topic)}
		for _, p := range partitions {
			t.Partitions = append(t.Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: p})
		}
		r.Topics = []kmsg.OffsetDeleteRequestTopic{t}
		return r
	}
}

func deleteGroups(groups ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrDeleteGroupsRequest()
		for _, g := range groups {
			r.Groups = append(r.Groups, scopedOrEmpty(s, g))
		}
		return r
	}
}

func listGroups(states, types []string) func(*side, int16) kmsg.Request {
	return fixedRequest(func() kmsg.Request {
		r := kmsg.NewPtrListGroupsRequest()
		r.StatesFilter = states
		r.TypesFilter = types
		return r
	})
}

func classicErrorSteps() []step {
	return []step{
		{name: "without a group", req: joinGroup("", "", nil)},
		{
			name: "with a short session",
			req:  joinGroup("c", "", func(_ *side, r *kmsg.JoinGroupRequest) { r.SessionTimeoutMillis = 1 }),
		},
		{
			name: "with a long session",
			req:  joinGroup("c", "", func(_ *side, r *kmsg.JoinGroupRequest) { r.SessionTimeoutMillis = 1 << 30 }),
		},
		{name: "as an unknown member", req: joinGroup("c", "nobody", nil)},
		{
			name: "without protocols",
			req:  joinGroup("c", "", func(_ *side, r *kmsg.JoinGroupRequest) { r.Protocols = nil }),
		},
		{
			name: "without a protocol type",
			req:  joinGroup("c", "", func(_ *side, r *kmsg.JoinGroupRequest) { r.ProtocolType = "" }),
		},
		{
			name: "as an unknown static member", req: joinGroup("c", "nobody", func(_ *side, r *kmsg.JoinGroupRequest) {
				r.InstanceID = new("i")
			}), minVersion: 5,
		},
		{name: "to an unknown group", req: heartbeat("nobody", 1, "m")},
		{name: "without a group", req: heartbeat("", 1, "m")},
		{name: "of an unknown group", req: syncGroup("nobody", 1, "m")},
		{name: "without a group", req: syncGroup("", 1, "m")},
		{name: "an unknown group", req: leaveGroup("nobody", [2]string{"m", ""})},
		{name: "without a group", req: leaveGroup("", [2]string{"m", ""})},
		{name: "of groups that aren't there", req: describeGroups("nobody", "")},
		{name: "of an unknown state", req: listGroups([]string{"None"}, nil), minVersion: 4},
		{name: "of an unknown type", req: listGroups(nil, []string{"none"}), minVersion: 5},
		{name: "groups that aren't there", req: deleteGroups("nobody", "")},
		{name: "of an unknown group", req: deleteOffsets("nobody", groupTopic, 0)},
		{name: "an unknown topic", req: deleteOffsets("o", "not-there", 0)},
		{name: "unknown partitions", req: deleteOffsets("o", groupTopic, 7)},
	}
}

// classicGroupSteps takes a classic-protocol group from its first join until it is empty.
func classicGroupSteps() []step {
	assigned := kmsg.NewConsumerMemberAssignment()
	assigned.Version = 1
	assigned.Topics = []kmsg.ConsumerMemberAssignmentTopic{{Topic: groupTopic, Partitions: []int32{0, 1}}}
	return []step{
		{name: "receives its member ID", once: true, req: joinGroup("c", "", nil), save: saveMember("c")},
		{name: "leads", once: true, req: joinGroup("c", "c", nil), save: saveMember("c")},
		{name: "of another generation", once: true, req: syncGroup("c", 9, "c")},
		{name: "of a group without an assignment", req: describeGroups("c")},
		{
			name: "commits before it has synced", once: true,
			req: offsetCommit("c", 1, "c", topicList(offsetAt(groupTopic, 0, 5, ""))),
		},
		{name: "of the leader", once: true, req: syncGroup("c", 1, "c", assigned.AppendTo(nil)...)},
		{name: "again", once: true, req: syncGroup("c", 1, "c")},
		{name: "of the generation", req: heartbeat("c", 1, "c")},
		{name: "of another generation", req: heartbeat("c", 2, "c")},
		{name: "of an unknown member", req: heartbeat("c", 1, "nobody")},
		{name: "of a stable group", req: describeGroups("c")},
		{
			name: "with another type",
			req:  joinGroup("c", "", func(_ *side, r *kmsg.JoinGroupRequest) { r.ProtocolType = "connect" }),
		},
		{
			name: "with another protocol",
			req:  joinGroup("c", "", func(_ *side, r *kmsg.JoinGroupRequest) { r.Protocols[0].Name = "roundrobin" }),
		},
		{name: "by a member", req: offsetCommit("c", 1, "c", topicList(offsetAt(groupTopic, 0, 5, "")))},
		{name: "of another generation", req: offsetCommit("c", 2, "c", topicList(offsetAt(groupTopic, 0, 5, "")))},
		{name: "by another member", req: offsetCommit("c", 1, "nobody", topicList(offsetAt(groupTopic, 0, 5, "")))},
		{
			name: "from outside of a group with members",
			req:  offsetCommit("c", -1, "", topicList(offsetAt(groupTopic, 0, 5, ""))),
		},
		{name: "a group with members", req: deleteGroups("c")},
		{name: "subscribed topic", req: deleteOffsets("c", groupTopic, 0)},
		{name: "of a classic group", req: describeConsumerGroups("c")},
		{name: "by an unknown instance", once: true, req: leaveGroup("c", [2]string{"", "i"}, [2]string{"nobody", ""})},
		{name: "as the last one", once: true, req: leaveGroup("c", [2]string{"c", ""})},
		{name: "of an empty group", req: describeGroups("c")},
		{name: "by a member that left", req: offsetCommit("c", 1, "c", topicList(offsetAt(groupTopic, 0, 5, "")))},
		{name: "of an empty group", req: deleteOffsets("c", groupTopic, 0)},
	}
}

// consumerHeartbeat builds a ConsumerGroupHeartbeat request. Epoch 0 joins the group.
func consumerHeartbeat(
	member string, epoch int32, change func(s *side, r *kmsg.ConsumerGroupHeartbeatRequest),
) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrConsumerGroupHeartbeatRequest()
		r.Group = s.scopedName("k")
		r.MemberID = member
		r.MemberEpoch = epoch
		r.RebalanceTimeoutMillis = -1
		if epoch == 0 {
			r.RebalanceTimeoutMillis = 30000
			r.SubscribedTopicNames = []string{s.scopedName(groupTopic)}
			r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		}
		if change != nil {
			change(s, r)
		}
		return r
	}
}

func describeConsumerGroups(groups ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrConsumerGroupDescribeRequest()
		for _, g := range groups {
			r.Groups = append(r.Groups, scopedOrEmpty(s, g))
		}
		return r
	}
}

func consumerErrorSteps() []step {
	type heartbeatRequest = kmsg.ConsumerGroupHeartbeatRequest
	bad := func(name string, epoch int32, change func(s *side, r *heartbeatRequest)) step {
		return step{name: name, req: consumerHeartbeat("x", epoch, change)}
	}
	return []step{
		bad("without a group", 0, func(_ *side, r *heartbeatRequest) { r.Group = "" }),
		bad("without a member", 1, func(_ *side, r *heartbeatRequest) { r.MemberID = "" }),
		bad("without a member ID", 0, func(_ *side, r *heartbeatRequest) {
			r.Group = ""
			r.MemberID = ""
			r.SubscribedTopicNames = nil
		}),
		bad("an unknown epoch", -3, nil),
		bad("temporary leave without an instance ID", -2, nil),
		bad("an empty instance", 0, func(_ *side, r *heartbeatRequest) { r.InstanceID = new("") }),
		bad("without a rebalance timeout", 0, func(_ *side, r *heartbeatRequest) { r.RebalanceTimeoutMillis = -1 }),
		bad("without partitions", 0, func(_ *side, r *heartbeatRequest) { r.Topics = nil }),
		bad("with partitions", 0, func(s *side, r *heartbeatRequest) {
			r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{{
				TopicID: s.topicID(s.scopedName(groupTopic)), Partitions: []int32{0},
			}}
		}),
		bad("without a subscription", 0, func(_ *side, r *heartbeatRequest) { r.SubscribedTopicNames = nil }),
		bad("with an unknown assignor", 0, func(_ *side, r *heartbeatRequest) { r.ServerAssignor = new("none") }),
		bad("to an unknown group", 1, nil),
		bad("leaves an unknown group", -1, nil),
		{
			name: "with a bad expression", minVersion: 1,
			req: consumerHeartbeat("x", 0, func(_ *side, r *heartbeatRequest) { r.SubscribedTopicRegex = new("(") }),
		},
		{name: "of unknown groups", req: describeConsumerGroups("nobody", "")},
	}
}

// consumerGroupSteps takes a KIP-848 group through joins, rebalances and static membership.
func consumerGroupSteps() []step {
	type heartbeatRequest = kmsg.ConsumerGroupHeartbeatRequest
	has := func(numbers ...int32) func(s *side, r *heartbeatRequest) {
		return func(s *side, r *heartbeatRequest) {
			r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
			if len(numbers) > 0 {
				r.Topics = append(r.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{
					TopicID:    s.topicID(s.scopedName(groupTopic)),
					Partitions: numbers,
				})
			}
		}
	}
	static := func(name string) func(s *side, r *heartbeatRequest) {
		return func(_ *side, r *heartbeatRequest) { r.InstanceID = new(name) }
	}
	do := func(name string, member string, epoch int32, change func(s *side, r *heartbeatRequest)) step {
		return step{name: name, once: true, req: consumerHeartbeat(member, epoch, change)}
	}
	given := func(resp kmsg.Response) bool {
		r := resp.(*kmsg.ConsumerGroupHeartbeatResponse)
		return r.ErrorCode != 0 || (r.Assignment != nil && len(r.Assignment.Topics) > 0)
	}
	wait := func(st step) step { st.until = given; return st }
	describe := func(n int) step {
		return step{name: fmt.Sprintf("of a group in stage %d", n), req: describeConsumerGroups("k")}
	}
	return []step{
		wait(do("first member joins", "m1", 0, nil)),
		do("first member sends an empty heartbeat", "m1", 2, nil),
		do("first member reports its partitions", "m1", 2, has(0, 1)),
		describe(1),
		do("second member joins", "m2", 0, nil),
		describe(2),
		do("second member waits", "m2", 3, has()),
		do("first member is asked to revoke", "m1", 2, has(0, 1)),
		describe(3),
		do("first member omits its partitions", "m1", 2, nil),
		do("first member has revoked", "m1", 2, has(0)),
		wait(do("second member receives the partition", "m2", 3, has())),
		describe(4),
		do("first member with its last epoch", "m1", 2, has(0)),
		do("first member with its previous epoch and a revoked partition", "m1", 2, has(0, 1)),
		do("first member with a future epoch", "m1", 9, has(0)),
		do("first member sends a full heartbeat", "m1", 3, func(s *side, r *heartbeatRequest) {
			has(0)(s, r)
			r.RebalanceTimeoutMillis, r.SubscribedTopicNames = 30000, []string{s.scopedName(groupTopic)}
		}),
		do("unknown member", "x", 3, has()),
		{name: "of a consumer group", req: describeGroups("k")},
		{
			name: "by a member", req: offsetCommit("k", 3, "m1", topicList(offsetAt(groupTopic, 0, 5, ""))),
			minVersion: 9,
		},
		{
			name: "with an older epoch", req: offsetCommit("k", 2, "m1", topicList(offsetAt(groupTopic, 0, 5, ""))),
			minVersion: 9,
		},
		{
			name: "with an older epoch, for another member's partition",
			req:  offsetCommit("k", 2, "m2", topicList(offsetAt(groupTopic, 0, 5, ""))), minVersion: 9,
		},
		{
			name: "with a newer epoch", req: offsetCommit("k", 4, "m1", topicList(offsetAt(groupTopic, 0, 5, ""))),
			minVersion: 9,
		},
		{
			name: "by an unknown member",
			req:  offsetCommit("k", 3, "x", topicList(offsetAt(groupTopic, 0, 5, ""))), minVersion: 9,
		},
		{
			name: "by a member, in an old version",
			req:  offsetCommit("k", 3, "m1", topicList(offsetAt(groupTopic, 0, 5, ""))), maxVersion: 8,
		},
		{
			name: "from outside of a consumer group",
			req:  offsetCommit("k", -1, "", topicList(offsetAt(groupTopic, 0, 5, ""))),
		},
		{name: "by a member of the consumer group", req: offsetFetch("k", "m1", 3, groupTopic), minVersion: 9},
		{name: "with a stale epoch", req: offsetFetch("k", "m1", 2, groupTopic), minVersion: 9},
		{name: "by a non-member of the consumer group", req: offsetFetch("k", "x", 3, groupTopic), minVersion: 9},
		{name: "from outside of the consumer group", req: offsetFetch("k", "", -1, groupTopic)},
		{name: "a consumer group with members", req: deleteGroups("k")},
		{name: "topic that a consumer group subscribes to", req: deleteOffsets("k", groupTopic, 0)},
		{name: "of a member of the consumer protocol", req: heartbeat("k", 3, "m1")},
		{name: "of a member of the consumer protocol", req: syncGroup("k", 3, "m1")},
		do("second member leaves", "m2", -1, nil),
		describe(5),
		wait(do("first member regains all partitions", "m1", 3, has(0))),
		do("a static member joins", "s1", 0, static("i")),
		do("a static member joins with a taken instance ID", "s2", 0, static("i")),
		do("first member is asked to revoke for the static member", "m1", 4, has(0, 1)),
		do("first member has revoked for the static member", "m1", 4, has(0)),
		wait(do("the static member receives the partition", "s1", 5, static("i"))),
		do("another member uses the instance ID", "s2", 5, static("i")),
		do("the static member is away", "s1", -2, static("i")),
		describe(6),
		do("the static member is back", "s2", 0, static("i")),
		describe(7),
		do("the static member leaves", "s2", -1, static("i")),
		{name: "a member of the consumer protocol", once: true, req: leaveGroup("k", [2]string{"m1", ""})},
		describe(8),
		do("after removal", "m1", 5, has(0)),
	}
}

// assignmentIntervalSteps tests a group that defers reassignment for a configured interval (KIP-1263).
func assignmentIntervalSteps() []step {
	type heartbeatRequest = kmsg.ConsumerGroupHeartbeatRequest
	interval := func(millis string) step {
		return step{name: "assignment interval: " + millis, once: true, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrIncrementalAlterConfigsRequest()
			rr := kmsg.NewIncrementalAlterConfigsRequestResource()
			rr.ResourceType, rr.ResourceName = 32, s.scopedName("ki")
			c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
			c.Name = "consumer.assignment.interval.ms"
			c.Value = new(millis)
			if millis == "" {
				c.Op = kmsg.IncrementalAlterConfigOpDelete
				c.Value = nil
			}
			rr.Configs = append(rr.Configs, c)
			r.Resources = append(r.Resources, rr)
			return r
		}}
	}
	do := func(name, member string, epoch int32, numbers ...int32) step {
		return step{name: "assignment interval: " + name, once: true,
			req: consumerHeartbeat(member, epoch, func(s *side, r *heartbeatRequest) {
				r.Group = s.scopedName("ki")
				if numbers != nil {
					r.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
				}
				if len(numbers) > 0 {
					r.Topics = append(r.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{
						TopicID:    s.topicID(s.scopedName(groupTopic)),
						Partitions: numbers,
					})
				}
			})}
	}
	describe := func(n int) step {
		return step{
			name: fmt.Sprintf("assignment interval: stage %d", n),
			once: true,
			req:  describeConsumerGroups("ki"),
		}
	}
	given := func(resp kmsg.Response) bool {
		r := resp.(*kmsg.ConsumerGroupHeartbeatResponse)
		return r.ErrorCode != 0 || (r.Assignment != nil && len(r.Assignment.Topics) > 0)
	}
	wait := func(st step) step { st.until = given; return st }
	none := []int32{}
	return []step{
		interval("16000"), interval("15000"),
		do("first member joins", "m1", 0), describe(1),
		do("first member acknowledges its assignment", "m1", 2, 0, 1),
		do("second member joins", "m2", 0), describe(2),
		do("second member heartbeats", "m2", 2, none...),
		do("first member heartbeats", "m1", 2, 0, 1), describe(3),
		do("first member leaves", "m1", -1), describe(4),
		do("second member heartbeats alone", "m2", 2, none...),
		do("second member leaves", "m2", -1), describe(5),
		do("a third joins the empty group", "m3", 0), describe(6),
		interval("0"),
		wait(do("the third again", "m3", 2, none...)), describe(7),
		do("the third leaves", "m3", -1),
		interval(""),
	}
}

func groupCleanupSteps() []step {
	return []step{
		{name: "groups", once: true, req: deleteGroups("c", "k", "o")},
		{name: "groups again", once: true, req: deleteGroups("c", "k", "o")},
	}
}
