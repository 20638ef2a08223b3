package controller

import (
	"errors"
	"testing"

	"kagami/messages"
	"kagami/persistence/metadata"
)

// fixture applies commands directly to in-memory metadata, without an actor. The topic and ACL ids
// that it generates are sequential.
type fixture struct {
	t   *testing.T
	img *metadata.Image
	env environment
	ids byte
}

func newFixture(t *testing.T, nodes ...messages.NodeID) *fixture {
	t.Helper()
	if len(nodes) == 0 {
		nodes = []messages.NodeID{1}
	}
	w := &fixture{t: t, img: metadata.EmptyImage(), env: environment{node: nodes[0], live: nodes}}
	w.env.newID = func() messages.TopicID { w.ids++; return messages.TopicID{15: w.ids} }
	w.apply(claimRecords(w.img, nodes[0], "cluster-a", 1))
	for _, n := range nodes {
		w.mustRun(messages.RegisterNode{Node: messages.Node{
			ID: n, Endpoints: []messages.Endpoint{{
				Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "h", Port: 9094,
			}},
		}})
	}
	return w
}

func (f *fixture) apply(records []metadata.Record) {
	f.t.Helper()
	if len(records) == 0 {
		return
	}
	d, err := f.img.Apply(f.img.Offset()+1, records)
	if err != nil {
		f.t.Fatalf("apply records: %v", err)
	}
	f.img = d.New
}

// run executes a command and applies the resulting records to the fixture's metadata.
func (f *fixture) run(cmd messages.Command) messages.Outcome {
	f.t.Helper()
	d := decide(f.img, cmd, f.env)
	if d.outcome.Err != nil && len(d.records) > 0 {
		f.t.Fatalf("%T is refused and has records", cmd)
	}
	f.apply(d.records)
	return d.outcome
}

// mustRun runs a command and fails the test unless every item succeeds.
func (f *fixture) mustRun(cmd messages.Command) messages.Outcome {
	f.t.Helper()
	out := f.run(cmd)
	if out.Err != nil {
		f.t.Fatalf("%T: %v", cmd, out.Err)
	}
	for _, i := range out.Items {
		if i.Err != nil {
			f.t.Fatalf("%T: %s: %v", cmd, i.Name, i.Err)
		}
	}
	return out
}

func (f *fixture) topicConfig(topic, key string) string {
	f.t.Helper()
	t := f.img.Topic(topic)
	if t == nil {
		f.t.Fatalf("no topic %s", topic)
	}
	return t.Configs[key]
}

func (f *fixture) createMirror(name string) {
	f.t.Helper()
	f.mustRun(messages.CreateMirror{Name: name, Configs: set("bootstrap.servers", "h:9092")})
}

// startTopics starts mirroring topics, creating them with one partition if necessary.
func (f *fixture) startTopics(mirror string, topics ...string) {
	f.t.Helper()
	f.mustRun(messages.StartMirrorTopics{Mirror: mirror, Topics: mirrorTopics(1, topics...)})
}

func mirrorTopics(partitions int32, names ...string) []messages.MirrorTopic {
	out := make([]messages.MirrorTopic, len(names))
	for i, n := range names {
		out[i] = messages.MirrorTopic{Name: n, NumPartitions: partitions}
	}
	return out
}

// set builds config changes from alternating keys and values.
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

// requireItemErrors checks the error of each item. A nil entry expects success.
func requireItemErrors(t *testing.T, out messages.Outcome, want ...error) {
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

// createTopic creates an ordinary topic with the id 200.
func (f *fixture) createTopic(name string, partitions int32) {
	f.t.Helper()
	f.mustRun(messages.CreateTopics{
		Topics: []messages.NewTopic{{
			Name: name, ID: messages.TopicID{200}, Partitions: partitions, ReplicationFactor: 1,
		}},
	})
}
