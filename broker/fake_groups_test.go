package broker

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"time"

	"kagami/fsm/group"
	"kagami/messages"
	"kagami/messages/groups"
	"kagami/persistence/metadata"
)

// fakeGroups runs the real group state machine and acknowledges every write immediately.
type fakeGroups struct {
	mu      sync.Mutex
	core    *group.Core
	ticket  group.Ticket
	waiting map[group.Ticket]chan groups.Response
	err     error                  // if set, every request fails with it
	image   func() *metadata.Image // needed only for consumer-protocol groups
}

// fakeTopics adapts a metadata image for the group state machine.
type fakeTopics struct{ *metadata.Image }

func (t fakeTopics) Version() int64 { return t.Offset() }

func (t fakeTopics) Topic(name string) (messages.TopicID, int32, bool) {
	topic := t.Image.Topic(name)
	if topic == nil {
		return messages.TopicID{}, 0, false
	}
	return topic.ID, int32(len(topic.Partitions)), true
}

func (t fakeTopics) Name(id messages.TopicID) (string, bool) {
	topic := t.TopicByID(id)
	if topic == nil {
		return "", false
	}
	return topic.Name, true
}

func (t fakeTopics) Names() iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, topic := range t.Topics() {
			if !yield(topic.Name) {
				return
			}
		}
	}
}

func newFakeGroups() *fakeGroups {
	return &fakeGroups{waiting: map[group.Ticket]chan groups.Response{}, core: group.New(group.Config{
		SessionMin: 1, SessionMax: 1_800_000, SizeMax: 100, MetadataMax: 4096, Retention: 1_000_000,
		Consumer: group.ConsumerConfig{Session: 45_000, Interval: 5_000}, ConsumerSizeMax: 100,
		Assignors: []string{group.AssignorUniform, group.AssignorRange}, Migration: group.MigrateBoth,
	})}
}

func (f *fakeGroups) Handle(ctx context.Context, gone <-chan struct{}, req groups.Request) groups.Response {
	reply := make(chan groups.Response, 1)
	if err := f.submit(req, reply); err != nil {
		return groups.ErrorResponse(req, err)
	}
	select {
	case a := <-reply:
		return a
	case <-gone:
	case <-ctx.Done():
	}
	return groups.ErrorResponse(req, messages.ErrCoordinatorNotAvailable)
}

func (f *fakeGroups) submit(req groups.Request, reply chan groups.Response) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	if f.image != nil {
		f.core.SetTopics(fakeTopics{f.image()})
	}
	f.ticket++
	f.waiting[f.ticket] = reply
	now := time.Now().UnixMilli()
	f.applyEffects(now, f.core.Handle(now, f.ticket, fmt.Sprintf("id-%d", f.ticket), req))
	// No initial rebalance delay is set, so the first rebalance completes now.
	if at, ok := f.core.Wake(); ok && at <= now {
		f.applyEffects(now, f.core.Tick(now))
	}
	return nil
}

func (f *fakeGroups) applyEffects(now int64, e group.Effects) {
	for _, r := range e.Replies {
		f.waiting[r.Ticket] <- r.Response
		delete(f.waiting, r.Ticket)
	}
	for _, w := range e.Writes {
		f.applyEffects(now, f.core.Stored(now, w.ID))
	}
}

func (f *fakeGroups) List(context.Context) ([]groups.Listed, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.core.List(), f.err
}

// fakeShares stores share groups in fakeGroups. Every start offset is 0.
type fakeShares struct{ w *fakeNode }

func (f fakeShares) DescribeOffsets(
	ctx context.Context, group string,
) (*groups.LookupShareResponse, map[groups.ShareKey]groups.ShareState, error) {
	a := f.w.groups.Handle(ctx, nil, groups.LookupShare{Group: group}).(*groups.LookupShareResponse)
	states := map[groups.ShareKey]groups.ShareState{}
	for _, t := range a.Topics {
		for _, p := range t.Partitions {
			states[groups.ShareKey{Group: group, Topic: t.ID, Partition: p}] = groups.ShareState{}
		}
	}
	return a, states, a.Err
}

func (f fakeShares) Alter(ctx context.Context, group string, set []groups.ShareSet) error {
	r := groups.AlterShare{Group: group}
	for _, s := range set {
		r.Add = append(r.Add, groups.ShareTopic{
			ID: s.Key.Topic, Name: f.w.Image().TopicByID(s.Key.Topic).Name, Partitions: []int32{s.Key.Partition},
		})
	}
	return f.w.groups.Handle(ctx, nil, r).(*groups.Done).Err
}

func (f fakeShares) DeleteOffsets(
	ctx context.Context, group string, topics []messages.TopicID,
) (map[messages.TopicID]bool, error) {
	state, _, err := f.DescribeOffsets(ctx, group)
	had := map[messages.TopicID]bool{}
	if err != nil {
		return had, err
	}
	for _, t := range state.Topics {
		had[t.ID] = true
	}
	return had, f.w.groups.Handle(ctx, nil, groups.AlterShare{Group: group, Remove: topics}).(*groups.Done).Err
}

func (f fakeShares) Delete(ctx context.Context, group string) error {
	if _, _, err := f.DescribeOffsets(ctx, group); err != nil {
		return err
	}
	return f.w.groups.Handle(ctx, nil, groups.Delete{Group: group}).(*groups.Done).Err
}

func (f fakeShares) Heartbeat(ctx context.Context, r groups.ShareHeartbeat) *groups.ShareHeartbeatResponse {
	return f.w.groups.Handle(ctx, nil, r).(*groups.ShareHeartbeatResponse)
}

func (fakeShares) Load(context.Context, groups.ShareKey) (groups.ShareState, error) {
	return groups.ShareState{}, nil
}

func (fakeShares) Update(_ context.Context, u groups.ShareUpdate) (groups.ShareState, error) {
	return groups.ShareState{Start: u.Start, Ranges: u.Ranges}, nil
}

func (fakeShares) LogEnds(context.Context, []messages.TopicPartition) map[messages.TopicPartition]int64 {
	return nil
}
