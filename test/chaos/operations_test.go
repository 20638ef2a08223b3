//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/e2e"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

// op is an operation that the test picks at random, in proportion to its weight. The operation's
// requests may fail, because a node may be down or unreachable. The test therefore checks its
// invariants only after a series of operations.
type op struct {
	name   string
	weight int
	run    func(w *fixture)
}

func allOperations() []op {
	return []op{
		{"pause", 4, func(w *fixture) { w.requestForRandomTopic("pause") }},
		{"resume", 4, func(w *fixture) { w.requestForRandomTopic("resume") }},
		{"recover", 2, func(w *fixture) { w.requestForRandomTopic("recover") }},
		{"start", 3, func(w *fixture) { w.requestForRandomTopic("start") }},
		{"stop", 3, (*fixture).stopRandomTopic},
		{"request and kill", 5, (*fixture).requestAndKill},
		{"new topic", 3, func(w *fixture) { w.newTopicAndWriter(1 + w.rng.Int32N(3)) }},
		{"grow", 3, (*fixture).addSourcePartition},
		{"delete records", 4, (*fixture).deleteRecords},
		{"delete mirror topic", 1, (*fixture).deleteMirrorTopic},
		{"new disposable topic", 3, (*fixture).newDisposableTopic},
		{"delete source topic", 3, func(w *fixture) { w.deleteSourceTopic(false) }},
		{"recreate source topic", 3, func(w *fixture) { w.deleteSourceTopic(true) }},
		{"retention", 3, (*fixture).setRandomRetention},
		{"check read-only", 4, (*fixture).checkReadOnly},
		{"bootstrap", 3, (*fixture).moveBootstrap},
		{"black hole", 4, func(w *fixture) { w.setNetworkFault(proxy.BlackHole) }},
		{"reset", 4, func(w *fixture) { w.setNetworkFault(proxy.Reset) }},
		{"slow", 2, func(w *fixture) { w.setNetworkFault(proxy.Slow) }},
		{"open", 5, func(w *fixture) { w.setNetworkFault(proxy.Open) }},
		{"kill source", 3, func(w *fixture) { w.restartNode(w.source(), true) }},
		{"kill destination", 4, func(w *fixture) { w.restartNode(w.dest(), true) }},
		{"restart source", 1, func(w *fixture) { w.restartNode(w.source(), false) }},
		{"restart destination", 2, func(w *fixture) { w.restartNode(w.dest(), false) }},
		{"freeze source", 2, func(w *fixture) { w.freezeBriefly(w.source()) }},
		{"freeze destination", 2, func(w *fixture) { w.freezeBriefly(w.dest()) }},
	}
}

func pickOperation(w *fixture, all []op) op {
	total := 0
	for _, o := range all {
		total += o.weight
	}
	n := w.rng.IntN(total)
	for _, o := range all {
		if n -= o.weight; n < 0 {
			return o
		}
	}
	return all[0]
}

func (fix *fixture) setNetworkFault(f proxy.Fault) {
	fix.tracef("network to %s: %s", fix.source().name, f)
	fix.source().proxy.Set(f)
}

// restartNode kills or gracefully stops a node and restarts it after a random delay.
func (fix *fixture) restartNode(c *cluster, hard bool) {
	fix.ensureRunning(c)
	if hard {
		fix.kill(c)
	} else {
		fix.terminate(c)
	}
	fix.runFor(0, 600)
	fix.ensureRunning(c)
}

func (fix *fixture) freezeBriefly(c *cluster) {
	fix.ensureRunning(c)
	fix.freeze(c)
	fix.runFor(200, 2500)
	fix.ensureRunning(c)
}

// sendRequest sends a pause, resume, recover, stop or start request for one topic to the
// destination.
func (fix *fixture) sendRequest(ctx context.Context, what, name string) error {
	var res client.TopicResults
	var err error
	adm := fix.dest().adm
	list := []string{name}
	switch what {
	case "pause":
		res, err = adm.PauseMirrorTopics(ctx, mirror, list)
	case "resume":
		res, err = adm.ResumeMirrorTopics(ctx, mirror, list)
	case "recover":
		res, err = adm.RecoverMirrorTopics(ctx, mirror, list)
	case "stop":
		res, err = adm.StopMirrorTopics(ctx, mirror, list)
	case "start":
		if !fix.source().usable() {
			return errors.New("the source is down")
		}
		return fix.start(ctx, list)
	}
	return errors.Join(err, res.Err())
}

func (fix *fixture) requestForRandomTopic(what string) {
	name := fix.randomTopic("t")
	if name == "" || !fix.dest().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	err := fix.sendRequest(ctx, what, name)
	fix.tracef("%s %s: %v", what, name, err)
	if errors.Is(err, context.DeadlineExceeded) {
		fix.t.Fatalf("%s of %s took longer than %s", what, name, opWithin)
	}
}

// stopRandomTopic fails over a random topic, which must become writable even if the source is down
// or unreachable.
func (fix *fixture) stopRandomTopic() {
	name := fix.randomTopic("t")
	if name == "" || !fix.dest().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	err := fix.sendRequest(ctx, "stop", name)
	fix.tracef("stop %s: %v", name, err)
	if err != nil {
		return // The topic does not exist or is not in the mirror.
	}
	fix.poll(stopWithin, name+" STOPPED", func(ctx context.Context) error {
		return e2e.AwaitStates(ctx, fix.dest().adm, mirror, []string{name}, 1, "STOPPED")
	})
	fix.tracef("%s is stopped", name)
	if err := fix.produceOnce(fix.dest(), name, -1); err != nil {
		fix.t.Fatalf("%s is STOPPED but rejects writes: %v", name, err)
	}
	fix.writtenHere = append(fix.writtenHere, name)
	if fix.source().usable() {
		ctx, cancel := fix.requestContext()
		defer cancel()
		if fix.startWith(ctx, []string{name}, false) == nil {
			fix.t.Fatalf("%s has started without --force, although it has a record that the source lacks", name)
		}
	}
}

// valueCounter makes the values written by produceOnce unique.
var valueCounter atomic.Int64

// produceOnce writes one record without retries.
func (fix *fixture) produceOnce(c *cluster, name string, acks int16) error {
	o := append(retryingProducer(), kgo.RecordRetries(0), kgo.UnknownTopicRetries(0), kgo.DisableIdempotentWrite())
	switch acks {
	case 0:
		o = append(o, kgo.RequiredAcks(kgo.NoAck()))
	case 1:
		o = append(o, kgo.RequiredAcks(kgo.LeaderAck()))
	}
	cl, err := testkit.NewClient(c.node.Bootstrap(), o...)
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, cancel := fix.requestContext()
	defer cancel()
	return cl.ProduceSync(ctx, &kgo.Record{
		Topic: name, Value: fmt.Appendf(nil, "intruder %d %d", acks, valueCounter.Add(1)),
	}).FirstErr()
}

// requestAndKill kills the destination in the middle of a request.
func (fix *fixture) requestAndKill() {
	name := fix.randomTopic("t")
	if name == "" || !fix.dest().usable() {
		return
	}
	what := []string{"pause", "resume", "recover", "stop", "start"}[fix.rng.IntN(5)]
	ctx, cancel := fix.requestContext()
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- fix.sendRequest(ctx, what, name) }()
	fix.runFor(0, 120)
	fix.kill(fix.dest())
	cancel()
	fix.tracef("%s %s before the kill: %v", what, name, <-done)
	fix.runFor(0, 300)
	fix.ensureRunning(fix.dest())
}

func (fix *fixture) newTopicAndWriter(partitions int32) {
	if !fix.source().usable() || len(fix.topicNames("t")) >= 8 {
		return
	}
	if fix.newTopic("t", partitions) != nil {
		return
	}
	name := fmt.Sprintf("t-%d", fix.created-1)
	fix.startSourceProducer(name)
}

func (fix *fixture) startSourceProducer(name string) {
	fix.t.Helper()
	if err := fix.topics[name].startProducer(fix.source().node.Bootstrap(),
		time.Duration(10+fix.rng.IntN(60))*time.Millisecond); err != nil {
		fix.t.Fatal(err)
	}
}

func (fix *fixture) addSourcePartition() {
	name := fix.randomTopic("t")
	if name == "" || !fix.source().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	res, err := fix.source().side.Admin.CreatePartitions(ctx, 1, name)
	if err == nil {
		err = res.Error()
	}
	fix.tracef("one more partition of %s: %v", name, err)
}

func (fix *fixture) deleteRecords() {
	name := fix.randomTopic("t")
	if name == "" || !fix.source().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	ends, err := fix.source().side.TopicEnds(ctx, name)
	if err != nil {
		return
	}
	var offsets kadm.Offsets
	for p, e := range ends {
		if span := e.End - e.Start; span > 0 && fix.rng.IntN(2) == 0 {
			offsets.AddOffset(name, p, e.Start+fix.rng.Int64N(span+1), -1)
		}
	}
	res, err := fix.source().side.Admin.DeleteRecords(ctx, offsets)
	if err == nil {
		err = res.Error()
	}
	fix.tracef("delete records of %s %v: %v", name, offsets[name], err)
}

// deleteMirrorTopic deletes a topic on the destination. The mirror must then rediscover the topic
// on the source and copy it again from the beginning.
func (fix *fixture) deleteMirrorTopic() {
	name := fix.randomTopic("t")
	if name == "" || !fix.dest().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	_, err := fix.dest().side.Admin.DeleteTopic(ctx, name)
	fix.tracef("delete %s on %s: %v", name, fix.dest().name, err)
}

// checkReadOnly tries to modify each mirror topic that is not stopped. It fails the test if a
// modification succeeds.
func (fix *fixture) checkReadOnly() {
	if !fix.dest().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	members, err := fix.dest().adm.MirrorTopics(ctx)
	if err != nil {
		return
	}
	for name, m := range members {
		if m.Desired == messages.DesiredStopped {
			continue
		}
		// The topic is still being mirrored, so the destination must reject every write with
		// POLICY_VIOLATION.
		for _, acks := range []int16{-1, 1} {
			if err := fix.produceOnce(fix.dest(), name, acks); !errors.Is(err, kerr.PolicyViolation) {
				fix.t.Fatalf("produce to %s (%s), acks %d: %v", name, m.Desired, acks, err)
			}
		}
		// With acks=0 there is no response to check. If the node wrongly stores the record, the
		// later comparison with the source's log fails.
		_ = fix.produceOnce(fix.dest(), name, 0)
		res, err := fix.dest().side.Admin.CreatePartitions(ctx, 1, name)
		if err == nil && res.Error() == nil {
			fix.t.Fatalf("%s (%s) can be grown", name, m.Desired)
		}
		var offsets kadm.Offsets
		offsets.AddOffset(name, 0, -1, -1)
		gone, err := fix.dest().side.Admin.DeleteRecords(ctx, offsets)
		if err == nil && gone.Error() == nil {
			fix.t.Fatalf("records of %s (%s) can be deleted", name, m.Desired)
		}
		empty := ""
		_, err = fix.dest().side.Admin.AlterTopicConfigs(ctx,
			[]kadm.AlterConfig{{Op: kadm.SetConfig, Name: messages.MirrorNameConfig, Value: &empty}}, name)
		if err != nil && ctx.Err() != nil {
			fix.t.Fatal(err)
		}
		after, err := fix.dest().adm.MirrorTopics(ctx)
		if err == nil && after[name] != m {
			fix.t.Fatalf("%s was %v and is %v", name, m, after[name])
		}
		fix.tracef("%s is read-only", name)
	}
}

func (fix *fixture) moveBootstrap() {
	if !fix.dest().usable() {
		return
	}
	direct := fix.rng.IntN(2) == 0
	ctx, cancel := fix.requestContext()
	defer cancel()
	fix.tracef("bootstrap direct=%t: %v", direct, fix.alterBootstrap(ctx, direct))
}

// alterBootstrap sets the mirror's bootstrap.servers to the source's own address if direct is true,
// and otherwise to the address of the source's proxy.
func (fix *fixture) alterBootstrap(ctx context.Context, direct bool) error {
	value := fix.bootstrap(direct)
	have, err := fix.dest().adm.ListClusterMirrors(ctx)
	if err != nil {
		return err
	}
	isAltered := func(m client.ListedMirror) bool { return m.Name == mirror && m.SourceBootstrap == value }
	if slices.ContainsFunc(have, isAltered) {
		return nil
	}
	const clusterMirror = 64
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType = clusterMirror
	res.ResourceName = mirror
	c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
	c.Name = "bootstrap.servers"
	c.Value = &value
	res.Configs = append(res.Configs, c)
	req.Resources = append(req.Resources, res)
	resp, err := req.RequestWith(ctx, fix.dest().adm.Kgo())
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Resources[0].ErrorCode)
}
