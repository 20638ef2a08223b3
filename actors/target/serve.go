package target

import (
	"context"
	"fmt"

	"kagami/actors/guest"
	"kagami/fsm/feed"
	"kagami/internal/config"
	"kagami/internal/invariant"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// Offsets implements [guest.Partitions].
func (r *run) Offsets(tp messages.TopicPartition) (messages.GuestOffsets, error) {
	view, _ := r.view.Snapshot()
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.feed.Offsets(view, tp)
}

// Read implements [guest.Partitions].
func (r *run) Read(ctx context.Context, req messages.FollowerFetch) (messages.FollowerRead, error) {
	view, _ := r.view.Snapshot()
	stored := r.stored()
	now := r.node.Clock.Now()
	r.mu.Lock()
	resp, err := r.feed.Fetch(req, view, stored, now)
	r.mu.Unlock()
	switch read := resp.Read; {
	case resp.OutOfRange:
		return resp.FollowerRead, persistence.ErrOffsetOutOfRange
	case read == nil || (r.throttle.Delay(stored.Throttle(), now) > 0 && !read.Final):
		return resp.FollowerRead, err
	}

	invariant.Reached("target.serve.before")
	// A follower rejects an append that is larger than a segment.
	c, err := readCopy(ctx, r.node, resp.Read.Stored, guest.ReadRequest{
		Offset:     resp.Read.Offset,
		End:        resp.Read.End,
		MaxBytes:   min(req.MaxBytes, config.SegmentBytesMin),
		AtLeastOne: req.AtLeastOne,
		Reader:     resp.Read.Stored.Reader,
		Generation: &resp.Read.Generation,
	})

	r.mu.Lock()
	current := r.feed.Served(resp.Read, c.last, err)
	r.mu.Unlock()
	if current {
		r.pace.noteActivity(now)
		r.throttle.Charge(len(c.batches), now)
		resp.Batches = c.batches
		resp.Release = c.release
	} else if err == nil {
		c.release()
	}
	return resp.FollowerRead, nil // an error would make the follower wait for a second
}

// copied holds batches as the target stores them.
type copied struct {
	batches []byte
	last    *batch.Header // nil if there is none
	release func()
}

// readCopy reads a local partition. The caller must release the result unless there is an error.
func readCopy(
	ctx context.Context, node *guest.Service, p messages.TargetPartition, req guest.ReadRequest,
) (c copied, err error) {
	req.TopicPartition = p.TopicPartition()
	if c.batches, c.release, err = node.Read(ctx, req); err == nil {
		if c.batches, c.last, err = feed.Rewrite(p, c.batches); err != nil {
			c.release()
		}
	}
	if err != nil {
		return copied{}, fmt.Errorf("read offset %d on this cluster: %w", req.Offset, err)
	}
	return c, nil
}
