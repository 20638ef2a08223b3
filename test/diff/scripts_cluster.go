package diff

import (
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// entityPart is one component of a quota entity. The name "-" stands for null, the default entity.
type entityPart struct{ typ, name string }

func (p entityPart) nullable() *string {
	if p.name == "-" {
		return nil
	}
	return &p.name
}

// quotaOp sets a quota, or removes it if value is NaN.
type quotaOp struct {
	key   string
	value float64
}

func quotaSteps() []step {
	gone := math.NaN()
	set := func(label string, entity []entityPart, limits ...quotaOp) step {
		return step{name: label, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrAlterClientQuotasRequest()
			e := kmsg.NewAlterClientQuotasRequestEntry()
			for _, p := range entity {
				e.Entity = append(e.Entity, kmsg.AlterClientQuotasRequestEntryEntity{Type: p.typ, Name: p.nullable()})
			}
			for _, l := range limits {
				op := kmsg.AlterClientQuotasRequestEntryOp{Key: l.key, Value: l.value, Remove: math.IsNaN(l.value)}
				if op.Remove {
					op.Value = 0
				}
				e.Ops = append(e.Ops, op)
			}
			r.Entries = append(r.Entries, e)
			return r
		})}
	}
	describe := func(label string, strict bool, parts ...kmsg.DescribeClientQuotasRequestComponent) step {
		return step{name: label, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrDescribeClientQuotasRequest()
			r.Strict = strict
			r.Components = parts
			return r
		})}
	}
	exact := func(typ, name string) kmsg.DescribeClientQuotasRequestComponent {
		return kmsg.DescribeClientQuotasRequestComponent{EntityType: typ, Match: &name}
	}
	other := func(typ string, match kmsg.QuotasMatchType) kmsg.DescribeClientQuotasRequestComponent {
		return kmsg.DescribeClientQuotasRequestComponent{EntityType: typ, MatchType: match}
	}
	user := []entityPart{{"user", "quota-u"}}
	both := []entityPart{{"user", "quota-u"}, {"client-id", "quota-c"}}
	steps := []step{
		set("a user", user, quotaOp{"producer_byte_rate", 1e9}, quotaOp{"consumer_byte_rate", 2e9}),
		set("user and client id", both, quotaOp{"request_percentage", 50.5}),
		set("default client id", []entityPart{{"client-id", "-"}}, quotaOp{"controller_mutation_rate", 1000.5}),
		set("an address", []entityPart{{"ip", "127.0.0.9"}}, quotaOp{"connection_creation_rate", 100}),
		set("default user and client id", []entityPart{{"user", "-"}, {"client-id", "quota-c"}},
			quotaOp{"consumer_byte_rate", 5e9}),
		describe("the last one", true, other("user", 1), exact("client-id", "quota-c")),
		describe("all users", false, other("user", 2)),
		describe("a user", false, exact("user", "quota-u")),
		describe("a user, strictly", true, exact("user", "quota-u")),
		describe("default client id", false, other("client-id", 1)),
		describe("user and any client id", true, exact("user", "quota-u"), other("client-id", 2)),
		describe("addresses", false, other("ip", 2)),
		describe("nothing named", false),
		describe("nothing named, strictly", true),
		describe("unknown type", false, exact("planet", "x")),
		describe("a type twice", false, exact("user", "a"), exact("user", "b")),
		describe("address and user", false, exact("user", "a"), exact("ip", "127.0.0.1")),
		describe("exact without a name", false, other("user", 0)),
		describe("default with a name", false, kmsg.DescribeClientQuotasRequestComponent{
			EntityType: "user",
			MatchType:  1,
			Match:      new("x"),
		}),
		describe("empty type", false, exact("", "x")),
		describe("unknown match", false, other("user", 9)),
		set("no entity", nil, quotaOp{"producer_byte_rate", 1}),
		set("unknown entity type", []entityPart{{"planet", "x"}}, quotaOp{"producer_byte_rate", 1}),
		set("duplicate entity type", []entityPart{{"user", "a"}, {"user", "b"}}, quotaOp{"producer_byte_rate", 1}),
		set("user and address", []entityPart{{"user", "a"}, {"ip", "127.0.0.1"}}, quotaOp{"producer_byte_rate", 1}),
		set("empty name", []entityPart{{"user", ""}}, quotaOp{"producer_byte_rate", 1}),
		set("unknown key", user, quotaOp{"no_such_quota", 1}),
		set("key of an address on a user", user, quotaOp{"connection_creation_rate", 1}),
		set("key of a user on an address", []entityPart{{"ip", "127.0.0.1"}}, quotaOp{"producer_byte_rate", 1}),
		set("bad address", []entityPart{{"ip", "not an address"}}, quotaOp{"connection_creation_rate", 1}),
		set("zero", user, quotaOp{"producer_byte_rate", 0}),
		set("negative", user, quotaOp{"producer_byte_rate", -1}),
		set("fraction of bytes", user, quotaOp{"producer_byte_rate", 1.5}),
		set("too large", []entityPart{{"ip", "127.0.0.1"}}, quotaOp{"connection_creation_rate", 1e15}),
		set("a key twice", user, quotaOp{"producer_byte_rate", 1e9}, quotaOp{"producer_byte_rate", 2e9}),
		set("no operations", user),
		set("remove what isn't there", []entityPart{{"user", "nobody"}}, quotaOp{"producer_byte_rate", gone}),
		{name: "validate only", req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrAlterClientQuotasRequest()
			r.ValidateOnly = true
			r.Entries = []kmsg.AlterClientQuotasRequestEntry{{
				Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: new("quota-v")}},
				Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "producer_byte_rate", Value: 5}},
			}}
			return r
		})},
		{name: "no entries", req: fixedRequest(func() kmsg.Request { return kmsg.NewPtrAlterClientQuotasRequest() })},
		describe("after all that", false, other("user", 2)),
	}
	for _, e := range [][]entityPart{user, both, {{"client-id", "-"}}, {{"user", "-"}, {"client-id", "quota-c"}}} {
		steps = append(steps, set("reset", e, quotaOp{"producer_byte_rate", gone}, quotaOp{"consumer_byte_rate", gone},
			quotaOp{"request_percentage", gone}, quotaOp{"controller_mutation_rate", gone}))
	}
	return append(steps, set("reset", []entityPart{{"ip", "127.0.0.9"}}, quotaOp{"connection_creation_rate", gone}))
}

func logDirSteps() []step {
	describe := func(label string, topics ...kmsg.DescribeLogDirsRequestTopic) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrDescribeLogDirsRequest()
			r.Topics = []kmsg.DescribeLogDirsRequestTopic{}
			for _, t := range topics {
				t.Topic = s.scopedName(t.Topic)
				r.Topics = append(r.Topics, t)
			}
			return r
		}}
	}
	move := func(label, dir, topic string, partition int32) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrAlterReplicaLogDirsRequest()
			d := kmsg.NewAlterReplicaLogDirsRequestDir()
			d.Dir = dir
			d.Topics = append(d.Topics, kmsg.AlterReplicaLogDirsRequestDirTopic{
				Topic:      s.scopedName(topic),
				Partitions: []int32{partition},
			})
			r.Dirs = append(r.Dirs, d)
			return r
		}}
	}
	return []step{
		describe("a topic", kmsg.DescribeLogDirsRequestTopic{Topic: "t", Partitions: []int32{0, 1}}),
		describe("one of two partitions", kmsg.DescribeLogDirsRequestTopic{Topic: "t", Partitions: []int32{1}}),
		describe("unknown topic", kmsg.DescribeLogDirsRequestTopic{Topic: "nowhere", Partitions: []int32{0}}),
		describe("no topics"),
		move("to an unknown directory", "/no/such/folder", "t", 0),
		move("unknown topic", "/no/such/folder", "nowhere", 0),
		{
			name: "no directories",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrAlterReplicaLogDirsRequest() }),
		},
	}
}

func assignmentSteps() []step {
	elect := func(label string, from int16, kind int8, topic string, partition int32) step {
		return step{name: label, minVersion: from, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrElectLeadersRequest()
			r.ElectionType = kind
			r.TimeoutMillis = 10000
			r.Topics = append(r.Topics, kmsg.ElectLeadersRequestTopic{
				Topic:      s.scopedName(topic),
				Partitions: []int32{partition},
			})
			return r
		}}
	}
	assign := func(label, topic string, partition int32, replicas []int32) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrAlterPartitionAssignmentsRequest()
			r.TimeoutMillis = 10000
			t := kmsg.NewAlterPartitionAssignmentsRequestTopic()
			t.Topic = s.scopedName(topic)
			t.Partitions = append(t.Partitions, kmsg.AlterPartitionAssignmentsRequestTopicPartition{
				Partition: partition,
				Replicas:  replicas,
			})
			r.Topics = append(r.Topics, t)
			return r
		}}
	}
	list := func(label string, topics ...kmsg.ListPartitionReassignmentsRequestTopic) step {
		return step{name: label, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrListPartitionReassignmentsRequest()
			r.TimeoutMillis = 10000
			for _, t := range topics {
				t.Topic = s.scopedName(t.Topic)
				r.Topics = append(r.Topics, t)
			}
			return r
		}}
	}
	return []step{
		elect("preferred", 0, 0, "t", 0),
		elect("unclean", 1, 1, "t", 0),
		elect("unknown kind", 1, 9, "t", 0),
		elect("unknown topic", 0, 0, "nowhere", 0),
		elect("unknown partition", 0, 0, "t", 99),
		{name: "all partitions", req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrElectLeadersRequest()
			r.Topics = nil
			r.TimeoutMillis = 10000
			return r
		})},
		{name: "no topics", req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrElectLeadersRequest()
			r.Topics = []kmsg.ElectLeadersRequestTopic{}
			r.TimeoutMillis = 10000
			return r
		})},
		assign("unchanged", "t", 0, []int32{1}),
		assign("cancel", "t", 0, nil),
		assign("to no brokers", "t", 0, []int32{}),
		assign("to an unknown broker", "t", 0, []int32{77}),
		assign("to one and an unknown broker", "t", 0, []int32{1, 77}),
		assign("twice to one broker", "t", 0, []int32{1, 1}),
		assign("negative broker", "t", 0, []int32{-1}),
		assign("unknown topic", "nowhere", 0, []int32{1}),
		assign("unknown partition", "t", 99, []int32{1}),
		{name: "replication factor change disallowed", minVersion: 1, req: func(s *side, _ int16) kmsg.Request {
			r := kmsg.NewPtrAlterPartitionAssignmentsRequest()
			r.TimeoutMillis = 10000
			r.AllowReplicationFactorChange = false
			t := kmsg.NewAlterPartitionAssignmentsRequestTopic()
			t.Topic = s.scopedName("t")
			t.Partitions = append(t.Partitions,
				kmsg.AlterPartitionAssignmentsRequestTopicPartition{Replicas: []int32{1, 77}})
			r.Topics = append(r.Topics, t)
			return r
		}},
		{
			name: "no topics",
			req:  fixedRequest(func() kmsg.Request { return kmsg.NewPtrAlterPartitionAssignmentsRequest() }),
		},
		list("all reassignments"),
		list("of a topic", kmsg.ListPartitionReassignmentsRequestTopic{Topic: "t", Partitions: []int32{0}}),
		list("of an unknown topic", kmsg.ListPartitionReassignmentsRequestTopic{
			Topic:      "nowhere",
			Partitions: []int32{0},
		}),
	}
}

func featureSteps() []step {
	update := func(label string, name string, level int16, kind int8) step {
		return step{name: label, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrUpdateFeaturesRequest()
			r.TimeoutMillis = 10000
			r.FeatureUpdates = append(r.FeatureUpdates, kmsg.UpdateFeaturesRequestFeatureUpdate{
				Feature:         name,
				MaxVersionLevel: level,
				UpgradeType:     kind,
				AllowDowngrade:  kind > 1,
			})
			return r
		})}
	}
	resources := func(label string, from int16, types ...int8) step {
		return step{name: label, minVersion: from, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrListConfigResourcesRequest()
			r.ResourceTypes = types
			return r
		})}
	}
	return []step{
		update("current level", "group.version", 1, 1),
		update("unknown feature", "no.such.version", 1, 1),
		update("level too high", "group.version", 99, 1),
		update("negative level", "group.version", -1, 3),
		update("downgrade as an upgrade", "group.version", 0, 1),
		update("metadata.version below all", "metadata.version", 1, 3),
		{name: "a feature twice", req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrUpdateFeaturesRequest()
			for range 2 {
				r.FeatureUpdates = append(r.FeatureUpdates, kmsg.UpdateFeaturesRequestFeatureUpdate{
					Feature:         "group.version",
					MaxVersionLevel: 1,
					UpgradeType:     1,
				})
			}
			return r
		})},
		update("transaction.version too high", "transaction.version", 3, 1),
		update("transaction.version, downgrade as an upgrade", "transaction.version", 1, 1),
		inNewestVersion(update("transaction.version 1", "transaction.version", 1, 2)),
		{name: "with transaction.version 1", once: true, req: fixedRequest(func() kmsg.Request {
			r := kmsg.NewPtrApiVersionsRequest()
			r.ClientSoftwareName = "diff"
			r.ClientSoftwareVersion = "1"
			return r
		}), until: func(resp kmsg.Response) bool {
			return slices.ContainsFunc(resp.(*kmsg.ApiVersionsResponse).FinalizedFeatures,
				func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
					return f.Name == "transaction.version" && f.MaxVersionLevel == 1
				})
		}},
		inNewestVersion(update("transaction.version 0", "transaction.version", 0, 3)),
		inNewestVersion(update("transaction.version 2, as a downgrade", "transaction.version", 2, 2)),
		inNewestVersion(update("transaction.version 2", "transaction.version", 2, 1)),
		{name: "no features", req: fixedRequest(func() kmsg.Request { return kmsg.NewPtrUpdateFeaturesRequest() })},
		resources("brokers", 1, 4),
		resources("loggers", 1, 8),
		resources("groups", 1, 32),
		resources("client metrics", 0, 16),
		resources("unknown type", 1, 99),
		resources("type 0", 1, 0),
		resources("a type twice", 1, 4, 4),
	}
}

func inNewestVersion(st step) step { st.once = true; return st }
