package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// sourceAnswerLimit is how long a mirror is given to answer; above the limit of
// its own requests to the source.
const sourceAnswerLimit = 150 * time.Second

// Client is the way from partitions to the mirrors of their node: it is both
// [PartitionSource] and [PartitionFetchers].
type Client struct {
	System *actor.ActorSystem
	// Mirror finds the actor of a mirror, nil if there is none.
	Mirror func(mirror string) *actor.PID
	// Image is the newest one.
	Image func() *metadata.Image
	Clock clock.Clock
}

// mirrorStartLimit is how long a mirror that the image has may take to start;
// mirrorStartPause is between two looks.
const (
	mirrorStartLimit = 2 * time.Second
	mirrorStartPause = 5 * time.Millisecond
)

// find is the mirror's actor. Who has just seen the mirror in the image may be
// ahead of it.
func (l Client) find(ctx context.Context, mirror string) (*actor.PID, error) {
	for until := l.Clock.Now().Add(mirrorStartLimit); ; {
		if to := l.Mirror(mirror); to != nil {
			return to, nil
		}
		if l.Image().Mirror(mirror) == nil || !l.Clock.Now().Before(until) {
			return nil, fmt.Errorf("%w: mirror %s", messages.ErrUnknownMirror, mirror)
		}
		if err := l.Clock.Sleep(ctx, mirrorStartPause); err != nil {
			return nil, err
		}
	}
}

// errMirrorEnded: the mirror's actor ended before it answered.
var errMirrorEnded = errors.New("mirror ended")

// ask sends to a mirror and waits. A short-lived actor takes the answer, and the
// news that the mirror has ended: what it was asked last vanishes silently.
func (l Client) ask(ctx context.Context, mirror string, question any) (any, error) {
	to, err := l.find(ctx, mirror)
	if err != nil {
		return nil, err
	}
	answer := make(chan any, 1)
	self := l.System.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		switch m := c.Message().(type) {
		case *actor.Started:
			c.Watch(to)
			c.Request(to, question)
		case *actor.Stopping:
			c.Unwatch(to)
		case *actor.Stopped, *actor.Restarting:
		default:
			select {
			case answer <- m:
			default: // a second answer
			}
		}
	}))
	defer l.System.Root.Stop(self)
	limit := make(chan struct{})
	stop := l.Clock.AfterFunc(sourceAnswerLimit, func() { close(limit) })
	defer stop()
	select {
	case a := <-answer:
		switch a := a.(type) {
		case *actor.Terminated:
			return nil, fmt.Errorf("%w: mirror %s", errMirrorEnded, mirror)
		case actors.RequestFailed:
			return nil, fmt.Errorf("ask mirror %s: %w", mirror, a.Err)
		}
		return a, nil
	case <-limit:
		return nil, fmt.Errorf("%w: mirror %s", actors.ErrSourceTimeout, mirror)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// SourceMirrors describes the source's own mirrors, using a lookup that starts after the call.
func (l Client) SourceMirrors(ctx context.Context, mirror string) (fetch.Mirrors, error) {
	resp, err := call[epochsSeen](ctx, l, mirror, mirrorAwaitEpochs{})
	return resp.mirrors, cmp.Or(err, resp.err)
}

// mirrorLend requests a mirror's connection to its source; the response is sourceLent.
type (
	mirrorLend struct{}
	sourceLent struct {
		source *fetch.Source // its requests fail once the mirror reconnects
		err    error
	}
)

// Source returns the mirror's connection to its source. The caller must not close it.
func (l Client) Source(ctx context.Context, mirror string) (*fetch.Source, error) {
	resp, err := call[sourceLent](ctx, l, mirror, mirrorLend{})
	return resp.source, cmp.Or(err, resp.err)
}

// CommonPrefix calls [fetch.Source.CommonPrefix] on the mirror's connection.
func (l Client) CommonPrefix(ctx context.Context, mirror string, tp messages.TopicPartition, local fetch.LocalLog, limit int64) (fetch.Prefix, error) {
	source, err := l.Source(ctx, mirror)
	if err != nil {
		return fetch.Prefix{}, err
	}
	return source.CommonPrefix(ctx, tp, local, limit)
}

// AwaitRefresh returns the result of a metadata refresh that starts after the call.
func (l Client) AwaitRefresh(ctx context.Context, mirror string) (*SourceView, error) {
	resp, err := call[refreshSeen](ctx, l, mirror, mirrorAwaitRefresh{})
	return resp.view, cmp.Or(err, resp.err)
}

// SourceEpoch refreshes the source's metadata and returns the partition's leader epoch there. The
// error wraps [fetch.ErrTopicRecreated] if the source topic has a different id.
func (l Client) SourceEpoch(ctx context.Context, mirror string, tp messages.TopicPartition) (int32, error) {
	view, err := l.AwaitRefresh(ctx, mirror)
	if err != nil {
		return messages.NoEpoch, err
	}
	leader, id, ok := view.Leader(tp)
	if !ok {
		return messages.NoEpoch, view.leaderless(tp)
	}
	if t := l.Image().Topic(tp.Topic); t != nil && !id.IsZero() && id != t.ID {
		return messages.NoEpoch, fmt.Errorf("%w: its id there is %s, here %s", fetch.ErrTopicRecreated, id, t.ID)
	}
	return leader.Epoch, nil
}

// call sends a request to a mirror's actor and checks the type of the response.
func call[Resp any](ctx context.Context, l Client, mirror string, request any) (Resp, error) {
	message, err := l.ask(ctx, mirror, request)
	resp, ok := message.(Resp)
	if err == nil && !ok {
		err = fmt.Errorf("%w: mirror %s responded with %T", actors.ErrSourceTimeout, mirror, message)
	}
	return resp, err
}

// SourceClusterID returns the stored cluster id of the source, or "" if it is unknown.
func (l Client) SourceClusterID(mirror string) string {
	if m := l.Image().Mirror(mirror); m != nil {
		return m.Configs[config.MirrorSourceClusterID]
	}
	return ""
}

// Refresh requests a metadata refresh without waiting for it.
func (l Client) Refresh(mirror, reason string) {
	if to := l.Mirror(mirror); to != nil {
		l.System.Root.Send(to, mirrorRefreshNow{reason: reason})
	}
}

// Suspect makes the next refreshes check a topic for faults, including a loop if loop is set.
func (l Client) Suspect(mirror, topic string, loop bool) {
	if to := l.Mirror(mirror); to != nil {
		l.System.Root.Send(to, mirrorSuspect{topic: topic, loop: loop})
	}
}

// Fetch assigns a partition to a fetcher. A non-nil leader overrides the cached metadata.
func (l Client) Fetch(ctx context.Context, mirror string, a fetch.Assignment, leader *fetch.Leader) error {
	return l.change(ctx, mirror, mirrorFetch{
		tp: a.TopicPartition, sink: a.Sink, lag: a.Lag, notify: a.Notify, leader: leader, throttled: a.Throttled,
	})
}

// Unfetch stops fetching a partition and returns once no append to it is running.
func (l Client) Unfetch(ctx context.Context, mirror string, tp messages.TopicPartition) error {
	if l.Mirror(mirror) == nil {
		return nil
	}
	err := l.change(ctx, mirror, mirrorUnfetch{tp: tp})
	if errors.Is(err, messages.ErrUnknownMirror) {
		return nil // it ended meanwhile
	}
	return err
}

func (l Client) change(ctx context.Context, mirror string, question any) error {
	resp, err := call[fetcherAnswer](ctx, l, mirror, question)
	return cmp.Or(err, resp.err)
}
