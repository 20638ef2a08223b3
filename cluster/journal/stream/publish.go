package stream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.uber.org/zap"

	"kagami/cluster"
	"kagami/cluster/bus"
	"kagami/cluster/journal"
	"kagami/messages"
)

// publish is a message that is waiting for its acknowledgement.
type publish struct {
	done    func(sequence uint64, err error)
	expires time.Time
}

// statusNoResponders is the NATS status for a publish to a stream without a leader.
const statusNoResponders = "503"

// Publish sends a message asynchronously and calls done exactly once. done must not block.
// Messages are stored in call order unless one is lost. A duplicate id is not stored again and
// reports the original sequence.
//
// After journal.ErrJournalFull, messages.ErrTooLarge or bus.ErrNoResponders, the message was not
// stored. After cluster.ErrClosed or any other ErrOutcomeUnknown it may have been stored, so retry
// with the same id and payload.
func (st *Stream) Publish(id string, payload []byte, done func(sequence uint64, err error)) {
	s := st.streams
	done = withStreamName(st, done)
	s.sendMu.Lock()
	defer s.sendMu.Unlock()
	number, ok := s.registerPublish(done)
	if !ok {
		s.work.Go(func() { done(0, cluster.ErrClosed) })
		return
	}
	m := &nats.Msg{
		Subject: st.subject,
		Reply:   s.acks + strconv.FormatUint(number, 10),
		Data:    payload,
		Header:  nats.Header{},
	}
	if id != "" {
		m.Header[jetstream.MsgIDHeader] = []string{id}
	}
	err := nats.ErrMaxPayload
	if len(payload) <= s.messageBytesMax() {
		err = s.send.PublishMsg(m)
	}
	if err == nil {
		return
	}
	switch {
	case errors.Is(err, nats.ErrMaxPayload):
		err = fmt.Errorf("%w: %d bytes, the limit is %d (%d MiB or half of kagami.journal.max.bytes); "+
			"use smaller batches or a single-node cluster",
			messages.ErrTooLarge, len(payload), min(int64(s.messageBytesMax()), s.send.MaxPayload()),
			s.server.BatchBytesMax()>>20)
	case errors.Is(err, nats.ErrConnectionClosed):
		err = cluster.ErrClosed
	default:
		err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
	}
	if s.takePublish(number) != nil {
		s.work.Go(func() { done(0, err) })
	}
}

func withStreamName(st *Stream, done func(uint64, error)) func(uint64, error) {
	return func(sequence uint64, err error) {
		if err != nil {
			err = fmt.Errorf("publish to journal %s: %w", st.name, err)
		}
		done(sequence, err)
	}
}

func (c *Client) registerPublish(done func(uint64, error)) (number uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, false
	}
	c.last++
	c.waiting[c.last] = &publish{done: done, expires: c.opts.Clock.Now().Add(c.opts.PublishTimeout)}
	return c.last, true
}

func (c *Client) takePublish(number uint64) *publish {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.waiting[number]
	delete(c.waiting, number)
	return p
}

func (c *Client) receiveAcks() error {
	c.acks = c.send.NewRespInbox() + "."
	sub, err := c.send.Subscribe(c.acks+"*", c.handleAck)
	if err == nil {
		err = sub.SetPendingLimits(-1, -1) // no limit is needed, because each publish gets one acknowledgement
	}
	if err == nil {
		err = c.send.Flush()
	}
	if err != nil {
		return fmt.Errorf("receive acknowledgements: %w", err)
	}
	return nil
}

func (c *Client) handleAck(m *nats.Msg) {
	number, err := strconv.ParseUint(strings.TrimPrefix(m.Subject, c.acks), 10, 64)
	if err != nil {
		c.log.Warn("ignoring a JetStream acknowledgement with a malformed subject", zap.String("subject", m.Subject))
		return
	}
	p := c.takePublish(number)
	if p == nil {
		return // the publish has already timed out
	}
	p.done(parseAck(m))
}

// parseAck converts JetStream's acknowledgement into a sequence or an error.
func parseAck(m *nats.Msg) (uint64, error) {
	if len(m.Data) == 0 && m.Header.Get("Status") == statusNoResponders {
		return 0, fmt.Errorf("%w: no leader: %w", ErrOutcomeUnknown, bus.ErrNoResponders)
	}
	var ack struct {
		Sequence uint64              `json:"seq"`
		Error    *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(m.Data, &ack); err != nil {
		return 0, fmt.Errorf("%w: decode acknowledgement: %w", ErrOutcomeUnknown, err)
	}
	e := ack.Error
	switch {
	case e == nil && ack.Sequence > 0:
		return ack.Sequence, nil
	case e == nil:
		return 0, fmt.Errorf("%w: acknowledgement has no sequence", ErrOutcomeUnknown)
	case e.ErrorCode == codeIDInProcess:
		return 0, fmt.Errorf("%w: %w", ErrOutcomeUnknown, journal.ErrMessagePending)
	case e.ErrorCode == codeMessageSize:
		return 0, fmt.Errorf("%w: remove max_msg_size from the JetStream stream: %w", messages.ErrTooLarge, e)
	case e.ErrorCode == codeTooMany, e.ErrorCode == codeStoreFailed && e.Description == "maximum bytes exceeded":
		return 0, fmt.Errorf("%w: %s", journal.ErrJournalFull, e.Description)
	default:
		return 0, fmt.Errorf("%w: %w", ErrOutcomeUnknown, e)
	}
}

func (c *Client) handleDisconnect(err error) {
	c.failWaiting(fmt.Errorf("%w: disconnected (%w)", ErrOutcomeUnknown, orClosed(err)), func(*publish) bool {
		return true
	})
}

func orClosed(err error) error {
	if err == nil {
		return cluster.ErrClosed
	}
	return err
}

// expirePublishes fails publishes that exceed PublishTimeout.
func (c *Client) expirePublishes(ctx context.Context) {
	for c.opts.Clock.Sleep(ctx, c.opts.PublishTimeout/8) == nil {
		now := c.opts.Clock.Now()
		c.failWaiting(fmt.Errorf("%w: no acknowledgement within %v", ErrOutcomeUnknown, c.opts.PublishTimeout),
			func(p *publish) bool { return now.After(p.expires) })
	}
}

// failWaiting fails the selected publishes in the order they were sent.
func (c *Client) failWaiting(err error, which func(*publish) bool) {
	var failed []*publish
	c.mu.Lock()
	if len(c.waiting) > 0 {
		for _, number := range slices.Sorted(maps.Keys(c.waiting)) {
			if p := c.waiting[number]; which(p) {
				failed = append(failed, p)
				delete(c.waiting, number)
			}
		}
	}
	c.mu.Unlock()
	for _, p := range failed {
		p.done(0, err)
	}
}

// messageBytesMax is the size of the largest journal message. It is at most half of a stream's size
// limit, because the other half may be filled with messages that are kept for a dead node.
func (c *Client) messageBytesMax() int {
	return int(min(int64(c.server.JournalMessageBytesMax()), c.opts.BytesMax/2))
}

// AppendBytesMax is the size at which a sequence of batches should be split into
// several appends. A single batch may be larger.
func (c *Client) AppendBytesMax() int { return min(appendBytesMax, c.messageBytesMax()/2) }

// appendBytesMax keeps bulk appends small, because heartbeats and the operations of a
// failover queue behind them in the same stream.
const appendBytesMax = 1 << 20
