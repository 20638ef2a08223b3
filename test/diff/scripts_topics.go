package diff

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func versionSteps() []step {
	versions := func(name, version string) func(*side, int16) kmsg.Request {
		return fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrApiVersionsRequest()
			r.ClientSoftwareName = name
			r.ClientSoftwareVersion = version
			r.NodeID = -1
			return r
		})
	}
	return []step{
		{name: "as a client does", req: versions("diff", "1.0")},
		{name: "bad software name", req: versions("!", "1.0"), minVersion: 3},
		{name: "no software name", req: versions("", ""), minVersion: 3},
		{name: "another cluster", minVersion: 5, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrApiVersionsRequest()
			r.ClientSoftwareName = "diff"
			r.ClientSoftwareVersion = "1.0"
			r.ClusterID = new("another")
			r.NodeID = 1
			return r
		})},
		{name: "a node without a cluster", minVersion: 5, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrApiVersionsRequest()
			r.ClientSoftwareName = "diff"
			r.ClientSoftwareVersion = "1.0"
			r.NodeID = 1
			return r
		})},
		{name: "version from the future", req: versions("diff", "1.0"), exactVersion: new(int16(99))},
	}
}

// newTopic builds a CreateTopics entry. configs holds alternating names and values.
func newTopic(name string, partitions int32, replicas int16, configs ...string) kmsg.CreateTopicsRequestTopic {
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic = name
	t.NumPartitions = partitions
	t.ReplicationFactor = replicas
	for i := 0; i < len(configs); i += 2 {
		c := kmsg.NewCreateTopicsRequestTopicConfig()
		c.Name = configs[i]
		c.Value = new(configs[i+1])
		t.Configs = append(t.Configs, c)
	}
	return t
}

func topicWithAssignment(name string, replicas ...[]int32) kmsg.CreateTopicsRequestTopic {
	t := newTopic(name, -1, -1)
	for i, r := range replicas {
		a := kmsg.NewCreateTopicsRequestTopicReplicaAssignment()
		a.Partition = int32(i)
		a.Replicas = r
		t.ReplicaAssignment = append(t.ReplicaAssignment, a)
	}
	return t
}

func createTopicsRequest(topics ...kmsg.CreateTopicsRequestTopic) kmsg.Request {
	r := kmsg.NewPtrCreateTopicsRequest()
	r.Topics = topics
	r.TimeoutMillis = 15000
	return r
}

func topicSteps() []step {
	name := func(st string) func(s *side, v int16) string {
		return func(s *side, v int16) string { return s.versionedName(st, v) }
	}
	simple := func(label string, topic func(s *side, v int16) kmsg.CreateTopicsRequestTopic) step {
		return step{name: label, req: func(s *side, v int16) kmsg.Request { return createTopicsRequest(topic(s, v)) }}
	}
	fresh := name("made")
	steps := []step{
		simple("a topic", func(s *side, v int16) kmsg.CreateTopicsRequestTopic { return newTopic(fresh(s, v), 3, 1) }),
		simple("it exists", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(fresh(s, v), 3, 1)
		}),
		simple("default counts", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("default", v), -1, -1)
		}),
		simple("with configs", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("configured", v), 1, 1, "cleanup.policy", "compact",
				"retention.ms", "86400000")
		}),
		simple("assigned", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return topicWithAssignment(s.versionedName("assigned", v), []int32{1}, []int32{1})
		}),
		simple("assigned to an unknown broker", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return topicWithAssignment(s.versionedName("assigned-bad", v), []int32{77})
		}),
		simple("assigned twice to one broker", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return topicWithAssignment(s.versionedName("assigned-twice", v), []int32{1, 1})
		}),
		simple("assigned to no brokers", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return topicWithAssignment(s.versionedName("assigned-none", v), []int32{})
		}),
		simple("assigned with a hole", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			t := topicWithAssignment(s.versionedName("assigned-hole", v), []int32{1}, []int32{1})
			t.ReplicaAssignment[1].Partition = 5
			return t
		}),
		simple("counts and assigned", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			t := topicWithAssignment(s.versionedName("assigned-counts", v), []int32{1})
			t.NumPartitions = 1
			t.ReplicationFactor = 1
			return t
		}),
		simple("assigned unequally", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return topicWithAssignment(s.versionedName("assigned-unequal", v), []int32{1}, []int32{1, 2})
		}),
		simple("no partitions", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("zero", v), 0, 1)
		}),
		simple("negative partitions", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("negative", v), -2, 1)
		}),
		simple("no replicas", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("norf", v), 1, 0)
		}),
		simple("negative replicas", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("negrf", v), 1, -2)
		}),
		simple("more replicas than brokers", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("rf", v), 1, 5)
		}),
		simple("empty name", func(*side, int16) kmsg.CreateTopicsRequestTopic { return newTopic("", 1, 1) }),
		simple("name of dots", func(*side, int16) kmsg.CreateTopicsRequestTopic { return newTopic("..", 1, 1) }),
		simple("bad characters", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("a b", v), 1, 1)
		}),
		simple("name too long", func(*side, int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(strings.Repeat("x", 250), 1, 1)
		}),
		simple("unknown config", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("cfg", v), 1, 1, "no.such.config", "1")
		}),
		simple("bad config value", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("cfg", v), 1, 1, "retention.ms", "soon")
		}),
		simple("config out of range", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("cfg", v), 1, 1, "min.insync.replicas", "0")
		}),
		simple("config without a value", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			t := newTopic(s.versionedName("cfg-null", v), 1, 1, "retention.ms", "")
			t.Configs[0].Value = nil
			return t
		}),
		simple("config named twice", func(s *side, v int16) kmsg.CreateTopicsRequestTopic {
			return newTopic(s.versionedName("cfg-twice", v), 1, 1, "retention.ms", "1", "retention.ms", "2")
		}),
		{name: "validate only", req: func(s *side, v int16) kmsg.Request {
			r := createTopicsRequest(newTopic(s.versionedName("validated", v), 2, 1, "retention.ms",
				"5")).(*kmsg.CreateTopicsRequest)
			r.ValidateOnly = true
			return r
		}},
		{name: "a topic named twice", req: func(s *side, v int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.versionedName("twice", v), 1, 1),
				newTopic(s.versionedName("twice", v), 2, 1))
		}},
		{name: "good and bad together", req: func(s *side, v int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.versionedName("good", v), 1, 1), newTopic("", 1, 1),
				newTopic(s.versionedName("good2", v), 0, 1))
		}},
		{name: "no topics", req: fixedRequest(func() kmsg.Request { return createTopicsRequest() })},
		{name: "names that collide as metrics", req: func(s *side, v int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.versionedName("col.a_b", v), 1, 1),
				newTopic(s.versionedName("col_a.b", v), 1, 1))
		}},
		{name: "collides with one that is there", req: func(s *side, v int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.versionedName("col_a_b", v), 1, 1))
		}},
		{
			name: "an internal topic's name", req: fixedRequest(func() kmsg.Request {
				return createTopicsRequest(newTopic("__cluster_metadata", 1, 1))
			}),
		},
	}
	// Create the topics that later steps use.
	later := []string{"t", "t2", "data", "small", "segments", "time", "compacted", "gone"}
	for _, t := range later {
		steps = append(steps, step{name: "for later: " + t, once: true, req: func(s *side, _ int16) kmsg.Request {
			switch t {
			case "small":
				return createTopicsRequest(newTopic(s.scopedName(t), 1, 1, "max.message.bytes", "200"))
			case "segments":
				return createTopicsRequest(newTopic(s.scopedName(t), 1, 1, "segment.bytes", "1048576",
					"max.message.bytes", "4000000"))
			case "time":
				return createTopicsRequest(newTopic(s.scopedName(t), 1, 1, "message.timestamp.type", "LogAppendTime"))
			case "compacted":
				return createTopicsRequest(newTopic(s.scopedName(t), 1, 1, "cleanup.policy", "compact"))
			}
			return createTopicsRequest(newTopic(s.scopedName(t), 2, 1))
		}, save: func(s *side, resp kmsg.Response) {
			for _, c := range resp.(*kmsg.CreateTopicsResponse).Topics {
				s.saveTopicID(c.Topic, c.TopicID)
			}
		}})
	}
	return append(steps, awaitLeaders(later...))
}

// awaitLeaders polls Metadata until every partition of the topics has a leader.
func awaitLeaders(topics ...string) step {
	return step{
		name: "topics of later steps", once: true, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrMetadataRequest()
			for _, t := range topics {
				rt := kmsg.NewMetadataRequestTopic()
				rt.Topic = new(s.scopedName(t))
				r.Topics = append(r.Topics, rt)
			}
			return r
		},
		until: func(resp kmsg.Response) bool {
			return !slices.ContainsFunc(resp.(*kmsg.MetadataResponse).Topics, func(t kmsg.MetadataResponseTopic) bool {
				return t.ErrorCode != 0 || slices.ContainsFunc(t.Partitions,
					func(p kmsg.MetadataResponseTopicPartition) bool { return p.ErrorCode != 0 })
			})
		},
	}
}

func metadataSteps() []step {
	describe := func(names ...string) func(s *side, v int16) kmsg.Request {
		return func(s *side, v int16) kmsg.Request {
			r := kmsg.NewPtrMetadataRequest()
			r.Topics = []kmsg.MetadataRequestTopic{}
			r.AllowAutoTopicCreation = false
			for _, n := range names {
				t := kmsg.NewMetadataRequestTopic()
				if n != "" {
					n = s.scopedName(n)
				}
				t.Topic = &n
				r.Topics = append(r.Topics, t)
			}
			return r
		}
	}
	byID := func(ids func(s *side) [][16]byte) func(s *side, v int16) kmsg.Request {
		return func(s *side, v int16) kmsg.Request {
			r := describe()(s, v).(*kmsg.MetadataRequest)
			for _, id := range ids(s) {
				t := kmsg.NewMetadataRequestTopic()
				t.TopicID = id
				r.Topics = append(r.Topics, t)
			}
			return r
		}
	}
	return []step{
		{name: "one topic", req: describe("t")},
		{name: "two topics", req: describe("t", "data")},
		{name: "unknown topic", req: describe("nowhere")},
		{name: "unknown topic, may be created", req: func(s *side, v int16) kmsg.Request {
			r := describe("nowhere")(s, v).(*kmsg.MetadataRequest)
			r.AllowAutoTopicCreation = true
			return r
		}},
		{name: "bad name", req: describe("a b")},
		{name: "empty name", req: describe("")},
		{name: "name too long", req: describe(strings.Repeat("x", 300))},
		{name: "duplicate topic", req: describe("t", "t")},
		{name: "no topics", req: describe(), minVersion: 1},
		{name: "with operations", minVersion: 8, maxVersion: 10, req: func(s *side, v int16) kmsg.Request {
			r := describe("t")(s, v).(*kmsg.MetadataRequest)
			r.IncludeTopicAuthorizedOperations = true
			r.IncludeClusterAuthorizedOperations = true
			return r
		}},
		{name: "with topic operations", minVersion: 11, req: func(s *side, v int16) kmsg.Request {
			r := describe("t")(s, v).(*kmsg.MetadataRequest)
			r.IncludeTopicAuthorizedOperations = true
			return r
		}},
		{
			name: "by id", minVersion: 12,
			req: byID(func(s *side) [][16]byte { return [][16]byte{s.topicID(s.scopedName("t"))} }),
		},
		{name: "by unknown id", minVersion: 12, req: byID(func(*side) [][16]byte { return [][16]byte{{1, 2, 3}} })},
		{
			name: "by known and unknown id", minVersion: 12,
			req: byID(func(s *side) [][16]byte { return [][16]byte{s.topicID(s.scopedName("t")), {1, 2, 3}} }),
		},
		{name: "null name without id", minVersion: 10, req: byID(func(*side) [][16]byte { return [][16]byte{{}} })},
		{name: "id and name", minVersion: 10, req: func(s *side, v int16) kmsg.Request {
			r := describe("t")(s, v).(*kmsg.MetadataRequest)
			r.Topics[0].TopicID = s.topicID(s.scopedName("t"))
			return r
		}},
		{
			name: "id before version 12", minVersion: 10, maxVersion: 11,
			req: byID(func(s *side) [][16]byte { return [][16]byte{s.topicID(s.scopedName("t"))} }),
		},
	}
}
