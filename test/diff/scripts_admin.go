package diff

import (
	"github.com/twmb/franz-go/pkg/kmsg"
)

// describeConfigsRequest builds a request for one resource. Without names it describes all
// configs.
func describeConfigsRequest(typ kmsg.ConfigResourceType, name string, names ...string) *kmsg.DescribeConfigsRequest {
	r := kmsg.NewPtrDescribeConfigsRequest()
	r.IncludeSynonyms = true
	r.IncludeDocumentation = true
	res := kmsg.NewDescribeConfigsRequestResource()
	res.ResourceType = typ
	res.ResourceName = name
	res.ConfigNames = names
	r.Resources = append(r.Resources, res)
	return r
}

func describeConfigsSteps() []step {
	of := func(label string, typ kmsg.ConfigResourceType, name func(s *side) string, names ...string) step {
		return step{
			name: label,
			req:  func(s *side, _ int16) kmsg.Request { return describeConfigsRequest(typ, name(s), names...) },
		}
	}
	plain := func(n string) func(*side) string { return func(*side) string { return n } }
	topic := func(n string) func(*side) string { return func(s *side) string { return s.scopedName(n) } }
	return []step{
		of("a topic", 2, topic("t")),
		of("a topic with configs", 2, topic("compacted"), "cleanup.policy", "retention.ms"),
		of("unknown config of a topic", 2, topic("t"), "no.such.config"),
		of("unknown topic", 2, topic("nowhere")),
		of("bad topic name", 2, plain("a b")),
		of("empty topic name", 2, plain("")),
		of("a broker", 4, plain("1")),
		of("selected broker configs", 4, plain("1"), "message.max.bytes", "log.retention.hours", "num.partitions",
			"node.id", "log.segment.bytes", "compression.type"),
		of("cluster-wide broker defaults", 4, plain("")),
		of("another broker", 4, plain("5")),
		of("invalid broker ID", 4, plain("x")),
		of("loggers", 8, plain("1")),
		of("loggers of invalid broker ID", 8, plain("x")),
		of("a group", 32, plain("g")),
		of("group without name", 32, plain("")),
		of("client metrics", 16, plain("m")),
		of("client metrics without name", 16, plain("")),
		of("unknown type", 99, plain("x")),
		of("type 0", 0, plain("x")),
		{name: "no resources", req: fixedRequest(func() kmsg.Request { return kmsg.NewPtrDescribeConfigsRequest() })},
		{name: "empty list of names", req: func(s *side, _ int16) kmsg.Request {
			r := describeConfigsRequest(2, s.scopedName("t"))
			r.Resources[0].ConfigNames = []string{}
			return r
		}},
		{name: "without synonyms", req: func(s *side, _ int16) kmsg.Request {
			r := describeConfigsRequest(2, s.scopedName("t"), "retention.ms")
			r.IncludeSynonyms = false
			r.IncludeDocumentation = false
			return r
		}},
		{name: "a resource twice", req: func(s *side, _ int16) kmsg.Request {
			r := describeConfigsRequest(2, s.scopedName("t"), "retention.ms")
			r.Resources = append(r.Resources, r.Resources[0])
			return r
		}},
	}
}

type configChange struct {
	name  string
	op    kmsg.IncrementalAlterConfigOp
	value *string
}

func alterConfigsRequest(
	typ kmsg.ConfigResourceType, name string, changes ...configChange,
) *kmsg.IncrementalAlterConfigsRequest {
	r := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType = typ
	res.ResourceName = name
	for _, c := range changes {
		rc := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
		rc.Name = c.name
		rc.Op = c.op
		rc.Value = c.value
		res.Configs = append(res.Configs, rc)
	}
	r.Resources = append(r.Resources, res)
	return r
}

func alterConfigsSteps() []step {
	const (
		set = iota
		del
		app
		sub
	)
	of := func(label string, typ kmsg.ConfigResourceType, name string, changes ...configChange) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			if typ == 2 && name != "" {
				return alterConfigsRequest(typ, s.scopedName(name), changes...)
			}
			return alterConfigsRequest(typ, name, changes...)
		}}
	}
	old := func(label string, typ kmsg.ConfigResourceType, name string, pairs ...string) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrAlterConfigsRequest()
			res := kmsg.NewAlterConfigsRequestResource()
			res.ResourceType = typ
			res.ResourceName = name
			if typ == 2 && name != "" {
				res.ResourceName = s.scopedName(name)
			}
			for i := 0; i < len(pairs); i += 2 {
				c := kmsg.NewAlterConfigsRequestResourceConfig()
				c.Name = pairs[i]
				c.Value = new(pairs[i+1])
				res.Configs = append(res.Configs, c)
			}
			r.Resources = append(r.Resources, res)
			return r
		}}
	}
	seen := func(label string, typ kmsg.ConfigResourceType, name string, names ...string) step {
		return step{name: "after: " + label, once: true, req: func(s *side, _ int16) kmsg.Request {
			n := name
			if typ == 2 {
				n = s.scopedName(n)
			}
			return describeConfigsRequest(typ, n, names...)
		}}
	}
	return []step{
		of("set", 2, "t", configChange{"retention.ms", set, new("60000000")}),
		seen("set", 2, "t", "retention.ms"),
		of("set what is set", 2, "t", configChange{"retention.ms", set, new("60000000")}),
		of("delete", 2, "t", configChange{"retention.ms", del, nil}),
		of("delete what isn't set", 2, "t", configChange{"retention.ms", del, nil}),
		of("delete an unknown config", 2, "t", configChange{"no.such.config", del, nil}),
		of("append to a list", 2, "t", configChange{"cleanup.policy", app, new("compact")}),
		seen("append", 2, "t", "cleanup.policy"),
		of("append what is there", 2, "t", configChange{"cleanup.policy", app, new("compact")}),
		of("subtract from a list", 2, "t", configChange{"cleanup.policy", sub, new("compact")}),
		of("subtract what isn't there", 2, "t", configChange{"cleanup.policy", sub, new("compact")}),
		of("delete the list", 2, "t", configChange{"cleanup.policy", del, nil}),
		of("append to a scalar", 2, "t", configChange{"retention.ms", app, new("5")}),
		of("subtract from a scalar", 2, "t", configChange{"retention.ms", sub, new("5")}),
		of("set null", 2, "t", configChange{"retention.ms", set, nil}),
		of("append null", 2, "t", configChange{"cleanup.policy", app, nil}),
		of("set a bad value", 2, "t", configChange{"retention.ms", set, new("soon")}),
		of("out of range", 2, "t", configChange{"retention.ms", set, new("-5")}),
		of("unknown config", 2, "t", configChange{"no.such.config", set, new("1")}),
		of("empty config name", 2, "t", configChange{"", set, new("1")}),
		of("config twice", 2, "t", configChange{"retention.ms", set, new("1")},
			configChange{"retention.ms", set, new("2")}),
		of("unknown operation", 2, "t", configChange{"retention.ms", 9, new("1")}),
		of("unknown topic", 2, "nowhere", configChange{"retention.ms", set, new("1")}),
		of("empty topic name", 2, "", configChange{"retention.ms", set, new("1")}),
		of("no changes", 2, "t"),
		of("one good, one bad", 2, "t", configChange{"retention.ms", set, new("70000000")}, configChange{
			"no.such.config", set, new("1"),
		}),
		seen("one good, one bad", 2, "t", "retention.ms"),
		{name: "validate only", req: func(s *side, _ int16) kmsg.Request {
			r := alterConfigsRequest(2, s.scopedName("t"), configChange{"retention.ms", set, new("80000000")})
			r.ValidateOnly = true
			return r
		}},
		{name: "resource twice", req: func(s *side, _ int16) kmsg.Request {
			r := alterConfigsRequest(2, s.scopedName("t"), configChange{"retention.ms", set, new("80000000")})
			r.Resources = append(r.Resources, r.Resources[0])
			return r
		}},
		{
			name: "no resources",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrIncrementalAlterConfigsRequest() }),
		},
		of("a broker", 4, "1", configChange{"message.max.bytes", set, new("1000012")}),
		seen("a broker", 4, "1", "message.max.bytes"),
		of("a broker, reset", 4, "1", configChange{"message.max.bytes", del, nil}),
		of("all brokers", 4, "", configChange{"log.retention.ms", set, new("604800001")}),
		seen("all brokers", 4, "", "log.retention.ms"),
		seen("all brokers, on a topic", 2, "t2", "retention.ms"),
		of("all brokers, reset", 4, "", configChange{"log.retention.ms", del, nil}),
		of("read-only broker config", 4, "1", configChange{"node.id", set, new("5")}),
		of("unknown broker config", 4, "1", configChange{"no.such.config", set, new("5")}),
		of("bad broker value", 4, "1", configChange{"message.max.bytes", set, new("x")}),
		of("per-broker config as a cluster default", 4, "", configChange{"listeners", set, new("PLAINTEXT://:1")}),
		of("another broker", 4, "77", configChange{"message.max.bytes", set, new("1000012")}),
		of("invalid broker ID", 4, "x", configChange{"message.max.bytes", set, new("1000012")}),
		of("a group", 32, "g", configChange{"consumer.session.timeout.ms", set, new("46000")}),
		seen("a group", 32, "g"),
		of("a group, unknown config", 32, "g", configChange{"no.such.config", set, new("1")}),
		of("a group, bad value", 32, "g", configChange{"consumer.session.timeout.ms", set, new("x")}),
		of("a group, out of range", 32, "g", configChange{"consumer.session.timeout.ms", set, new("1")}),
		of("a group without name", 32, "", configChange{"consumer.session.timeout.ms", set, new("46000")}),
		of("a group, reset", 32, "g", configChange{"consumer.session.timeout.ms", del, nil}),
		of("client metrics", 16, "m", configChange{"interval.ms", set, new("10000")}),
		seen("client metrics", 16, "m"),
		of("client metrics, unknown config", 16, "m", configChange{"no.such.config", set, new("1")}),
		of("client metrics, bad match", 16, "m", configChange{"match", set, new("nonsense")}),
		of("client metrics, bad interval", 16, "m", configChange{"interval.ms", set, new("1")}),
		of("client metrics without name", 16, "", configChange{"interval.ms", set, new("10000")}),
		of("client metrics, reset", 16, "m", configChange{"interval.ms", del, nil}),
		of("loggers", 8, "1", configChange{"no.such.logger", set, new("DEBUG")}),
		of("unknown type", 99, "x", configChange{"a", set, new("1")}),

		old("replace", 2, "t2", "retention.ms", "50000000"),
		old("replace by another", 2, "t2", "segment.ms", "50000000"),
		seen("replace by another", 2, "t2", "retention.ms", "segment.ms"),
		old("replace by nothing", 2, "t2"),
		old("bad value", 2, "t2", "retention.ms", "x"),
		old("unknown config", 2, "t2", "no.such.config", "x"),
		old("config twice", 2, "t2", "retention.ms", "1", "retention.ms", "2"),
		old("unknown topic", 2, "nowhere", "retention.ms", "1"),
		old("another broker", 4, "77", "message.max.bytes", "1000012"),
		old("a group", 32, "g2", "consumer.session.timeout.ms", "46000"),
		old("a group, reset", 32, "g2"),
		old("unknown type", 99, "x", "a", "1"),
		{name: "no resources", req: fixedRequest(func() kmsg.Request { return kmsg.NewPtrAlterConfigsRequest() })},
	}
}

func partitionSteps() []step {
	grow := func(label string, topic func(s *side, v int16) string, count int32, assignment ...[]int32) step {
		return step{name: label, req: func(s *side, v int16) kmsg.Request {
			r := kmsg.NewPtrCreatePartitionsRequest()
			r.TimeoutMillis = 10000
			t := kmsg.NewCreatePartitionsRequestTopic()
			t.Topic = topic(s, v)
			t.Count = count
			for _, a := range assignment {
				ta := kmsg.NewCreatePartitionsRequestTopicAssignment()
				ta.Replicas = a
				t.Assignment = append(t.Assignment, ta)
			}
			r.Topics = append(r.Topics, t)
			return r
		}}
	}
	name := func(n string) func(s *side, v int16) string {
		return func(s *side, _ int16) string { return s.scopedName(n) }
	}
	fresh := func(s *side, v int16) string { return s.versionedName("default", v+2) }
	return []step{
		grow("more", fresh, 3),
		grow("the same count", name("t"), 2),
		grow("fewer", name("t"), 1),
		grow("none", name("t"), 0),
		grow("negative", name("t"), -1),
		grow("unknown topic", name("nowhere"), 5),
		grow("empty name", func(*side, int16) string { return "" }, 5),
		grow("assigned", fresh, 4, []int32{1}),
		grow("assigned to an unknown broker", name("t"), 3, []int32{77}),
		grow("assigned to no brokers", name("t"), 3, []int32{}),
		grow("assigned too few", name("t"), 4, []int32{1}),
		grow("assigned too many", name("t"), 3, []int32{1}, []int32{1}),
		grow("assigned with another factor", name("t"), 3, []int32{1, 2}),
		{name: "duplicate topic", req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrCreatePartitionsRequest()
			for _, n := range []int32{3, 4} {
				t := kmsg.NewCreatePartitionsRequestTopic()
				t.Topic = s.scopedName("t")
				t.Count = n
				r.Topics = append(r.Topics, t)
			}
			return r
		}},
		{name: "validate only", req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrCreatePartitionsRequest()
			t := kmsg.NewCreatePartitionsRequestTopic()
			t.Topic = s.scopedName("t")
			t.Count = 9
			r.Topics = append(r.Topics, t)
			r.ValidateOnly = true
			return r
		}},
		{name: "no topics", req: fixedRequest(func() kmsg.Request { return kmsg.NewPtrCreatePartitionsRequest() })},
	}
}

func clusterSteps() []step {
	cluster := func(label string, from int16, change func(r *kmsg.DescribeClusterRequest)) step {
		return step{name: label, minVersion: from, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrDescribeClusterRequest()
			r.EndpointType = 1
			change(r)
			return r
		})}
	}
	unregister := func(label string, id int32) step {
		return step{name: label, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrUnregisterBrokerRequest()
			r.BrokerID = id
			return r
		})}
	}
	return []step{
		cluster("brokers", 0, func(*kmsg.DescribeClusterRequest) {}),
		cluster("with operations", 0, func(r *kmsg.DescribeClusterRequest) {
			r.IncludeClusterAuthorizedOperations = true
		}),
		cluster("controllers", 1, func(r *kmsg.DescribeClusterRequest) { r.EndpointType = 2 }),
		cluster("unknown endpoint type", 1, func(r *kmsg.DescribeClusterRequest) { r.EndpointType = 9 }),
		cluster("endpoint type 0", 1, func(r *kmsg.DescribeClusterRequest) { r.EndpointType = 0 }),
		cluster("with fenced brokers", 2, func(r *kmsg.DescribeClusterRequest) { r.IncludeFencedBrokers = true }),
		unregister("unknown broker", 77),
		unregister("negative broker", -1),
	}
}

func deleteRecordsSteps() []step {
	del := func(label, topic string, partition int32, offset int64) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrDeleteRecordsRequest()
			r.TimeoutMillis = 10000
			t := kmsg.NewDeleteRecordsRequestTopic()
			t.Topic = s.scopedName(topic)
			p := kmsg.NewDeleteRecordsRequestTopicPartition()
			p.Partition = partition
			p.Offset = offset
			t.Partitions = append(t.Partitions, p)
			r.Topics = append(r.Topics, t)
			return r
		}}
	}
	return []step{
		del("some", "data", 0, 3),
		del("already deleted", "data", 0, 1),
		del("in the middle of a batch", "data", 0, 5),
		del("beyond the end", "data", 0, 1000),
		del("negative", "data", 0, -5),
		del("unknown topic", "nowhere", 0, 1),
		del("unknown partition", "data", 9, 1),
		del("empty partition", "data", 1, 0),
		del("up to the high watermark", "data", 0, -1),
		{name: "duplicate partition", req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrDeleteRecordsRequest()
			r.TimeoutMillis = 10000
			t := kmsg.NewDeleteRecordsRequestTopic()
			t.Topic = s.scopedName("data")
			for range 2 {
				t.Partitions = append(t.Partitions, kmsg.DeleteRecordsRequestTopicPartition{Partition: 0, Offset: -1})
			}
			r.Topics = append(r.Topics, t)
			return r
		}},
		{name: "no topics", req: fixedRequest(func() kmsg.Request { return kmsg.NewPtrDeleteRecordsRequest() })},
	}
}

func epochSteps() []step {
	end := func(label, topic string, partition, current, epoch int32) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrOffsetForLeaderEpochRequest()
			r.ReplicaID = -1
			t := kmsg.NewOffsetForLeaderEpochRequestTopic()
			t.Topic = s.scopedName(topic)
			p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
			p.Partition = partition
			p.CurrentLeaderEpoch = current
			p.LeaderEpoch = epoch
			t.Partitions = append(t.Partitions, p)
			r.Topics = append(r.Topics, t)
			return r
		}}
	}
	return []step{
		end("current epoch", "data", 0, -1, 0),
		end("future epoch", "data", 0, -1, 7),
		end("negative epoch", "data", 0, -1, -1),
		end("an empty partition", "data", 1, -1, 0),
		end("future leader epoch", "data", 0, 99, 0),
		end("right leader epoch", "data", 0, 0, 0),
		end("unknown topic", "nowhere", 0, -1, 0),
		end("unknown partition", "data", 9, -1, 0),
		{name: "duplicate partition", req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrOffsetForLeaderEpochRequest()
			t := kmsg.NewOffsetForLeaderEpochRequestTopic()
			t.Topic = s.scopedName("data")
			for range 2 {
				t.Partitions = append(t.Partitions,
					kmsg.OffsetForLeaderEpochRequestTopicPartition{CurrentLeaderEpoch: -1})
			}
			r.Topics = append(r.Topics, t)
			return r
		}},
		{name: "no topics", req: fixedRequest(func() kmsg.Request { return kmsg.NewPtrOffsetForLeaderEpochRequest() })},
	}
}

func describeTopicSteps() []step {
	describe := func(
		label string, limit int32, cursor *kmsg.DescribeTopicPartitionsRequestCursor, topics ...string,
	) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrDescribeTopicPartitionsRequest()
			r.ResponsePartitionLimit = limit
			for _, n := range topics {
				t := kmsg.NewDescribeTopicPartitionsRequestTopic()
				t.Topic = s.scopedName(n)
				r.Topics = append(r.Topics, t)
			}
			if cursor != nil {
				c := *cursor
				c.Topic = s.scopedName(c.Topic)
				r.Cursor = &c
			}
			return r
		}}
	}
	at := func(topic string, partition int32) *kmsg.DescribeTopicPartitionsRequestCursor {
		c := kmsg.NewDescribeTopicPartitionsRequestCursor()
		c.Topic = topic
		c.Partition = partition
		return &c
	}
	return []step{
		describe("a topic", 2000, nil, "t"),
		describe("topics out of order", 2000, nil, "t", "data"),
		describe("limit 1", 1, nil, "t"),
		describe("limit 3 of 4", 3, nil, "t", "data"),
		describe("limit 0", 0, nil, "t"),
		describe("limit -1", -1, nil, "t"),
		describe("unknown topic", 2000, nil, "nowhere"),
		describe("known and unknown", 2000, nil, "nowhere", "t"),
		describe("bad name", 2000, nil, "a b"),
		describe("duplicate topic", 2000, nil, "t", "t"),
		describe("from a cursor", 2000, at("t", 1), "t", "data"),
		describe("cursor on another topic", 2000, at("s", 0), "t", "data"),
		describe("cursor beyond", 2000, at("t", 99), "t"),
		describe("negative cursor", 2000, at("t", -1), "t"),
	}
}

func withUntil(st step, until func(resp kmsg.Response) bool) step { st.until = until; return st }

func producerIDSteps() []step {
	init := func(label string, from int16, change func(r *kmsg.InitProducerIDRequest)) step {
		return step{name: label, minVersion: from, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrInitProducerIDRequest()
			r.TransactionTimeoutMillis = -1
			r.ProducerID = -1
			r.ProducerEpoch = -1
			change(r)
			return r
		})}
	}
	return []step{
		withUntil(init("the first id", 0, func(*kmsg.InitProducerIDRequest) {}), func(resp kmsg.Response) bool {
			return resp.(*kmsg.InitProducerIDResponse).ErrorCode == 0
		}),
		init("an id", 0, func(*kmsg.InitProducerIDRequest) {}),
		init("id without epoch", 3, func(r *kmsg.InitProducerIDRequest) { r.ProducerID = 5 }),
		init("epoch without id", 3, func(r *kmsg.InitProducerIDRequest) { r.ProducerEpoch = 5 }),
		init("id and epoch", 3, func(r *kmsg.InitProducerIDRequest) {
			r.ProducerID = 5
			r.ProducerEpoch = 5
		}),
	}
}

func deleteTopicsSteps() []step {
	byName := func(label string, names ...func(s *side, v int16) string) step {
		return step{name: label, req: func(s *side, v int16) kmsg.Request {
			r := kmsg.NewPtrDeleteTopicsRequest()
			r.TimeoutMillis = 15000
			for _, n := range names {
				name := n(s, v)
				r.TopicNames = append(r.TopicNames, name)
				t := kmsg.NewDeleteTopicsRequestTopic()
				t.Topic = &name
				r.Topics = append(r.Topics, t)
			}
			return r
		}}
	}
	byID := func(label string, id func(s *side) [16]byte, name *string) step {
		return step{name: label, minVersion: 6, req: func(s *side, v int16) kmsg.Request {
			r := kmsg.NewPtrDeleteTopicsRequest()
			t := kmsg.NewDeleteTopicsRequestTopic()
			t.TopicID = id(s)
			t.Topic = name
			r.Topics = append(r.Topics, t)
			r.TimeoutMillis = 15000
			return r
		}}
	}
	// made returns the name of the topic that the CreateTopics test created with API version v.
	// That test starts at v2, so for lower versions made returns the name of the v2 topic.
	made := func(s *side, v int16) string { return s.versionedName("made", max(v, 2)) }
	plain := func(n string) func(*side, int16) string {
		return func(s *side, _ int16) string { return s.scopedName(n) }
	}
	return []step{
		byName("a topic", made),
		byName("unknown topic", plain("nowhere")),
		byName("empty name", func(*side, int16) string { return "" }),
		byName("duplicate topic", plain("gone"), plain("gone")),
		byName("no topics"),
		byID("unknown id", func(*side) [16]byte { return [16]byte{1, 2, 3} }, nil),
		byID("neither name nor id", func(*side) [16]byte { return [16]byte{} }, nil),
		byID("name and id", func(s *side) [16]byte { return s.topicID(s.scopedName("gone")) }, new("x")),
		byID("an id", func(s *side) [16]byte { return s.topicID(s.scopedName("gone")) }, nil),
	}
}
