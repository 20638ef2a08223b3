package stream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/journal"
)

// A reader that has missed messages fetches at most catchUpMessages messages and catchUpBytes bytes
// per request.
const (
	catchUpMessages = 2048
	catchUpBytes    = 4 << 20
	// catchUpTries is the number of empty responses after which the reader queries the stream's
	// leader. Until then it uses JetStream's direct get API, which any stream replica can serve,
	// even a lagging one.
	catchUpTries = 3
	// catchUpTriesMax is the number of empty responses after which the reader checks whether the
	// stream has lost messages, for example by being restored from a backup.
	catchUpTriesMax = 10
)

// Follow calls f for every message from firstSequence on, exactly once and in order, until ctx is
// cancelled or f fails. It runs in the caller's goroutine, and f may keep the payload.
//
// New messages arrive through JetStream's republish feature, which can drop some during elections,
// reconnects or overload. Follow detects that from the sequence numbers and fetches the missing
// ones with direct gets. When idle, it checks the stream's bounds every CheckInterval.
//
// It returns a *journal.GapError if the next message was purged, and journal.ErrJournalRewound if
// the stream ends before a message that was already read.
func (st *Stream) Follow(
	ctx context.Context, firstSequence uint64, f func(sequence uint64, payload []byte) error,
) error {
	sub, err := st.streams.read.SubscribeSync(st.follow)
	if err != nil {
		return st.followError(ctx, err)
	}
	defer func() {
		if err := sub.Unsubscribe(); err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
			st.streams.log.Debug("unsubscribing from a journal stream failed",
				zap.String("journal", st.name), zap.Error(err))
		}
	}()
	if err := sub.SetPendingLimits(nats.DefaultSubPendingMsgsLimit, st.streams.opts.FollowBytesMax); err != nil {
		return st.followError(ctx, err)
	}
	fo := &reader{stream: st, streams: st.streams, sub: sub, next: max(firstSequence, 1), apply: f}
	return st.followError(ctx, fo.run(ctx))
}

func (st *Stream) followError(ctx context.Context, err error) error {
	var gap *journal.GapError
	switch {
	case errors.As(err, &gap):
		return err
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.Is(err, nats.ErrConnectionClosed), errors.Is(err, nats.ErrBadSubscription):
		err = cluster.ErrClosed
	}
	return fmt.Errorf("follow journal %s: %w", st.name, err)
}

// reader holds the state of one Follow call.
type reader struct {
	stream  *Stream
	streams *Client
	sub     *nats.Subscription
	apply   func(uint64, []byte) error
	next    uint64 // next sequence to deliver
	checkAt time.Time
	dropped bool // the subscription dropped messages
	// rewinds counts consecutive checks in which the stream ended before the last delivered message.
	rewinds   int
	delivered bool // this reader has delivered a message
}

// rewindChecks is the number of consecutive checks that must find an already delivered message
// missing from the end of the stream before Follow returns journal.ErrJournalRewound. One check is
// not enough, because the message may have come from a stream replica that was briefly ahead of its
// leader.
const rewindChecks = 3

func (r *reader) run(ctx context.Context) error {
	for {
		m, err := r.receive(ctx)
		switch {
		case errors.Is(err, nats.ErrSlowConsumer):
			// The subscription's buffer overflowed. Keep reading the queued messages; the dropped
			// ones are fetched from the stream later.
			r.dropped = true
			continue
		case err != nil:
			return err
		case m == nil:
			if err := r.checkBounds(ctx); err != nil {
				return err
			}
			continue
		}
		sequence, ok := r.parseSequence(m)
		if !ok || sequence < r.next {
			// Skip a message that has no sequence or was already delivered. Duplicates occur after
			// missed messages were fetched directly, or if a former stream leader sends late.
			continue
		}
		if sequence > r.next {
			if err := r.catchUp(ctx, sequence-1); err != nil {
				return err
			}
			if sequence != r.next {
				// Skip m. Either catchUp has already delivered it, or earlier messages are still
				// missing and m will be fetched with them later.
				continue
			}
		}
		if err := r.deliver(sequence, m.Data); err != nil {
			return err
		}
	}
}

// receive returns the next message from the subscription, or nil when it is time to check the
// stream's bounds for missed messages. Messages queued in the subscription are returned before any
// check. The stream may have purged them already, so a check would wrongly report them as missed.
func (r *reader) receive(ctx context.Context) (*nats.Msg, error) {
	n, _, err := r.sub.Pending()
	if err != nil {
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if n > 0 {
		return r.sub.NextMsg(time.Minute) // a message is queued, so this does not wait
	}
	due := r.checkAt.Sub(r.streams.opts.Clock.Now())
	if r.dropped || due <= 0 {
		r.dropped = false
		return nil, nil //nolint:nilnil // nil means that a bounds check is due
	}
	wait, cancel := context.WithTimeout(ctx, due)
	defer cancel()
	m, err := r.sub.NextMsgWithContext(wait)
	if err != nil && wait.Err() != nil {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return nil, nil //nolint:nilnil // nil means that a bounds check is due
	}
	return m, err
}

func (r *reader) parseSequence(m *nats.Msg) (uint64, bool) {
	// This runs for every message, so read the header map directly to keep it cheap.
	values := m.Header[jetstream.SequenceHeader]
	if len(values) == 0 {
		return 0, false
	}
	n, err := strconv.ParseUint(values[len(values)-1], 10, 64)
	return n, err == nil
}

func (r *reader) deliver(sequence uint64, payload []byte) error {
	if err := r.apply(sequence, payload); err != nil {
		return err
	}
	r.next = sequence + 1
	r.rewinds = 0
	r.delivered = true
	r.checkAt = r.streams.opts.Clock.Now().Add(r.streams.opts.CheckInterval)
	return nil
}

// checkWait is the timeout for reading the stream's bounds. It is short because a leaderless
// stream does not respond, and new messages queue up meanwhile.
const checkWait = 500 * time.Millisecond

// checkBounds compares the reader's position with the stream's bounds and fetches missed messages.
func (r *reader) checkBounds(ctx context.Context) error {
	checkCtx, cancel := context.WithTimeout(ctx, checkWait)
	first, last, err := r.stream.Bounds(checkCtx)
	cancel()
	now := r.streams.opts.Clock.Now()
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, context.DeadlineExceeded):
		r.checkAt = now.Add(min(checkWait, r.streams.opts.CheckInterval))
		return nil
	case err != nil:
		return err
	}
	r.checkAt = now.Add(r.streams.opts.CheckInterval)
	switch {
	case last+1 < r.next:
		return r.noteRewind(last)
	case first > r.next:
		return r.gapError(first)
	}
	r.rewinds = 0
	return r.catchUp(ctx, last)
}

func (r *reader) noteRewind(last uint64) error {
	if !r.delivered {
		// The stream ends before a message that was read before this Follow call began. A stream
		// leader that merely lagged would have caught up by now, so do not wait the usual interval
		// before the next check.
		r.checkAt = r.streams.opts.Clock.Now().Add(retryWaitMin)
	}
	if r.rewinds++; r.rewinds < rewindChecks {
		return nil
	}
	return fmt.Errorf("%w: it ends at %d, but %d was already read", journal.ErrJournalRewound, last, r.next-1)
}

func (r *reader) gapError(first uint64) error {
	return &journal.GapError{Journal: r.stream.name, Next: r.next, First: first}
}

// catchUp fetches and delivers the messages that the subscription missed, at least up to the
// sequence upTo.
func (r *reader) catchUp(ctx context.Context, upTo uint64) error {
	wait := retryWaitMin
	for emptyReads := 0; r.next <= upTo; {
		before := r.next
		nextAvailable, err := r.fetchBatch(ctx)
		if err != nil {
			return err
		}
		if r.next > before {
			emptyReads = 0
			wait = retryWaitMin
			continue
		}
		first, last, err := r.stream.Bounds(ctx)
		if err != nil {
			return err
		}
		if first > r.next {
			return r.gapError(first)
		}
		if emptyReads++; emptyReads >= catchUpTriesMax && last < r.next {
			r.checkAt = time.Time{} // check immediately whether the stream has lost messages from its end
			return nil
		}
		if emptyReads >= catchUpTries {
			if err := r.fetchFromLeader(ctx, nextAvailable); err != nil {
				return err
			}
		}
		if r.next > before {
			continue
		}
		if err := r.streams.opts.Clock.Sleep(ctx, wait); err != nil {
			return err
		}
		wait = min(2*wait, retryWaitMax)
	}
	return nil
}

// fetchBatch fetches and delivers messages with one JetStream direct get request. If the response
// skips the expected message, nextAvailable is the sequence that arrived instead.
func (r *reader) fetchBatch(ctx context.Context) (nextAvailable uint64, err error) {
	inbox := r.streams.read.NewRespInbox()
	sub, err := r.streams.read.SubscribeSync(inbox)
	if err != nil {
		return 0, err
	}
	//nolint:errcheck // the next request reports a closed connection
	defer sub.Unsubscribe()
	if err := sub.SetPendingLimits(-1, -1); err != nil { // the request already limits the response size
		return 0, err
	}
	request, err := json.Marshal(map[string]uint64{"seq": r.next, "batch": catchUpMessages, "max_bytes": catchUpBytes})
	if err != nil {
		return 0, fmt.Errorf("encode request for messages: %w", err)
	}
	if err := r.streams.read.PublishRequest("$JS.API.DIRECT.GET."+r.stream.stream, inbox, request); err != nil {
		return 0, err
	}
	for {
		wait, cancel := context.WithTimeout(ctx, r.streams.opts.RequestTimeout)
		m, err := sub.NextMsgWithContext(wait)
		cancel()
		switch {
		case ctx.Err() != nil:
			return 0, context.Cause(ctx)
		case errors.Is(err, nats.ErrConnectionClosed), errors.Is(err, nats.ErrBadSubscription):
			return 0, err
		case err != nil:
			return 0, nil // timeout or no replica available; the caller retries
		case m.Header.Get("Status") != "":
			return nextAvailable, nil // a status header ends the response, whether or not any message was found
		}
		sequence, ok := r.parseSequence(m)
		switch {
		case !ok || sequence < r.next:
		case sequence > r.next:
			return sequence, nil
		default:
			if err := r.deliver(sequence, m.Data); err != nil {
				return 0, err
			}
		}
	}
}

// fetchFromLeader reads the next message from the stream's leader and delivers it. If the sequence
// is within the stream's bounds but the leader lacks the message, it returns a *journal.GapError
// for the messages before nextAvailable, the next sequence known to exist.
func (r *reader) fetchFromLeader(ctx context.Context, nextAvailable uint64) error {
	var response struct {
		Message struct {
			Sequence uint64 `json:"seq"`
			Data     []byte `json:"data"`
		} `json:"message"`
	}
	err := r.stream.try(ctx, "MSG.GET", map[string]uint64{"seq": r.next}, &response)
	switch {
	case isAPIError(err, codeNoMessage):
		first, last, err := r.stream.Bounds(ctx)
		if err != nil {
			return err
		}
		if first <= r.next && r.next <= last {
			return r.gapError(max(nextAvailable, r.next+1))
		}
		return nil
	case err != nil && Retriable(err):
		return nil
	case err != nil:
		return err
	case response.Message.Sequence != r.next:
		return fmt.Errorf("read message %d: got %d", r.next, response.Message.Sequence)
	}
	return r.deliver(r.next, response.Message.Data)
}
