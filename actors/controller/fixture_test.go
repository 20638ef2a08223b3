package controller

import (
	"errors"
	"testing"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// world is an image under commands, with ids that count up.
type world struct {
	t   *testing.T
	img *metadata.Image
	env controllerEnv
	ids byte
}

func newWorld(t *testing.T, nodes ...messages.NodeID) *world {
	t.Helper()
	if len(nodes) == 0 {
		nodes = []messages.NodeID{1}
	}
	w := &world{t: t, img: metadata.EmptyImage(), env: controllerEnv{node: nodes[0], live: nodes}}
	w.env.newID = func() messages.TopicID { w.ids++; return messages.TopicID{15: w.ids} }
	w.apply(claimRecords(w.img, nodes[0], "cluster-a", 1))
	for _, n := range nodes {
		w.ok(messages.RegisterNode{Node: messages.Node{ID: n, Endpoints: []messages.Endpoint{{Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "h", Port: 9094}}}})
	}
	return w
}

func (w *world) apply(records []metadata.Record) {
	w.t.Helper()
	if len(records) == 0 {
		return
	}
	d, err := w.img.Apply(w.img.Offset()+1, records)
	if err != nil {
		w.t.Fatalf("records don't fit the image: %v", err)
	}
	w.img = d.New
}

// do decides a command and applies its records.
func (w *world) do(cmd messages.Command) messages.Outcome {
	w.t.Helper()
	d := decide(w.img, cmd, w.env)
	if d.outcome.Err != nil && len(d.records) > 0 {
		w.t.Fatalf("%T is refused and has records", cmd)
	}
	w.apply(d.records)
	return d.outcome
}

// ok is do for a command that must succeed in every item.
func (w *world) ok(cmd messages.Command) messages.Outcome {
	w.t.Helper()
	out := w.do(cmd)
	if out.Err != nil {
		w.t.Fatalf("%T: %v", cmd, out.Err)
	}
	for _, i := range out.Items {
		if i.Err != nil {
			w.t.Fatalf("%T: %s: %v", cmd, i.Name, i.Err)
		}
	}
	return out
}

func (w *world) topicConfig(topic, key string) string {
	w.t.Helper()
	t := w.img.Topic(topic)
	if t == nil {
		w.t.Fatalf("no topic %s", topic)
	}
	return t.Configs[key]
}

func (w *world) createMirror(name string) {
	w.t.Helper()
	w.ok(messages.CreateMirror{Name: name, Configs: set("bootstrap.servers", "h:9092")})
}

// start starts topics of one partition each, made on the way.
func (w *world) start(mirror string, topics ...string) {
	w.t.Helper()
	w.ok(messages.StartMirrorTopics{Mirror: mirror, Topics: named(1, topics...)})
}

func named(partitions int32, names ...string) []messages.MirrorTopic {
	out := make([]messages.MirrorTopic, len(names))
	for i, n := range names {
		out[i] = messages.MirrorTopic{Name: n, NumPartitions: partitions}
	}
	return out
}

// set makes changes from key, value pairs.
func set(kv ...string) []messages.ConfigChange {
	var out []messages.ConfigChange
	for i := 0; i < len(kv); i += 2 {
		out = append(out, messages.ConfigChange{Name: kv[i], Op: messages.ConfigSet, Value: &kv[i+1]})
	}
	return out
}

func alter(typ messages.ResourceType, name string, changes ...messages.ConfigChange) messages.AlterConfigs {
	return messages.AlterConfigs{Resources: []messages.ResourceChange{{Type: typ, Name: name, Changes: changes}}}
}

// wantItems compares the items' errors with sentinels, nil = success.
func wantItems(t *testing.T, out messages.Outcome, want ...error) {
	t.Helper()
	if out.Err != nil || len(out.Items) != len(want) {
		t.Fatalf("%d items and error %v, want %d items", len(out.Items), out.Err, len(want))
	}
	for i, w := range want {
		if err := out.Items[i].Err; !errors.Is(err, w) || (w == nil) != (err == nil) {
			t.Errorf("item %d (%s): %v, want %v", i, out.Items[i].Name, err, w)
		}
	}
}

// topic makes an ordinary topic with the id 200.
func (w *world) topic(name string, partitions int32) {
	w.t.Helper()
	w.ok(messages.CreateTopics{Topics: []messages.NewTopic{{Name: name, ID: messages.TopicID{200}, Partitions: partitions, ReplicationFactor: 1}}})
}
