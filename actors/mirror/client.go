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

// responseTimeout limits the wait for a mirror actor's response. It exceeds refreshTimeout, because
// a response may have to wait for a metadata refresh.
const responseTimeout = 150 * time.Second

// Client makes blocking calls to this node's mirror actors. It implements partition.Source and
// partition.Fetchers.
type Client struct {
	System *actor.ActorSystem
	// Mirror returns a mirror's actor, or nil if it is not running.
	Mirror func(mirror string) *actor.PID
	// Image returns the latest metadata image.
	Image func() *metadata.Image
	Clock clock.Clock

	dispatcher actor.Dispatcher // of the temporary actors; nil means the default
}

const (
	actorStartTimeout = 2 * time.Second
	actorStartPoll    = 5 * time.Millisecond
)

// findActor returns a mirror's actor. It waits briefly if the mirror is already in the cluster
// metadata but its actor has not started yet.
func (cli Client) findActor(ctx context.Context, mirror string) (*actor.PID, error) {
	for until := cli.Clock.Now().Add(actorStartTimeout); ; {
		if to := cli.Mirror(mirror); to != nil {
			return to, nil
		}
		if cli.Image().Mirror(mirror) == nil || !cli.Clock.Now().Before(until) {
			return nil, fmt.Errorf("%w: mirror %s", messages.ErrUnknownMirror, mirror)
		}
		if err := cli.Clock.Sleep(ctx, actorStartPoll); err != nil {
			return nil, err
		}
	}
}

var errMirrorStopped = errors.New("the mirror actor stopped before responding")

// request sends a message to a mirror's actor and waits for the response. If the mirror has just been
// deleted and created again, the message can reach the old actor as it stops. Whatever that one responds,
// the message then goes to the new one.
func (cli Client) request(ctx context.Context, mirror string, request any) (any, error) {
	for {
		to, err := cli.findActor(ctx, mirror)
		if err != nil {
			return nil, err
		}
		response, err := cli.ask(ctx, to, mirror, request)
		if ctx.Err() != nil || cli.Mirror(mirror) == to {
			return response, err
		}
	}
}

// ask sends a message to one actor and waits for the response. Messages to a stopped actor are silently
// dropped, so ask sends from a temporary actor that also watches for the mirror actor's termination.
func (cli Client) ask(ctx context.Context, to *actor.PID, mirror string, request any) (any, error) {
	response := make(chan any, 1)
	self := cli.System.Root.SpawnPrefix(actor.PropsFromFunc(func(c actor.Context) {
		switch m := c.Message().(type) {
		case *actor.Started:
			c.Watch(to)
			c.Request(to, request)
		case *actor.Stopping:
			c.Unwatch(to)
		case *actor.Stopped, *actor.Restarting:
		default:
			select {
			case response <- m:
			default: // a response or termination notice has already arrived, so drop this message
			}
		}
	}, actor.WithDispatcher(cli.dispatcher)), actors.Name("request", mirror))
	defer cli.System.Root.Stop(self)
	limit := make(chan struct{})
	stop := cli.Clock.AfterFunc(responseTimeout, func() { close(limit) })
	defer stop()
	select {
	case a := <-response:
		switch a := a.(type) {
		case *actor.Terminated:
			return nil, fmt.Errorf("%w: mirror %s", errMirrorStopped, mirror)
		case actors.RequestFailed:
			return nil, fmt.Errorf("call mirror %s: %w", mirror, a.Err)
		}
		return a, nil
	case <-limit:
		return nil, fmt.Errorf("%w: mirror %s", actors.ErrSourceTimeout, mirror)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// SourceMirrors describes the mirrors that are configured on the source cluster. The result is
// never cached: it comes from a request that is sent after this call.
func (cli Client) SourceMirrors(ctx context.Context, mirror string) (fetch.Mirrors, error) {
	resp, err := call[sourceMirrorsResponse](ctx, cli, mirror, sourceMirrorsRequest{})
	return resp.mirrors, cmp.Or(err, resp.err)
}

// sourceRequest asks a mirror actor for its client of the source cluster.
type (
	sourceRequest  struct{}
	sourceResponse struct {
		source *fetch.Source // usable only until the mirror reconnects, which closes it
		err    error
	}
)

// Source returns the mirror's connection to its source. The caller must not close it.
func (cli Client) Source(ctx context.Context, mirror string) (*fetch.Source, error) {
	resp, err := call[sourceResponse](ctx, cli, mirror, sourceRequest{})
	return resp.source, cmp.Or(err, resp.err)
}

// CommonPrefix compares the local log with the source's to find how far they have the same records.
// It calls [fetch.Source.CommonPrefix] on the mirror's connection.
func (cli Client) CommonPrefix(
	ctx context.Context, mirror string, tp messages.TopicPartition, local fetch.LocalLog, limit int64,
) (fetch.Prefix, error) {
	source, err := cli.Source(ctx, mirror)
	if err != nil {
		return fetch.Prefix{}, err
	}
	return source.CommonPrefix(ctx, tp, local, limit)
}

// AwaitRefresh returns the result of a metadata refresh that starts after the call.
func (cli Client) AwaitRefresh(ctx context.Context, mirror string) (*SourceView, error) {
	resp, err := call[refreshResponse](ctx, cli, mirror, refreshRequest{})
	return resp.view, cmp.Or(err, resp.err)
}

// SourceEpoch refreshes the source's metadata and returns the partition's leader epoch there. The
// error wraps [fetch.ErrTopicRecreated] if the source topic has a different id.
func (cli Client) SourceEpoch(ctx context.Context, mirror string, tp messages.TopicPartition) (int32, error) {
	view, err := cli.AwaitRefresh(ctx, mirror)
	if err != nil {
		return messages.NoEpoch, err
	}
	leader, id, ok := view.Leader(tp)
	if !ok {
		return messages.NoEpoch, view.noLeaderError(tp)
	}
	if t := cli.Image().Topic(tp.Topic); t != nil && !t.IsCopyOf(id) {
		return messages.NoEpoch, fmt.Errorf("%w: its id there is %s, here %s",
			fetch.ErrTopicRecreated, id, t.SourceID())
	}
	return leader.Epoch, nil
}

// call sends a request to a mirror's actor and checks the type of the response.
func call[Resp any](ctx context.Context, l Client, mirror string, request any) (Resp, error) {
	message, err := l.request(ctx, mirror, request)
	resp, ok := message.(Resp)
	if err == nil && !ok {
		err = fmt.Errorf("%w: mirror %s responded with %T", actors.ErrSourceTimeout, mirror, message)
	}
	return resp, err
}

// SourceClusterID returns the stored cluster id of the source, or "" if it is unknown.
func (cli Client) SourceClusterID(mirror string) string {
	if m := cli.Image().Mirror(mirror); m != nil {
		return m.Configs[config.MirrorSourceClusterID]
	}
	return ""
}

// Refresh requests a metadata refresh without waiting for it.
func (cli Client) Refresh(mirror, reason string) {
	if to := cli.Mirror(mirror); to != nil {
		cli.System.Root.Send(to, mirrorRefreshNow{reason: reason})
	}
}

// Suspect makes the next metadata refreshes check whether a topic was deleted or recreated on the
// source. If loop is true, they also check whether the source is itself mirroring the topic.
func (cli Client) Suspect(mirror, topic string, loop bool) {
	if to := cli.Mirror(mirror); to != nil {
		cli.System.Root.Send(to, suspectTopic{topic: topic, loop: loop})
	}
}

// Fetch assigns a partition to a fetcher. A non-nil leader overrides the cached metadata.
func (cli Client) Fetch(ctx context.Context, mirror string, a fetch.Assignment, leader *fetch.Leader) error {
	return cli.changeAssignment(ctx, mirror, fetchRequest{
		tp: a.TopicPartition, sink: a.Sink, lag: a.Lag, notify: a.Notify, leader: leader,
	})
}

// Unfetch stops fetching a partition and returns once no append to it is running.
func (cli Client) Unfetch(ctx context.Context, mirror string, tp messages.TopicPartition) error {
	if cli.Mirror(mirror) == nil {
		return nil
	}
	err := cli.changeAssignment(ctx, mirror, unfetchRequest{tp: tp})
	if errors.Is(err, messages.ErrUnknownMirror) {
		return nil // the mirror has just been deleted
	}
	return err
}

func (cli Client) changeAssignment(ctx context.Context, mirror string, request any) error {
	resp, err := call[fetchResponse](ctx, cli, mirror, request)
	return cmp.Or(err, resp.err)
}
