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
)

// op is a weighted random operation. Its requests may fail, because a node may be down or
// unreachable. Invariants are checked after the round.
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

func (w *fixture) setNetworkFault(f proxy.Fault) {
	w.tracef("network to %s: %s", w.source().name, f)
	w.source().proxy.Set(f)
}

// restartNode kills or gracefully stops a node and restarts it after a random delay.
func (w *fixture) restartNode(c *cluster, hard bool) {
	w.ensureRunning(c)
	if hard {
		w.kill(c)
	} else {
		w.terminate(c)
	}
	w.runFor(0, 600)
	w.ensureRunning(c)
}

func (w *fixture) freezeBriefly(c *cluster) {
	w.ensureRunning(c)
	w.freeze(c)
	w.runFor(200, 2500)
	w.ensureRunning(c)
}

// sendRequest sends a pause, resume, recover, stop or start request for one topic to the
// destination.
func (w *fixture) sendRequest(ctx context.Context, what, name string) error {
	var res client.TopicResults
	var err error
	adm, list := w.dest().adm, []string{name}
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
		if !w.source().usable() {
			return errors.New("the source is down")
		}
		return w.start(ctx, list)
	}
	return errors.Join(err, res.Err())
}

func (w *fixture) requestForRandomTopic(what string) {
	name := w.randomTopic("t")
	if name == "" || !w.dest().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	err := w.sendRequest(ctx, what, name)
	w.tracef("%s %s: %v", what, name, err)
	if errors.Is(err, context.DeadlineExceeded) {
		w.t.Fatalf("%s of %s took longer than %s", what, name, opWithin)
	}
}

// stopRandomTopic stops a random topic, which must become writable regardless of the source's
// condition.
func (w *fixture) stopRandomTopic() {
	name := w.randomTopic("t")
	if name == "" || !w.dest().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	err := w.sendRequest(ctx, "stop", name)
	w.tracef("stop %s: %v", name, err)
	if err != nil {
		return // The topic does not exist or is not in the mirror.
	}
	w.poll(stopWithin, name+" STOPPED", func(ctx context.Context) error {
		return e2e.AwaitStates(ctx, w.dest().adm, mirror, []string{name}, 1, "STOPPED")
	})
	w.tracef("%s is stopped", name)
	if err := w.produceOnce(w.dest(), name, -1); err != nil {
		w.t.Fatalf("%s is STOPPED but rejects writes: %v", name, err)
	}
}

// valueCounter makes the values written by produceOnce unique.
var valueCounter atomic.Int64

// produceOnce writes one record without retries.
func (w *fixture) produceOnce(c *cluster, name string, acks int16) error {
	o := append(retryingProducer(c.node.Bootstrap()), kgo.RecordRetries(0), kgo.UnknownTopicRetries(0), kgo.DisableIdempotentWrite())
	switch acks {
	case 0:
		o = append(o, kgo.RequiredAcks(kgo.NoAck()))
	case 1:
		o = append(o, kgo.RequiredAcks(kgo.LeaderAck()))
	}
	cl, err := kgo.NewClient(o...)
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, cancel := w.requestContext()
	defer cancel()
	return cl.ProduceSync(ctx, &kgo.Record{Topic: name, Value: fmt.Appendf(nil, "intruder %d %d", acks, valueCounter.Add(1))}).FirstErr()
}

// requestAndKill kills the destination in the middle of a request.
func (w *fixture) requestAndKill() {
	name := w.randomTopic("t")
	if name == "" || !w.dest().usable() {
		return
	}
	what := []string{"pause", "resume", "recover", "stop", "start"}[w.rng.IntN(5)]
	ctx, cancel := w.requestContext()
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- w.sendRequest(ctx, what, name) }()
	w.runFor(0, 120)
	w.kill(w.dest())
	cancel()
	w.tracef("%s %s before the kill: %v", what, name, <-done)
	w.runFor(0, 300)
	w.ensureRunning(w.dest())
}

func (w *fixture) newTopicAndWriter(partitions int32) {
	if !w.source().usable() || len(w.topicNames("t")) >= 8 {
		return
	}
	if w.newTopic("t", partitions) != nil {
		return
	}
	name := fmt.Sprintf("t-%d", w.created-1)
	w.startSourceProducer(name)
}

func (w *fixture) startSourceProducer(name string) {
	w.t.Helper()
	if err := w.topics[name].startProducer(w.source().node.Bootstrap(), time.Duration(10+w.rng.IntN(60))*time.Millisecond); err != nil {
		w.t.Fatal(err)
	}
}

func (w *fixture) addSourcePartition() {
	name := w.randomTopic("t")
	if name == "" || !w.source().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	res, err := w.source().side.Admin.CreatePartitions(ctx, 1, name)
	if err == nil {
		err = res.Error()
	}
	w.tracef("one more partition of %s: %v", name, err)
}

func (w *fixture) deleteRecords() {
	name := w.randomTopic("t")
	if name == "" || !w.source().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	ends, err := w.source().side.TopicEnds(ctx, name)
	if err != nil {
		return
	}
	var offsets kadm.Offsets
	for p, e := range ends {
		if span := e.End - e.Start; span > 0 && w.rng.IntN(2) == 0 {
			offsets.AddOffset(name, p, e.Start+w.rng.Int64N(span+1), -1)
		}
	}
	res, err := w.source().side.Admin.DeleteRecords(ctx, offsets)
	if err == nil {
		err = res.Error()
	}
	w.tracef("delete records of %s %v: %v", name, offsets[name], err)
}

// deleteMirrorTopic deletes a topic on the destination. Discovery must mirror it again from
// the beginning.
func (w *fixture) deleteMirrorTopic() {
	name := w.randomTopic("t")
	if name == "" || !w.dest().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	_, err := w.dest().side.Admin.DeleteTopic(ctx, name)
	w.tracef("delete %s on %s: %v", name, w.dest().name, err)
}

// checkReadOnly tries to modify each topic that is not stopped and fails the test if that
// succeeds.
func (w *fixture) checkReadOnly() {
	if !w.dest().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	members, err := w.dest().adm.MirrorTopics(ctx)
	if err != nil {
		return
	}
	for name, m := range members {
		if m.Desired == messages.DesiredStopped {
			continue
		}
		// The topic exists, so POLICY_VIOLATION is the only valid error.
		for _, acks := range []int16{-1, 1} {
			if err := w.produceOnce(w.dest(), name, acks); !errors.Is(err, kerr.PolicyViolation) {
				w.t.Fatalf("produce to %s (%s), acks %d: %v", name, m.Desired, acks, err)
			}
		}
		_ = w.produceOnce(w.dest(), name, 0) // acks=0 has no response; the log comparison detects a stored record.
		res, err := w.dest().side.Admin.CreatePartitions(ctx, 1, name)
		if err == nil && res.Error() == nil {
			w.t.Fatalf("%s (%s) can be grown", name, m.Desired)
		}
		var offsets kadm.Offsets
		offsets.AddOffset(name, 0, -1, -1)
		gone, err := w.dest().side.Admin.DeleteRecords(ctx, offsets)
		if err == nil && gone.Error() == nil {
			w.t.Fatalf("records of %s (%s) can be deleted", name, m.Desired)
		}
		empty := ""
		_, err = w.dest().side.Admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.SetConfig, Name: messages.MirrorNameConfig, Value: &empty}}, name)
		if err != nil && ctx.Err() != nil {
			w.t.Fatal(err)
		}
		after, err := w.dest().adm.MirrorTopics(ctx)
		if err == nil && after[name] != m {
			w.t.Fatalf("%s was %v and is %v", name, m, after[name])
		}
		w.tracef("%s is read-only", name)
	}
}

func (w *fixture) moveBootstrap() {
	if !w.dest().usable() {
		return
	}
	direct := w.rng.IntN(2) == 0
	ctx, cancel := w.requestContext()
	defer cancel()
	w.tracef("bootstrap direct=%t: %v", direct, w.alterBootstrap(ctx, direct))
}

// alterBootstrap points the mirror at the source itself or at its proxy.
func (w *fixture) alterBootstrap(ctx context.Context, direct bool) error {
	value := w.bootstrap(direct)
	have, err := w.dest().adm.ListClusterMirrors(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(have, func(m client.ListedMirror) bool { return m.Name == mirror && m.SourceBootstrap == value }) {
		return nil
	}
	const clusterMirror = 64
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType, res.ResourceName = clusterMirror, mirror
	c := kmsg.NewIncrementalAlterConfigsRequestResourceConfig()
	c.Name, c.Value = "bootstrap.servers", &value
	res.Configs = append(res.Configs, c)
	req.Resources = append(req.Resources, res)
	resp, err := req.RequestWith(ctx, w.dest().adm.Kgo())
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Resources[0].ErrorCode)
}
