//go:build integration

package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/messages"
	"kagami/test/e2e"
)

// newDisposableTopic mirrors a topic that the source may later delete or recreate. Its name
// does not match the discovery pattern.
func (w *fixture) newDisposableTopic() {
	if !w.source().usable() || !w.dest().usable() || len(w.topicNames("v")) >= 3 {
		return
	}
	if w.newTopic("v", 1+w.rng.Int32N(2)) != nil {
		return
	}
	name := fmt.Sprintf("v-%d", w.created-1)
	ctx, cancel := w.requestContext()
	defer cancel()
	err := e2e.Produce(ctx, w.source().node.Bootstrap(), name, e2e.Records{Count: 20}, batchFitsSegment)
	w.tracef("disposable topic %s: %v, start: %v", name, err, w.start(ctx, []string{name}))
}

func (w *fixture) deleteSourceTopic(again bool) {
	name := w.randomTopic("v")
	if name == "" || !w.source().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	adm := w.source().side.Admin
	_, err := adm.DeleteTopic(ctx, name)
	w.tracef("delete %s on %s: %v", name, w.source().name, err)
	if err != nil || !again {
		return
	}
	w.runFor(0, 1500)
	_, err = adm.CreateTopic(ctx, 1+w.rng.Int32N(3), 1, nil, name)
	w.tracef("recreated %s: %v", name, err)
	if err == nil {
		_ = e2e.Produce(ctx, w.source().node.Bootstrap(), name, e2e.Records{Count: 30, From: 5000}, batchFitsSegment)
	}
}

// checkDisposableTopics verifies that topics deleted or recreated on the source are FAILED and
// that the others are mirroring. It then deletes all disposable topics.
func (w *fixture) checkDisposableTopics() {
	w.t.Helper()
	for _, name := range w.topicNames("v") {
		w.poll(settleWithin, name+" in its expected state", func(ctx context.Context) error { return w.checkDisposableState(ctx, name) })
		ctx, cancel := w.requestContext()
		for _, c := range []*cluster{w.dest(), w.source()} {
			_, _ = c.side.Admin.DeleteTopic(ctx, name)
		}
		cancel()
		delete(w.topics, name)
		w.poll(settleWithin, name+" forgotten", func(ctx context.Context) error {
			ps, err := w.partitions(ctx)
			if err == nil && len(ps[name]) > 0 {
				return fmt.Errorf("still described: %v", ps[name])
			}
			return err
		})
	}
}

func (w *fixture) checkDisposableState(ctx context.Context, name string) error {
	members, err := w.dest().adm.MirrorTopics(ctx)
	if err != nil {
		return err
	}
	m, member := members[name]
	if !member {
		return nil
	}
	ps, err := w.partitions(ctx)
	if err != nil {
		return err
	}
	theirs, err := freshTopics(ctx, w.source(), name)
	if err != nil {
		return err
	}
	ours, err := freshTopics(ctx, w.dest(), name)
	if err != nil {
		return err
	}
	there, here := theirs[name], ours[name]
	want := []string{"MIRRORING"}
	switch {
	case m.Desired == messages.DesiredStopped:
		want = []string{"STOPPED"}
	case there.Err != nil, there.ID != here.ID:
		want = []string{"FAILED"}
	}
	for _, p := range ps[name] {
		if !slices.Contains(want, p.State) {
			return fmt.Errorf("%s-%d is %s (%s), want %v", name, p.Partition, p.State, p.ErrorText, want)
		}
	}
	if want[0] == "MIRRORING" {
		return e2e.Compare(ctx, w.source().side, w.dest().side, name, true)
	}
	return nil
}

// freshTopics looks up a topic with a new client to avoid cached metadata.
func freshTopics(ctx context.Context, c *cluster, name string) (kadm.TopicDetails, error) {
	s, err := e2e.NewSide(c.name, c.node.Bootstrap())
	if err != nil {
		return nil, err
	}
	defer s.Close()
	list, err := s.Admin.ListTopics(ctx, name)
	if err == nil && len(list) != 1 {
		err = errors.New("no metadata for " + name)
	}
	return list, err
}

// disableRetention disables size-based retention on the source, which could otherwise delete
// records that a failback cannot restore.
func (w *fixture) disableRetention() {
	w.t.Helper()
	ctx, cancel := w.requestContext()
	defer cancel()
	value := "-1"
	res, err := w.source().side.Admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.SetConfig, Name: "retention.bytes", Value: &value}}, w.topicNames("t")...)
	for _, r := range res {
		err = errors.Join(err, r.Err)
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

// setRandomRetention sets a random retention.bytes on a source topic.
func (w *fixture) setRandomRetention() {
	name := w.randomTopic("t")
	if name == "" || !w.source().usable() {
		return
	}
	ctx, cancel := w.requestContext()
	defer cancel()
	value := strconv.Itoa([]int{-1, 1, 70_000, 200_000}[w.rng.IntN(4)])
	_, err := w.source().side.Admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.SetConfig, Name: "retention.bytes", Value: &value}}, name)
	w.tracef("retention.bytes of %s: %s: %v", name, value, err)
}
