package controller

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func TestNewClusterHasMirroringEnabled(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	if w.img.ClusterID() != "cluster-a" || w.img.MirrorVersion() != 1 || w.img.Controller() != 1 ||
		w.img.ControllerEpoch() != 1 {
		t.Fatalf("cluster %q, mirror.version %d, controller %d",
			w.img.ClusterID(), w.img.MirrorVersion(), w.img.Controller())
	}
	again := claimRecords(w.img, 1, "other", w.img.ControllerEpoch()+1)
	if len(again) != 1 || again[0].(*wire.ControllerClaimRecord).Epoch != 2 {
		t.Fatalf("second claim: %v", again)
	}
}

func TestCreateMirrorMakesTheStateTopic(t *testing.T) {
	for _, nodes := range [][]messages.NodeID{{1}, {1, 2}, {1, 2, 3, 4}} {
		w := newFixture(t, nodes...)
		w.createMirror("m")
		s := w.img.Topic(messages.MirrorStateTopic)
		if s == nil || len(s.Partitions) != 50 || len(s.Partitions[0].Replicas) != min(3, len(nodes)) {
			t.Fatalf("%d nodes: %+v", len(nodes), s)
		}
		want := map[string]string{
			"cleanup.policy": "compact", "compression.type": "producer", "retention.ms": "-1",
			"max.message.bytes": "16777216", "segment.bytes": "33554432",
		}
		if !maps.Equal(s.Configs, want) {
			t.Fatalf("configs %v", s.Configs)
		}
	}
	w := newFixture(t)
	w.env.live = nil // __mirror_state cannot be created without live nodes
	w.createMirror("m")
	if w.img.Mirror("m") == nil || w.img.Topic(messages.MirrorStateTopic) != nil {
		t.Fatal("mirror without state topic expected")
	}
	w.env.live = []messages.NodeID{1}
	w.mustRun(messages.CreateTopics{
		Topics: []messages.NewTopic{{Name: messages.MirrorStateTopic, Partitions: 3, ReplicationFactor: -1}},
	})
	if len(w.img.Topic(messages.MirrorStateTopic).Partitions) != 50 {
		t.Fatal("the retry must use the cluster's own settings")
	}
}

func TestInvalidMirrorNamesAreRejected(t *testing.T) {
	w := newFixture(t)
	for _, name := range []string{"a.stopped", "a.paused", "", strings.Repeat("a", 250), "a/b", ".", ".."} {
		out := w.run(messages.CreateMirror{Name: name, Configs: set("bootstrap.servers", "h:1")})
		if !errors.Is(out.Err, messages.ErrInvalidMirrorName) {
			t.Errorf("%q: %v", name, out.Err)
		}
	}
	w.createMirror(strings.Repeat("a", 249))
}

func TestDuplicateMirrorIsRejected(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	if out := w.run(messages.CreateMirror{Name: "m", Configs: set("bootstrap.servers", "h:1")}); !errors.Is(out.Err,
		messages.ErrMirrorExists) {
		t.Fatal(out.Err)
	}
}

func TestCreateMirrorValidatesConfigs(t *testing.T) {
	tests := []struct {
		name    string
		configs []messages.ConfigChange
		fault   string // expected part of the error; empty for success
	}{
		{"bootstrap missing", nil, "bootstrap.servers"},
		{"bootstrap empty", set("bootstrap.servers", ""), "bootstrap.servers"},
		{"unknown key", set("bootstrap.servers", "h:1", "nope", "1"), `"nope"`},
		{"bad value", set("bootstrap.servers", "h:1", "security.protocol", "TLS"), "security.protocol"},
		{"all faults at once", set("bootstrap.servers", "h", "mirror.topics.include", "("), "mirror.topics.include"},
		{"read-only key", set("bootstrap.servers", "h:1", "mirror.acl.blocked.by", "x"), "mirror.acl.blocked.by"},
		{"BKS", set("bootstrap.servers", "h:1", "ssl.truststore.type", "BKS"), "ssl.truststore.type"},
		{
			"inline certificates with the default store type",
			set("bootstrap.servers", "h:1", "security.protocol", "SSL", "ssl.truststore.certificates", "x"), "PEM",
		},
		{
			"SASL without credentials", set("bootstrap.servers", "h:1", "security.protocol", "SASL_SSL"),
			"sasl.jaas.config",
		},
		{"twice", set("bootstrap.servers", "h:1", "bootstrap.servers", "h:2"), "named twice"},
		{
			"null is the default",
			append(set("bootstrap.servers", "h:1"), messages.ConfigChange{Name: "security.protocol"}), "",
		},
		{
			"null for an unknown key", append(set("bootstrap.servers", "h:1"), messages.ConfigChange{Name: "nope"}),
			`"nope"`,
		},
		{"fine", set("bootstrap.servers", "h:1,h:2", "mirror.topics.include", "a.*"), ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t)
			out := w.run(messages.CreateMirror{Name: "m", Configs: tt.configs})
			switch {
			case tt.fault == "":
				if out.Err != nil || w.img.Mirror("m") == nil {
					t.Fatalf("got %v", out.Err)
				}
				if _, set := w.img.Mirror("m").Configs["security.protocol"]; set {
					t.Fatal("a null value is stored")
				}
			case !errors.Is(out.Err, messages.ErrInvalidConfig) || !strings.Contains(out.Err.Error(), tt.fault):
				t.Fatalf("got %v, want %q", out.Err, tt.fault)
			case w.img.Mirror("m") != nil:
				t.Fatal("refused, yet created")
			}
		})
	}
}

func TestStartCreatesTopics(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	id := messages.TopicID{7}
	out := w.mustRun(messages.StartMirrorTopics{
		Mirror: "m", Topics: []messages.MirrorTopic{
			{Name: "a", ID: id, NumPartitions: 3}, {Name: "b", NumPartitions: 1},
		},
	})
	a := w.img.Topic("a")
	b := w.img.Topic("b")
	configs := map[string]string{"mirror.name": "m", config.MirrorConfigsPending: "true"}
	if a.ID != id || len(a.Partitions) != 3 || a.Partitions[2].LeaderEpoch != 0 || a.Partitions[2].Leader != 1 ||
		!maps.Equal(a.Configs, configs) || a.Desired != messages.DesiredActive {
		t.Fatalf("a %+v", a)
	}
	if b.ID.IsZero() || len(b.Partitions) != 1 || out.Items[0].TopicID != id || out.Items[0].Partitions != 3 {
		t.Fatalf("b %+v, items %+v", b, out.Items)
	}
}

func TestStartRejectsTopicsThatCannotBeMirrored(t *testing.T) {
	tests := []struct {
		name string
		prep func(*fixture)
		ask  messages.MirrorTopic
		want error
		text string
	}{
		{"new", nil, messages.MirrorTopic{Name: "n", NumPartitions: 1}, nil, ""},
		{"no count", nil, messages.MirrorTopic{Name: "n"}, messages.ErrUnknownTopicOrPartition, ""},
		{
			"negative count", nil, messages.MirrorTopic{Name: "n", NumPartitions: -1},
			messages.ErrUnknownTopicOrPartition, "",
		},
		{
			"active", func(w *fixture) { w.startTopics("m", "t") }, messages.MirrorTopic{Name: "t", NumPartitions: 1},
			messages.ErrTopicInMirror, "",
		},
		{
			"active in another mirror", func(w *fixture) { w.startTopics("m2", "t") },
			messages.MirrorTopic{Name: "t", NumPartitions: 1}, messages.ErrTopicInMirror, "m2",
		},
		{
			"paused", func(w *fixture) {
				w.startTopics("m", "t")
				w.mustRun(messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
			}, messages.MirrorTopic{Name: "t", NumPartitions: 1}, messages.ErrTopicInMirror, "",
		},
		{
			"stopped in the same mirror", func(w *fixture) {
				w.startTopics("m", "t")
				w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
			}, messages.MirrorTopic{Name: "t", NumPartitions: 1}, nil, "",
		},
		{
			"stopped in another mirror", func(w *fixture) {
				w.startTopics("m2", "t")
				w.mustRun(messages.StopMirrorTopics{Mirror: "m2", Topics: mirrorTopics(0, "t")})
			}, messages.MirrorTopic{Name: "t", NumPartitions: 1}, nil, "",
		},
		{
			"ordinary topic", func(w *fixture) { w.createTopic("t", 1) },
			messages.MirrorTopic{Name: "t", NumPartitions: 2}, nil, "",
		},
		{
			"ordinary topic, count not known", func(w *fixture) { w.createTopic("t", 1) },
			messages.MirrorTopic{Name: "t"}, nil, "",
		},
		{
			"other id", func(w *fixture) { w.createTopic("t", 1) },
			messages.MirrorTopic{Name: "t", ID: messages.TopicID{9}, NumPartitions: 1}, messages.ErrInconsistentTopicID,
			"delete the topic",
		},
		{
			"more partitions than the source", func(w *fixture) { w.createTopic("t", 3) },
			messages.MirrorTopic{Name: "t", NumPartitions: 2}, messages.ErrInvalidRequest, "3 partitions here and 2",
		},
		{
			"id used by another topic", func(w *fixture) { w.createTopic("t", 1) },
			messages.MirrorTopic{Name: "n", ID: messages.TopicID{200}, NumPartitions: 1},
			messages.ErrTopicExists, "topic t",
		},
		{
			"reserved id", nil, messages.MirrorTopic{Name: "n", ID: messages.MetadataTopicID, NumPartitions: 1},
			messages.ErrInvalidRequest, "reserved",
		},
		{
			"internal", nil, messages.MirrorTopic{Name: "__consumer_offsets", NumPartitions: 1},
			messages.ErrInvalidRequest, "internal",
		},
		{
			"excluded by default", nil, messages.MirrorTopic{Name: "__x", NumPartitions: 1},
			messages.ErrInvalidRequest, `"__.*"`,
		},
		{
			"no live node", func(w *fixture) { w.env.live = nil }, messages.MirrorTopic{Name: "n", NumPartitions: 1},
			messages.ErrInvalidReplication, "",
		},
		{"bad name", nil, messages.MirrorTopic{Name: "a/b", NumPartitions: 1}, messages.ErrInvalidTopic, ""},
		{
			"colliding names are allowed", func(w *fixture) { w.createTopic("a.b", 1) },
			messages.MirrorTopic{Name: "a_b", NumPartitions: 1}, nil, "",
		},
		{
			"too many partitions", nil, messages.MirrorTopic{Name: "n", NumPartitions: math.MaxInt32},
			messages.ErrInvalidPartitions, "",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			w := newFixture(t)
			w.createMirror("m")
			w.createMirror("m2")
			if tt.prep != nil {
				tt.prep(w)
			}
			before := w.img.Offset()
			out := w.run(messages.StartMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{tt.ask}})
			requireItemErrors(t, out, tt.want)
			if tt.want != nil {
				if w.img.Offset() != before {
					t.Fatal("refused, yet something was written")
				}
				if !strings.Contains(out.Items[0].Err.Error(), tt.text) {
					t.Fatalf("text %q, want %q in it", out.Items[0].Err, tt.text)
				}
				return
			}
			if got := w.topicConfig(tt.ask.Name, "mirror.name"); got != "m" {
				t.Fatalf("mirror.name %q", got)
			}
		})
	}
}

func TestStartSucceedsOrFailsPerTopic(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "busy")
	out := w.run(messages.StartMirrorTopics{
		Mirror: "m", Topics: append(mirrorTopics(1, "a", "busy", "b", "a"), messages.MirrorTopic{Name: "none"}),
	})
	requireItemErrors(t, out, nil, messages.ErrTopicInMirror, nil, messages.ErrInvalidRequest,
		messages.ErrUnknownTopicOrPartition)
	if w.topicConfig("a", "mirror.name") != "m" || w.topicConfig("b", "mirror.name") != "m" {
		t.Fatal("the valid topics must still be started")
	}
}

func TestUnknownMirrorOrInvalidPatternFailsWholeRequest(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	half := strings.Repeat("a", 16<<10)
	tests := []struct {
		name string
		cmd  messages.Command
		want error
	}{
		{"start unknown", messages.StartMirrorTopics{Mirror: "x"}, messages.ErrUnknownMirror},
		{"stop unknown", messages.StopMirrorTopics{Mirror: "x"}, messages.ErrUnknownMirror},
		{"pause unknown", messages.PauseMirrorTopics{Mirror: "x"}, messages.ErrUnknownMirror},
		{"resume unknown", messages.ResumeMirrorTopics{Mirror: "x"}, messages.ErrUnknownMirror},
		{"delete unknown", messages.DeleteMirror{Name: "x"}, messages.ErrUnknownMirror},
		{
			"start bad include", messages.StartMirrorTopics{Mirror: "m", Include: []string{"("}},
			messages.ErrInvalidRegex,
		},
		{
			"start bad exclude", messages.StartMirrorTopics{Mirror: "m", Exclude: []string{"*"}},
			messages.ErrInvalidRegex,
		},
		{"start comma", messages.StartMirrorTopics{Mirror: "m", Include: []string{"a,b"}}, messages.ErrInvalidRegex},
		{"stop bad", messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"["}}, messages.ErrInvalidRegex},
		{
			"patterns too long", messages.StartMirrorTopics{Mirror: "m", Include: []string{half, half + "b"}},
			messages.ErrInvalidConfig,
		},
		{
			"list too long", messages.StartMirrorTopics{Mirror: "m", Include: []string{half, half[1:] + "b"}},
			messages.ErrInvalidConfig,
		},
	}
	for _, tt := range tests {
		before := w.img.Offset()
		if out := w.run(tt.cmd); !errors.Is(out.Err, tt.want) || w.img.Offset() != before {
			t.Errorf("%s: %v, want %v", tt.name, out.Err, tt.want)
		}
	}
}

func TestMirrorCommandsFailWhenFeatureIsDisabled(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	off := wire.NewPtrFeatureLevelRecord()
	off.Name = metadata.MirrorVersionFeature
	w.apply([]metadata.Record{off})
	for _, cmd := range []messages.Command{
		messages.CreateMirror{Name: "n"}, messages.DeleteMirror{Name: "m"}, messages.StartMirrorTopics{Mirror: "m"},
		messages.StopMirrorTopics{Mirror: "m"}, messages.PauseMirrorTopics{Mirror: "m"},
		messages.ResumeMirrorTopics{Mirror: "m"},
	} {
		if out := w.run(cmd); !errors.Is(out.Err, messages.ErrUnsupportedVersion) {
			t.Errorf("%T: %v", cmd, out.Err)
		}
	}
	requireItemErrors(t, w.run(alter(messages.ResourceClusterMirror, "m", set("bootstrap.servers", "h:2")...)),
		messages.ErrUnsupportedVersion)
	w.createTopic("ordinary", 1)
}

func TestStartAndStopEditTopicPatterns(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	lists := func() string {
		c := w.img.Mirror("m").Configs
		return fmt.Sprintf("%s | %s", c["mirror.topics.include"], c["mirror.topics.exclude"])
	}
	// An excluded topic is not mirrored even if the request names it.
	out := w.run(messages.StartMirrorTopics{
		Mirror: "m", Topics: mirrorTopics(1, "orders-eu", "orders-internal"), Include: []string{"orders-.*"},
		Exclude: []string{"orders-internal"},
	})
	requireItemErrors(t, out, nil, messages.ErrInvalidRequest)
	if got := lists(); got != "orders-.* | __.*,orders-internal" {
		t.Fatalf("lists %s", got)
	}
	if w.img.Topic("orders-internal") != nil {
		t.Fatal("excluded topic was created")
	}
	// Stopping the pattern ".*" adds it to the exclude list and stops all matching topics.
	w.startTopics("m", "x")
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	if got := lists(); got != "orders-.* | __.*,orders-internal,.*" {
		t.Fatalf("lists %s", got)
	}
	for _, topic := range []string{"orders-eu", "x"} {
		if got := w.topicConfig(topic, "mirror.name"); got != "m.stopped" {
			t.Fatalf("%s: %q", topic, got)
		}
	}
	// Topic discovery does not restart the stopped topic, but an operator who starts it by name
	// does.
	requireItemErrors(t, w.run(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "x"), CreateOnly: true}),
		messages.ErrTopicExists)
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "x"), Include: []string{"x"}})
	if got := lists(); got != "orders-.*,x | __.*,orders-internal" {
		t.Fatalf("the restart must undo the stop pattern: lists %s", got)
	}
	// Stopping another pattern must not apply the earlier stop of ".*" again.
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{"orders-internal"}})
	if got := w.topicConfig("x", "mirror.name"); got != "m" {
		t.Fatalf("x: %q", got)
	}
	// Starting the pattern ".*" moves it from the exclude list to the include list.
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Patterns: []string{".*"}})
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Include: []string{".*"}})
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "orders-eu", "x")})
	if got := lists(); got != "orders-.*,x,.* | __.*,orders-internal" {
		t.Fatalf("lists %s", got)
	}
	// An excluded topic can be stopped.
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Exclude: []string{"x"}})
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "x")})
	// Patterns that match nothing yet are stored.
	before := w.img.Offset()
	w.mustRun(messages.StartMirrorTopics{Mirror: "m", Include: []string{"later-.*"}})
	if w.img.Offset() != before+1 {
		t.Fatal("want one record")
	}
	// A request without patterns leaves the lists unchanged.
	before = w.img.Offset()
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "x")})
	if w.img.Offset() != before {
		t.Fatal("nothing to do, yet something was written")
	}
}

func TestPauseResumeAndStopCheckDesiredState(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.createMirror("other")
	w.startTopics("m", "t", "s")
	w.startTopics("other", "o")
	w.createTopic("plain", 1)
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "s")})
	pause := func(topics ...string) messages.Outcome {
		return w.run(messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, topics...)})
	}
	resume := func(topics ...string) messages.Outcome {
		return w.run(messages.ResumeMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, topics...)})
	}
	stop := func(topics ...string) messages.Outcome {
		return w.run(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, topics...)})
	}
	absent := []error{messages.ErrUnknownTopicOrPartition, messages.ErrUnknownMirror, messages.ErrTopicNotInMirror}
	for name, f := range map[string]func(...string) messages.Outcome{"pause": pause, "resume": resume, "stop": stop} {
		t.Run(name+" of a topic outside the mirror", func(t *testing.T) {
			requireItemErrors(t, f("none", "plain", "o"), absent...)
		})
	}
	requireItemErrors(t, resume("t"), messages.ErrNotPaused)
	requireItemErrors(t, pause("t", "t"), nil, messages.ErrAlreadyPaused)
	requireItemErrors(t, pause("t"), messages.ErrAlreadyPaused)
	if got := w.topicConfig("t", "mirror.name"); got != "m.paused" {
		t.Fatalf("paused: %q", got)
	}
	requireItemErrors(t, resume("t"), nil)
	requireItemErrors(t, pause("s"), messages.ErrBeingStopped)
	requireItemErrors(t, resume("s"), messages.ErrNotPaused)
	before := w.img.Offset()
	requireItemErrors(t, stop("s"), nil)
	if w.img.Offset() != before {
		t.Fatal("stop of a stopped topic wrote something")
	}
	requireItemErrors(t, pause("t"), nil)
	requireItemErrors(t, stop("t"), nil) // a paused topic can be stopped
	if got := w.topicConfig("t", "mirror.name"); got != "m.stopped" {
		t.Fatalf("stopped: %q", got)
	}
	requested := []messages.MirrorTopic{{Name: "t", ID: messages.TopicID{99}}}
	requireItemErrors(t, w.run(messages.PauseMirrorTopics{Mirror: "m", Topics: requested}),
		messages.ErrInconsistentTopicID)
	requireItemErrors(t, w.run(messages.StopMirrorTopics{Mirror: "m", Topics: requested}),
		messages.ErrInconsistentTopicID)
}

func TestDeleteMirrorRequiresStoppedTopics(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "a", "b")
	internal := alter(messages.ResourceTopic, "a", set("retention.ms", "5")...)
	internal.Internal = true
	w.mustRun(internal)
	if out := w.run(messages.DeleteMirror{Name: "m"}); !errors.Is(out.Err, messages.ErrMirrorNotEmpty) {
		t.Fatalf("active topic: %v", out.Err)
	}
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "a")})
	w.mustRun(messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "b")})
	if out := w.run(messages.DeleteMirror{Name: "m"}); !errors.Is(out.Err, messages.ErrMirrorNotEmpty) {
		t.Fatalf("paused topic: %v", out.Err)
	}
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "b")})
	w.mustRun(messages.DeleteMirror{Name: "m"})
	if w.img.Mirror("m") != nil || len(w.img.TopicsOfMirror("m")) != 0 {
		t.Fatal("the mirror or one of its topic memberships still exists")
	}
	remaining := map[string]string{"retention.ms": "5", config.MirrorConfigsPending: "true"}
	if !maps.Equal(w.img.Topic("a").Configs, remaining) || !w.img.Topic("a").SourceID().IsZero() {
		t.Fatalf("configs of a: %v", w.img.Topic("a").Configs)
	}
	w.createMirror("m") // a deleted mirror's name can be reused
}

func TestMirrorListsPausedAndStoppedTopics(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "a", "p", "s")
	w.mustRun(messages.PauseMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "p")})
	w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "s")})
	if n := len(w.img.TopicsOfMirror("m")); n != 3 {
		t.Fatalf("%d topics, want 3", n)
	}
}

func TestClientsCannotSetMirrorName(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "t")
	for name, cmd := range map[string]messages.AlterConfigs{
		"set": alter(messages.ResourceTopic, "t", set("mirror.name", "x")...),
		"delete": alter(messages.ResourceTopic, "t", messages.ConfigChange{
			Name: "mirror.name", Op: messages.ConfigDelete,
		}),
		"append": alter(messages.ResourceTopic, "t", messages.ConfigChange{
			Name: "mirror.name", Op: messages.ConfigAppend, Value: new("x"),
		}),
		"by the node": {
			Internal: true, Resources: alter(messages.ResourceTopic, "t", set("mirror.name", "x")...).Resources,
		},
		"replace": {
			Replace: true, Resources: alter(messages.ResourceTopic, "t", set("mirror.name", "x")...).Resources,
		},
		"validate only": {
			ValidateOnly: true, Resources: alter(messages.ResourceTopic, "t", set("mirror.name", "x")...).Resources,
		},
	} {
		before := w.img.Offset()
		requireItemErrors(t, w.run(cmd), messages.ErrInvalidConfig)
		if w.img.Offset() != before {
			t.Errorf("%s: something was written", name)
		}
	}
	out := w.run(messages.CreateTopics{
		Topics: []messages.NewTopic{{
			Name: "n", Partitions: 1, ReplicationFactor: 1, Configs: map[string]*string{"mirror.name": new("m")},
		}},
	})
	requireItemErrors(t, out, messages.ErrInvalidConfig)
	// Replacing all configs preserves mirror.name.
	w.mustRun(messages.AlterConfigs{
		Replace: true, Resources: alter(messages.ResourceTopic, "t", set("retention.ms", "1")...).Resources,
	})
	if got := w.topicConfig("t", "mirror.name"); got != "m" {
		t.Fatalf("mirror.name %q", got)
	}
}

func TestRewoundGroupsOutlastAStartAndAnotherRewind(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "t")
	for _, groups := range []messages.RewoundGroups{{"a", "b"}, {"c", "a"}} {
		w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
		w.mustRun(messages.AddRewoundGroups{Topics: map[string]messages.RewoundGroups{"t": groups, "gone": groups}})
		w.startTopics("m", "t")
	}
	require.Equal(t, messages.RewoundGroups{"b", "c", "a"}, w.img.Topic("t").Start.RewoundGroups)

	long := strings.Repeat("x", 64<<10-1)
	w.mustRun(messages.AddRewoundGroups{Topics: map[string]messages.RewoundGroups{"t": {long}}})
	require.Equal(t, messages.RewoundGroups{"a", long}, w.img.Topic("t").Start.RewoundGroups)
}

func TestStartUpdatesNeverOverwriteNewerFacts(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	w.startTopics("m", "t")
	update := func(u messages.StartUpdate) messages.Outcome {
		u.Topic = "t"
		return w.run(messages.UpdateTopicStarts{Topics: []messages.StartUpdate{u}})
	}
	requireItemErrors(t, update(messages.StartUpdate{SourceID: messages.TopicID{7}}), nil)
	requireItemErrors(t, update(messages.StartUpdate{SourceID: messages.TopicID{8}}), nil)
	require.Equal(t, messages.TopicID{7}, w.img.Topic("t").SourceID())

	restart := func() int64 {
		w.mustRun(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
		requireItemErrors(t, update(messages.StartUpdate{}), messages.ErrInvalidMirrorStates)
		w.startTopics("m", "t")
		require.NotZero(t, w.img.Topic("t").Start.OffsetsPending)
		return w.img.Topic("t").Start.OffsetsPending
	}
	first := restart()
	second := restart()
	requireItemErrors(t, update(messages.StartUpdate{OffsetsCopied: first}), nil)
	require.Equal(t, second, w.img.Topic("t").Start.OffsetsPending)
	requireItemErrors(t, update(messages.StartUpdate{OffsetsCopied: second}), nil)
	require.Zero(t, w.img.Topic("t").Start.OffsetsPending)
}
