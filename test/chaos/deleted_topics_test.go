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

// newDisposableTopic mirrors a topic that the test may later delete or recreate on the source. The
// topic's name does not match the mirror's include pattern, so the mirror never discovers it.
func (fix *fixture) newDisposableTopic() {
	if !fix.source().usable() || !fix.dest().usable() || len(fix.topicNames("v")) >= 3 {
		return
	}
	if fix.newTopic("v", 1+fix.rng.Int32N(2)) != nil {
		return
	}
	name := fmt.Sprintf("v-%d", fix.created-1)
	ctx, cancel := fix.requestContext()
	defer cancel()
	err := e2e.Produce(ctx, fix.source().node.Bootstrap(), name, e2e.Records{Count: 20}, batchFitsSegment)
	fix.tracef("disposable topic %s: %v, start: %v", name, err, fix.start(ctx, []string{name}))
}

func (fix *fixture) deleteSourceTopic(again bool) {
	name := fix.randomTopic("v")
	if name == "" || !fix.source().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	adm := fix.source().side.Admin
	_, err := adm.DeleteTopic(ctx, name)
	fix.tracef("delete %s on %s: %v", name, fix.source().name, err)
	if err != nil || !again {
		return
	}
	fix.runFor(0, 1500)
	_, err = adm.CreateTopic(ctx, 1+fix.rng.Int32N(3), 1, nil, name)
	fix.tracef("recreated %s: %v", name, err)
	if err == nil {
		_ = e2e.Produce(ctx, fix.source().node.Bootstrap(), name, e2e.Records{Count: 30, From: 5000}, batchFitsSegment)
	}
}

// checkDisposableTopics checks the topics that newDisposableTopic created. Those that were deleted
// or recreated on the source must be FAILED, and the others must be mirroring. It then deletes all
// of these topics.
func (fix *fixture) checkDisposableTopics() {
	fix.t.Helper()
	for _, name := range fix.topicNames("v") {
		fix.poll(settleWithin, name+" in its expected state", func(ctx context.Context) error {
			return fix.checkDisposableState(ctx, name)
		})
		ctx, cancel := fix.requestContext()
		for _, c := range []*cluster{fix.dest(), fix.source()} {
			_, _ = c.side.Admin.DeleteTopic(ctx, name)
		}
		cancel()
		delete(fix.topics, name)
		fix.poll(settleWithin, name+" forgotten", func(ctx context.Context) error {
			ps, err := fix.partitions(ctx)
			if err == nil && len(ps[name]) > 0 {
				return fmt.Errorf("still described: %v", ps[name])
			}
			return err
		})
	}
}

func (fix *fixture) checkDisposableState(ctx context.Context, name string) error {
	members, err := fix.dest().adm.MirrorTopics(ctx)
	if err != nil {
		return err
	}
	m, member := members[name]
	if !member {
		return nil
	}
	ps, err := fix.partitions(ctx)
	if err != nil {
		return err
	}
	theirs, err := freshTopics(ctx, fix.source(), name)
	if err != nil {
		return err
	}
	ours, err := freshTopics(ctx, fix.dest(), name)
	if err != nil {
		return err
	}
	there := theirs[name]
	here := ours[name]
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
		return e2e.Compare(ctx, fix.source().side, fix.dest().side, name, true)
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
func (fix *fixture) disableRetention() {
	fix.t.Helper()
	ctx, cancel := fix.requestContext()
	defer cancel()
	value := "-1"
	res, err := fix.source().side.Admin.AlterTopicConfigs(ctx,
		[]kadm.AlterConfig{{Op: kadm.SetConfig, Name: "retention.bytes", Value: &value}}, fix.topicNames("t")...)
	for _, r := range res {
		err = errors.Join(err, r.Err)
	}
	if err != nil {
		fix.t.Fatal(err)
	}
}

// setRandomRetention sets a random retention.bytes on a source topic.
func (fix *fixture) setRandomRetention() {
	name := fix.randomTopic("t")
	if name == "" || !fix.source().usable() {
		return
	}
	ctx, cancel := fix.requestContext()
	defer cancel()
	value := strconv.Itoa([]int{-1, 1, 70_000, 200_000}[fix.rng.IntN(4)])
	_, err := fix.source().side.Admin.AlterTopicConfigs(ctx,
		[]kadm.AlterConfig{{Op: kadm.SetConfig, Name: "retention.bytes", Value: &value}}, name)
	fix.tracef("retention.bytes of %s: %s: %v", name, value, err)
}
