package diff

import "github.com/twmb/franz-go/pkg/kmsg"

func alterShareOffsets(group string, offset int64, topics ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrAlterShareGroupOffsetsRequest()
		r.GroupID = scopedOrEmpty(s, group)
		for _, name := range topics {
			t := kmsg.NewAlterShareGroupOffsetsRequestTopic()
			t.Topic = s.scopedName(name)
			for _, p := range []int32{0, 1} {
				rp := kmsg.NewAlterShareGroupOffsetsRequestTopicPartition()
				rp.Partition = p
				rp.StartOffset = offset
				t.Partitions = append(t.Partitions, rp)
			}
			r.Topics = append(r.Topics, t)
		}
		return r
	}
}

// describeShareOffsets requests a share group's offsets. Without topics it requests all of them.
func describeShareOffsets(group string, topics ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
		g := kmsg.NewDescribeShareGroupOffsetsRequestGroup()
		g.GroupID = scopedOrEmpty(s, group)
		for _, name := range topics {
			g.Topics = append(g.Topics, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{
				Topic:      s.scopedName(name),
				Partitions: []int32{0, 1},
			})
		}
		r.Groups = append(r.Groups, g)
		return r
	}
}

func deleteShareOffsets(group string, topics ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrDeleteShareGroupOffsetsRequest()
		r.GroupID = scopedOrEmpty(s, group)
		for _, name := range topics {
			r.Topics = append(r.Topics, kmsg.DeleteShareGroupOffsetsRequestTopic{Topic: s.scopedName(name)})
		}
		return r
	}
}

func describeShareGroups(groups ...string) func(*side, int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrShareGroupDescribeRequest()
		for _, g := range groups {
			r.GroupIDs = append(r.GroupIDs, scopedOrEmpty(s, g))
		}
		return r
	}
}

// unauthorizedShareSteps covers the share group APIs. These steps run only as a user without
// permissions.
func unauthorizedShareSteps() []step {
	v1 := shareConsumer{group: "sg", topic: "data", member: "AAAAAAAAAAAAAAAAAAAAAQ", version: 1}
	v2 := v1
	v2.version = 2
	return []step{
		v1.heartbeat("join"),
		v1.fetch("open a session", 1, nil), v2.fetch("open a session", 1, nil),
		v1.acknowledge("open a session"), v2.acknowledge("open a session"),
		{name: "a share group", req: describeShareGroups("sg")},
		{name: "offsets of a share group", req: describeShareOffsets("sg", "data", "not-there")},
		{name: "all offsets of a share group", req: describeShareOffsets("sg")},
		{name: "alter a share group", req: alterShareOffsets("sg", 3, "data", "not-there")},
		{name: "delete offsets of a share group", req: deleteShareOffsets("sg", "data", "not-there")},
	}
}
