package controller

import (
	"maps"
	"testing"

	"kagami/internal/config"
	"kagami/messages"
)

func TestAlterConfigsAppliesOnlyValidChanges(t *testing.T) {
	const topic, broker, mirror = messages.ResourceTopic, messages.ResourceBroker, messages.ResourceClusterMirror
	op := func(key string, op messages.ConfigOp, value string) messages.ConfigChange {
		return messages.ConfigChange{Name: key, Op: op, Value: &value}
	}
	del := func(key string) messages.ConfigChange {
		return messages.ConfigChange{Name: key, Op: messages.ConfigDelete}
	}
	tests := []struct {
		name string
		cmd  messages.AlterConfigs
		want error
		key  string // config to check afterwards, if any
		now  string
	}{
		{"set", alter(topic, "t", set("retention.ms", "7")...), nil, "retention.ms", "7"},
		{"delete", alter(topic, "t", del("retention.ms")), nil, "retention.ms", ""},
		{"delete what isn't set", alter(topic, "t", del("segment.ms")), nil, "segment.ms", ""},
		{
			"append to the default", alter(topic, "t", op("cleanup.policy", messages.ConfigAppend, "compact")), nil,
			"cleanup.policy", "delete,compact",
		},
		{
			"append again", alter(topic, "t", op("cleanup.policy", messages.ConfigAppend, "delete")), nil,
			"cleanup.policy", "delete",
		},
		{
			"subtract", alter(topic, "t", op("cleanup.policy", messages.ConfigSubtract, "delete")), nil,
			"cleanup.policy", "",
		},
		{
			"append to a scalar", alter(topic, "t", op("retention.ms", messages.ConfigAppend, "1")),
			messages.ErrInvalidConfig, "retention.ms", "5",
		},
		{"unknown operation", alter(topic, "t", op("retention.ms", 9, "1")), messages.ErrInvalidRequest, "", ""},
		{
			"no value", alter(topic, "t", messages.ConfigChange{Name: "retention.ms"}),
			messages.ErrInvalidRequest, "", "",
		},
		{"unknown key", alter(topic, "t", set("nope", "1")...), messages.ErrInvalidConfig, "", ""},
		{
			"all or nothing", alter(topic, "t", set("segment.ms", "9", "retention.ms", "x")...),
			messages.ErrInvalidConfig, "segment.ms", "",
		},
		{
			"twice", alter(topic, "t", set("retention.ms", "1", "retention.ms", "2")...),
			messages.ErrInvalidRequest, "", "",
		},
		{
			"unknown topic", alter(topic, "none", set("retention.ms", "1")...),
			messages.ErrUnknownTopicOrPartition, "", "",
		},
		{
			"tiered storage", alter(topic, "t", set("remote.storage.enable", "true")...),
			messages.ErrInvalidConfig, "", "",
		},
		{
			"policy of an internal topic", alter(topic, messages.MirrorStateTopic, set("cleanup.policy", "delete")...),
			messages.ErrPolicyViolation, "", "",
		},
		{
			"min ISR of an internal topic", alter(topic, messages.MirrorStateTopic, set("min.insync.replicas", "2")...),
			nil, "", "",
		},
		{
			"replace", messages.AlterConfigs{
				Replace: true, Resources: alter(topic, "t", set("segment.ms", "9")...).Resources,
			}, nil, "retention.ms", "",
		},
		{
			"validate only", messages.AlterConfigs{
				ValidateOnly: true, Resources: alter(topic, "t", set("retention.ms", "7")...).Resources,
			}, nil, "retention.ms", "5",
		},
		{"broker default", alter(broker, "", set("log.retention.ms", "7")...), nil, "", ""},
		{"broker", alter(broker, "1", set("mirror.replication.throttled.rate", "7")...), nil, "", ""},
		{"broker read-only", alter(broker, "1", set("node.id", "7")...), messages.ErrInvalidConfig, "", ""},
		{"unknown node", alter(broker, "7", set("log.retention.ms", "7")...), messages.ErrInvalidRequest, "", ""},
		{"no node id", alter(broker, "01", set("log.retention.ms", "7")...), messages.ErrInvalidRequest, "", ""},
		{
			"unknown mirror", alter(mirror, "none", set("bootstrap.servers", "h:1")...),
			messages.ErrUnknownMirror, "", "",
		},
		{"mirror without bootstrap", alter(mirror, "m", del("bootstrap.servers")), messages.ErrInvalidConfig, "", ""},
		{"mirror BKS", alter(mirror, "m", set("ssl.keystore.type", "BKS")...), messages.ErrInvalidConfig, "", ""},
		{
			"mirror SASL without credentials", alter(mirror, "m", set("security.protocol", "SASL_PLAINTEXT")...),
			messages.ErrInvalidConfig, "", "",
		},
		{"other resource", alter(8, "1", set("a", "b")...), messages.ErrInvalidRequest, "", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t)
			w.createMirror("m")
			w.createTopic("t", 1)
			w.mustRun(alter(topic, "t", set("retention.ms", "5")...))
			before := w.img.Offset()
			requireItemErrors(t, w.run(tt.cmd), tt.want)
			if tt.want != nil && w.img.Offset() != before {
				t.Fatal("refused, yet something was written")
			}
			if tt.key != "" && w.topicConfig("t", tt.key) != tt.now {
				t.Fatalf("%s is %q, want %q", tt.key, w.topicConfig("t", tt.key), tt.now)
			}
		})
	}
}

func TestAlterConfigsTreatsResourcesIndependently(t *testing.T) {
	w := newFixture(t)
	w.createTopic("t", 1)
	cmd := messages.AlterConfigs{Resources: []messages.ResourceChange{
		{
			Type: messages.ResourceBroker, Name: "",
			Changes: set("log.retention.ms", "1", "mirror.num.replica.fetchers", "2"),
		},
		{Type: messages.ResourceTopic, Name: "none", Changes: set("retention.ms", "1")},
		{Type: messages.ResourceBroker, Name: "1", Changes: set("mirror.num.replica.fetchers", "3")},
		{Type: messages.ResourceTopic, Name: "t", Changes: set("retention.ms", "1")},
		{Type: messages.ResourceTopic, Name: "t", Changes: set("retention.ms", "2")},
	}}
	requireItemErrors(t, w.run(cmd), nil, messages.ErrUnknownTopicOrPartition, nil, nil, messages.ErrInvalidRequest)
	want := map[string]string{"log.retention.ms": "1", "mirror.num.replica.fetchers": "3"}
	if got := w.img.BrokerConfig(1); !maps.Equal(got, want) {
		t.Fatalf("node 1: %v", got)
	}
	if got := w.img.BrokerConfig(2); got["mirror.num.replica.fetchers"] != "2" {
		t.Fatalf("node 2: %v", got)
	}
	before := w.img.Offset()
	w.mustRun(alter(messages.ResourceTopic, "t", set("retention.ms", "1")...))
	if w.img.Offset() != before {
		t.Fatal("the same value wrote something")
	}
}

func TestInternalConfigChangesTrackCopiedKeysAndSourceID(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "t")
	w.createTopic("plain", 1)
	internal := func(typ messages.ResourceType, name string, changes ...messages.ConfigChange) messages.Outcome {
		c := alter(typ, name, changes...)
		c.Internal = true
		return w.run(c)
	}
	// The topic lists the configs that were copied from the source, which are those set by internal
	// commands. flush.ms is set by a user, so it is not listed.
	w.mustRun(alter(messages.ResourceTopic, "t", set("flush.ms", "1")...))
	requireItemErrors(t,
		internal(messages.ResourceTopic, "t", set("retention.ms", "5", "cleanup.policy", "compact")...), nil)
	if got := messages.FormatList(w.img.Topic("t").Sync.Copied); got != "cleanup.policy,retention.ms" {
		t.Fatalf("copied %q", got)
	}
	requireItemErrors(t, internal(messages.ResourceTopic, "t", messages.ConfigChange{
		Name: "cleanup.policy", Op: messages.ConfigDelete,
	}), nil)
	if got := messages.FormatList(w.img.Topic("t").Sync.Copied); got != "retention.ms" ||
		w.topicConfig("t", "cleanup.policy") != "" || w.topicConfig("t", "flush.ms") != "1" {
		t.Fatalf("copied %q, configs %v", got, w.img.Topic("t").Configs)
	}
	requireItemErrors(t, internal(messages.ResourceTopic, "plain", set("retention.ms", "5")...),
		messages.ErrInvalidMirrorStates)
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
	requireItemErrors(t, internal(messages.ResourceTopic, "t", set("retention.ms", "6")...),
		messages.ErrInvalidMirrorStates)

	// The source's cluster id is kept until a connection setting changes.
	id := func() string { return w.img.Mirror("m").Configs[config.MirrorSourceClusterID] }
	requireItemErrors(t, internal(messages.ResourceClusterMirror, "m", set(config.MirrorSourceClusterID, "src")...),
		nil)
	w.mustRun(alter(messages.ResourceClusterMirror, "m",
		set("mirror.topics.include", "a", "mirror.topic.properties.exclude", "b")...))
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Include: []string{"z"}})
	// Setting the same address again is not a connection change.
	w.mustRun(alter(messages.ResourceClusterMirror, "m", set("bootstrap.servers", "h:9092")...))
	if id() != "src" {
		t.Fatalf("source id %q", id())
	}
	w.mustRun(alter(messages.ResourceClusterMirror, "m", set("bootstrap.servers", "other:9092")...))
	if id() != "" {
		t.Fatalf("source id %q after the connection changed", id())
	}
	requireItemErrors(t, internal(messages.ResourceClusterMirror, "m", set(config.MirrorSourceClusterID, "src")...),
		nil)
	w.mustRun(messages.AlterConfigs{
		Replace:   true,
		Resources: alter(messages.ResourceClusterMirror, "m", set("bootstrap.servers", "other:9092")...).Resources,
	})
	if id() != "src" {
		t.Fatalf("source id %q after a replacement that leaves the connection", id())
	}
}

// Group configs are validated and can be set before the group exists.
func TestGroupConfigsCanBeSetBeforeGroupExists(t *testing.T) {
	w := newFixture(t)
	requireItemErrors(t, w.run(alter(messages.ResourceGroup, "g", set("consumer.session.timeout.ms", "50000")...)), nil)
	if got := w.img.GroupConfigs()["g"]["consumer.session.timeout.ms"]; got != "50000" {
		t.Fatalf("%q", got)
	}
	requireItemErrors(t, w.run(alter(messages.ResourceGroup, "g", set("consumer.session.timeout.ms", "0")...)),
		messages.ErrInvalidConfig)
	requireItemErrors(t, w.run(alter(messages.ResourceGroup, "g", set("retention.ms", "1")...)),
		messages.ErrInvalidConfig)
	requireItemErrors(t, w.run(alter(messages.ResourceGroup, "", set("consumer.session.timeout.ms", "50000")...)),
		messages.ErrInvalidRequest)
}
