package config

// Node config keys of the group and share coordinators.
const (
	OffsetsTopicPartitions     = "offsets.topic.num.partitions"
	OffsetsTopicRF             = "offsets.topic.replication.factor"
	OffsetsTopicSegmentBytes   = "offsets.topic.segment.bytes"
	OffsetsRetentionMinutes    = "offsets.retention.minutes"
	OffsetsRetentionCheck      = "offsets.retention.check.interval.ms"
	OffsetMetadataMaxBytes     = "offset.metadata.max.bytes"
	GroupMinSessionTimeout     = "group.min.session.timeout.ms"
	GroupMaxSessionTimeout     = "group.max.session.timeout.ms"
	GroupInitialRebalanceDelay = "group.initial.rebalance.delay.ms"
	GroupMaxSize               = "group.max.size"

	ConsumerSessionTimeout    = "group.consumer.session.timeout.ms"
	ConsumerHeartbeatInterval = "group.consumer.heartbeat.interval.ms"
	ConsumerMaxSize           = "group.consumer.max.size"
	ConsumerAssignors         = "group.consumer.assignors"
	ConsumerMigrationPolicy   = "group.consumer.migration.policy"

	ConsumerMinSessionTimeout    = "group.consumer.min.session.timeout.ms"
	ConsumerMaxSessionTimeout    = "group.consumer.max.session.timeout.ms"
	ConsumerMinHeartbeatInterval = "group.consumer.min.heartbeat.interval.ms"
	ConsumerMaxHeartbeatInterval = "group.consumer.max.heartbeat.interval.ms"

	ConsumerAssignmentInterval    = "group.consumer.assignment.interval.ms"
	ConsumerMinAssignmentInterval = "group.consumer.min.assignment.interval.ms"
	ConsumerMaxAssignmentInterval = "group.consumer.max.assignment.interval.ms"

	ShareStateTopicPartitions   = "share.coordinator.state.topic.num.partitions"
	ShareStateTopicRF           = "share.coordinator.state.topic.replication.factor"
	ShareStateTopicSegmentBytes = "share.coordinator.state.topic.segment.bytes"
)

func brokerGroupDefs() []Def {
	return []Def{
		{
			Name: OffsetsTopicPartitions, Type: TypeInt, Default: new("50"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Number of partitions of __consumer_offsets. It must not change after the topic is created.",
		},
		{
			Name: OffsetsTopicRF, Type: TypeShort, Default: new("3"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Replication factor of __consumer_offsets. At creation, it is limited to the number of live nodes.",
		},
		{
			Name: OffsetsTopicSegmentBytes, Type: TypeInt, Default: new("104857600"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Segment size with which __consumer_offsets is created.",
		},
		{
			Name: OffsetsRetentionMinutes, Type: TypeInt, Default: new("10080"), Change: ChangeRestart,
			check: atLeast(1),
			Doc: "How long committed offsets are kept once a group has no members or no longer subscribes " +
				"to the topic.",
		},
		{
			Name: OffsetsRetentionCheck, Type: TypeLong, Default: new("600000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Interval between checks for expired offsets.",
		},
		{
			Name: OffsetMetadataMaxBytes, Type: TypeInt, Default: new("4096"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Maximum size of the metadata in an offset commit.",
		},
		{
			Name: GroupMinSessionTimeout, Type: TypeInt, Default: new("6000"), Change: ChangeRestart, check: atLeast(0),
			Doc: "Minimum session timeout that a classic-protocol member may request.",
		},
		{
			Name: GroupMaxSessionTimeout, Type: TypeInt, Default: new("1800000"), Change: ChangeRestart,
			check: atLeast(0), Doc: "Maximum session timeout that a classic-protocol member may request.",
		},
		{
			Name: GroupInitialRebalanceDelay, Type: TypeInt, Default: new("3000"), Change: ChangeRestart,
			check: atLeast(0), Doc: "How long an empty group waits for more members before its first rebalance.",
		},
		{
			Name: GroupMaxSize, Type: TypeInt, Default: new("2147483647"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Maximum number of members in a classic-protocol group.",
		},
		{
			Name: ConsumerSessionTimeout, Type: TypeInt, Default: new("45000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Default session timeout of consumer-protocol groups (KIP-848).",
		},
		{
			Name: ConsumerMinSessionTimeout, Type: TypeInt, Default: new("45000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Minimum for the group config consumer.session.timeout.ms.",
		},
		{
			Name: ConsumerMaxSessionTimeout, Type: TypeInt, Default: new("60000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Maximum for the group config consumer.session.timeout.ms.",
		},
		{
			Name: ConsumerHeartbeatInterval, Type: TypeInt, Default: new("5000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Default heartbeat interval of consumer-protocol groups.",
		},
		{
			Name: ConsumerMinHeartbeatInterval, Type: TypeInt, Default: new("5000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Minimum for the group config consumer.heartbeat.interval.ms.",
		},
		{
			Name: ConsumerMaxHeartbeatInterval, Type: TypeInt, Default: new("15000"), Change: ChangeRestart,
			check: atLeast(1), Doc: "Maximum for the group config consumer.heartbeat.interval.ms.",
		},
		{
			Name: ConsumerAssignmentInterval, Type: TypeInt, Default: new("1000"), Change: ChangeRestart,
			check: atLeast(0),
			Doc: "Default minimum time between assignments in a consumer-protocol group. " +
				"Changes in between wait for the next assignment.",
		},
		{
			Name: ConsumerMinAssignmentInterval, Type: TypeInt, Default: new("0"), Change: ChangeRestart,
			check: atLeast(0), Doc: "Minimum for the group config consumer.assignment.interval.ms.",
		},
		{
			Name: ConsumerMaxAssignmentInterval, Type: TypeInt, Default: new("15000"), Change: ChangeRestart,
			check: atLeast(0), Doc: "Maximum for the group config consumer.assignment.interval.ms.",
		},
		{
			Name: ConsumerMaxSize, Type: TypeInt, Default: new("2147483647"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Maximum number of members in a consumer-protocol group.",
		},
		{
			Name: ConsumerAssignors, Type: TypeList, Default: new("uniform,range"), Change: ChangeRestart,
			check: someOf("uniform", "range").notEmpty(),
			Doc:   "Server-side assignors that consumer-protocol members may choose. The first is the default.",
		},
		{
			Name: ConsumerMigrationPolicy, Type: TypeString, Default: new("bidirectional"), Change: ChangeRestart,
			check: oneOf("disabled", "upgrade", "downgrade", "bidirectional"),
			Doc: "Whether a group with members may convert from the classic to the consumer protocol (upgrade), " +
				"back (downgrade), or both ways.",
		},
		{
			Name: ShareStateTopicPartitions, Type: TypeInt, Default: new("50"), Change: ChangeRestart,
			check: atLeast(1),
			Doc:   "Number of partitions of __share_group_state. It must not change after the topic is created.",
		},
		{
			Name: ShareStateTopicRF, Type: TypeShort, Default: new("3"), Change: ChangeRestart, check: atLeast(1),
			Doc: "Replication factor of __share_group_state. At creation, it is limited to the number of live nodes.",
		},
		{
			Name: ShareStateTopicSegmentBytes, Type: TypeInt, Default: new("104857600"), Change: ChangeRestart,
			check: atLeast(14), Doc: "Segment size with which __share_group_state is created.",
		},
	}
}

// Config keys of consumer-protocol groups.
const (
	GroupSessionTimeout    = "consumer.session.timeout.ms"
	GroupHeartbeatInterval = "consumer.heartbeat.interval.ms"

	GroupAssignmentInterval = "consumer.assignment.interval.ms"
)

var groupSet = newSet("group", nil, []Def{
	{
		Name: GroupSessionTimeout, Type: TypeInt, Default: new("45000"), Synonyms: synonyms(ConsumerSessionTimeout),
		check: atLeast(1),
		Doc: "Time without a heartbeat after which a member is removed. " +
			"It is limited by group.consumer.min.session.timeout.ms and group.consumer.max.session.timeout.ms.",
	},
	{
		Name: GroupHeartbeatInterval, Type: TypeInt, Default: new("5000"),
		Synonyms: synonyms(ConsumerHeartbeatInterval), check: atLeast(1),
		Doc: "Interval between a member's heartbeats. It is limited by group.consumer.min.heartbeat.interval.ms and " +
			"group.consumer.max.heartbeat.interval.ms.",
	},
	{
		Name: GroupAssignmentInterval, Type: TypeInt, Default: new("1000"),
		Synonyms: synonyms(ConsumerAssignmentInterval), check: atLeast(0),
		Doc: "Minimum time between assignments. It is limited by group.consumer.min.assignment.interval.ms and " +
			"group.consumer.max.assignment.interval.ms.",
	},
}, groupShareDefs())

// Group returns the set of configs of a consumer group or share group.
func Group() *Set { return groupSet }

// GroupTimes holds a group's session timeout, heartbeat interval and assignment interval in
// milliseconds.
type GroupTimes struct{ Session, Heartbeat, Assignment int64 }

// GroupValues returns a group's effective settings. A setting in own, the group's dynamic configs,
// is clamped to the node's minimum and maximum. Any other setting has the node's default.
func GroupValues(own map[string]string, node Values) GroupTimes {
	bounded := func(name, fallback, least, most string) int64 {
		return boundedGroupValue(own, node, name, fallback, least, most)
	}
	return GroupTimes{
		Session: bounded(GroupSessionTimeout, ConsumerSessionTimeout, ConsumerMinSessionTimeout,
			ConsumerMaxSessionTimeout),
		Heartbeat: bounded(GroupHeartbeatInterval, ConsumerHeartbeatInterval, ConsumerMinHeartbeatInterval,
			ConsumerMaxHeartbeatInterval),
		Assignment: bounded(GroupAssignmentInterval, ConsumerAssignmentInterval, ConsumerMinAssignmentInterval,
			ConsumerMaxAssignmentInterval),
	}
}

// boundedGroupValue returns the group config name. The other keys are the node configs with its
// default, minimum and maximum.
func boundedGroupValue(own map[string]string, node Values, name, fallback, least, most string) int64 {
	if _, ok := own[name]; !ok {
		return node.Int64(fallback)
	}
	return min(max(Values{set: groupSet, values: own}.Int64(name), node.Int64(least)), node.Int64(most))
}
