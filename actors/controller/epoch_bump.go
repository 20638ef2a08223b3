package controller

import (
	"context"
	"errors"
	"fmt"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// HandleBump takes the body of a version 0 BumpLeaderEpochs request and returns the response body,
// with the results in request order.
func (c *Controller) HandleBump(ctx context.Context, payload []byte) []byte {
	resp := wire.NewPtrBumpLeaderEpochsResponse()
	req := wire.NewPtrBumpLeaderEpochsRequest()
	if err := req.ReadFrom(payload); err != nil {
		resp.ErrorCode = actors.ErrorCode(messages.ErrInvalidRequest)
		return resp.AppendTo(nil)
	}
	var cmd messages.BumpLeaderEpochs
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			cmd.Bumps = append(cmd.Bumps, messages.EpochBump{
				TopicID:        t.TopicID,
				Partition:      p.PartitionIndex,
				MinLeaderEpoch: p.MinLeaderEpoch,
			})
		}
	}
	out := c.Submit(ctx, messages.Requester{Principal: fmt.Sprintf("User:node-%d", req.NodeID), RequestID: "bus"}, cmd)
	if out.Err != nil {
		resp.ErrorCode = actors.ErrorCode(out.Err)
		return resp.AppendTo(nil)
	}
	n := 0
	for _, t := range req.Topics {
		rt := wire.NewBumpLeaderEpochsResponseTopicResult()
		for _, p := range t.Partitions {
			rp := wire.NewBumpLeaderEpochsResponsePartitionResult()
			rp.PartitionIndex = p.PartitionIndex
			rp.ErrorCode = actors.ErrorCode(out.Items[n].Err)
			rt.TopicName = out.Items[n].Name
			rt.Partitions = append(rt.Partitions, rp)
			n++
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp.AppendTo(nil)
}

type bumpServer interface {
	Serve(subject string, h func(ctx context.Context, payload []byte) []byte) (stop func(), err error)
}

// ServeBumps serves BumpLeaderEpochs requests on a bus subject until stop is called.
func (c *Controller) ServeBumps(requester bumpServer, subject string) (stop func(), err error) {
	stop, err = requester.Serve(subject, c.HandleBump)
	if err != nil {
		return nil, fmt.Errorf("serve %s: %w", subject, err)
	}
	return stop, nil
}

type bumpRequester interface {
	ControllerBump(node messages.NodeID) string
	Request(ctx context.Context, subject string, payload []byte) ([]byte, error)
}

// errControllerMoved means that the controller changed during a request, whose outcome is
// therefore unknown.
var errControllerMoved = errors.New("another node has become the controller")

// BumpEpochs sends BumpLeaderEpochs to the active controller on behalf of the given node and
// returns one error per bump. While the controller is missing or changing, it retries until ctx
// ends.
func BumpEpochs(
	ctx context.Context, requester bumpRequester, image func() *metadata.Image, c clock.Clock, node messages.NodeID,
	bumps []messages.EpochBump,
) ([]error, error) {
	for {
		to := image().Controller()
		errs, err := requestBumps(ctx, func(ctx context.Context, payload []byte) ([]byte, error) {
			return actors.RequestWhile(ctx, c, func() bool { return image().Controller() == to }, errControllerMoved,
				func(ctx context.Context) ([]byte, error) {
					return requester.Request(ctx, requester.ControllerBump(to), payload)
				})
		}, node, bumps)
		again := errors.Is(err, bus.ErrNoResponders) || errors.Is(err, errControllerMoved) ||
			errors.Is(err, messages.ErrNotController)
		if !again || c.Sleep(ctx, actors.RoleCheckInterval) != nil {
			return errs, err
		}
	}
}

// requestBumps is the client side of HandleBump. It returns one error per bump, in order, or an
// error for the entire request.
func requestBumps(
	ctx context.Context, request func(ctx context.Context, payload []byte) ([]byte, error), node messages.NodeID,
	bumps []messages.EpochBump,
) ([]error, error) {
	req := wire.NewPtrBumpLeaderEpochsRequest()
	req.NodeID = int32(node)
	for _, b := range bumps { // one topic entry per bump preserves the order in the response
		t := wire.NewBumpLeaderEpochsRequestTopicBump()
		t.TopicID = b.TopicID
		p := wire.NewBumpLeaderEpochsRequestPartitionBump()
		p.PartitionIndex = b.Partition
		p.MinLeaderEpoch = b.MinLeaderEpoch
		t.Partitions = append(t.Partitions, p)
		req.Topics = append(req.Topics, t)
	}
	payload, err := request(ctx, req.AppendTo(nil))
	if err != nil {
		return nil, fmt.Errorf("bump leader epochs: %w", err)
	}
	resp := wire.NewPtrBumpLeaderEpochsResponse()
	if err := resp.ReadFrom(payload); err != nil {
		return nil, fmt.Errorf("bump leader epochs: %w", err)
	}
	if resp.ErrorCode != 0 {
		return nil, fmt.Errorf("bump leader epochs: %w", actors.ErrorForCode(resp.ErrorCode, ""))
	}
	errs := make([]error, 0, len(bumps))
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			errs = append(errs, actors.ErrorForCode(p.ErrorCode, ""))
		}
	}
	if len(errs) != len(bumps) {
		return nil, fmt.Errorf("bump leader epochs: got %d results for %d bumps", len(errs), len(bumps))
	}
	return errs, nil
}

// bumpEpochs raises partitions' leader epochs above both the requested minimum and the current
// epoch. It writes the larger of those two values as the record's MinLeaderEpoch. Applying the
// record sets the epoch one higher.
func (p *partitionPlanner) bumpEpochs(c messages.BumpLeaderEpochs) {
	for _, b := range c.Bumps {
		item := messages.Item{TopicID: b.TopicID, Partition: b.Partition}
		t := p.img.TopicByID(b.TopicID)
		if t == nil {
			item.Err = fmt.Errorf("%w: %s", messages.ErrUnknownTopicID, b.TopicID)
			p.items = append(p.items, item)
			continue
		}
		item.Name = t.Name
		part, ok := t.Partition(b.Partition)
		lowest := max(b.MinLeaderEpoch, part.LeaderEpoch, 0)
		switch {
		case !ok:
			item.Err = fmt.Errorf("%w: %s has %s, but partition %d was requested",
				messages.ErrUnknownTopicOrPartition, t.Name, plural.Count(len(t.Partitions), "partition"), b.Partition)
		case lowest > max(part.LeaderEpoch, messages.SourceEpochMax+fsm.BumpIncrement):
			// Above this limit the epoch grows only by one at a time, so no request can use up the rest.
			item.Err = fmt.Errorf("%w: too few leader epochs are left above %d", messages.ErrInvalidRequest, lowest)
		default:
			r := wire.NewPtrPartitionChangeRecord()
			r.TopicID = t.ID
			r.PartitionID = b.Partition
			r.MinLeaderEpoch = lowest
			p.addRecords(r)
		}
		p.items = append(p.items, item)
	}
}
