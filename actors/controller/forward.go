package controller

import (
	"context"
	"errors"
	"fmt"
	"time"

	"kagami/actors"
	"kagami/messages"
)

// forwardRetry is the wait before a command is tried again that found no controller.
const forwardRetry = 50 * time.Millisecond

// submitAnywhere has the controller decide, wherever it is. What isn't the
// controller refuses without having done anything, so that is tried again.
func (c *Controller) submitAnywhere(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	for {
		out := c.submitOnce(ctx, who, cmd)
		if !errors.Is(out.Err, messages.ErrNotController) || c.closing.Load() {
			return out
		}
		if err := c.opts.Clock.Sleep(ctx, forwardRetry); err != nil {
			return messages.Outcome{Err: fmt.Errorf("%w: %w", context.Cause(ctx), out.Err), Offset: messages.NoOffset}
		}
	}
}

func (c *Controller) submitOnce(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome {
	switch target := c.opts.Store.Image().Controller(); target {
	case messages.NoNode:
		return messages.Outcome{Err: fmt.Errorf("%w: there is none yet", messages.ErrNotController), Offset: messages.NoOffset}
	case c.opts.Node:
		return c.submitHere(ctx, who, cmd)
	default:
		still := func() bool { return c.opts.Store.Image().Controller() == target }
		out, _ := actors.RequestWhile(ctx, c.opts.Clock, still, errControllerMoved, func(ctx context.Context) (messages.Outcome, error) {
			return c.opts.Others.Remote(ctx, target, messages.ForwardedCommand{From: c.opts.Node, Who: who, Command: cmd}), nil
		})
		if out.Err == nil && out.Offset >= 0 {
			if err := c.opts.Others.WaitFor(ctx, out.Offset); err != nil {
				return messages.Outcome{Err: fmt.Errorf("%w: %w", messages.ErrTimedOut, err), Offset: messages.NoOffset}
			}
		}
		return out
	}
}

// HandleCommand serves a command that another node forwards: bytes of a
// messages.ForwardedCommand come in, those of an outcome go out. It never forwards
// on.
func (c *Controller) HandleCommand(ctx context.Context, payload []byte) []byte {
	f, err := messages.DecodeForwardedCommand(payload)
	out := messages.Outcome{Err: err, Offset: messages.NoOffset}
	if err == nil {
		out = c.submitHere(ctx, f.Who, f.Command)
	}
	b, err := messages.EncodeOutcome(out)
	if err != nil {
		b, _ = messages.EncodeOutcome(messages.Outcome{Err: fmt.Errorf("%w: %w", messages.ErrTimedOut, err), Offset: messages.NoOffset})
	}
	return b
}

// RequestCommand is the other side of HandleCommand, over request.
func RequestCommand(ctx context.Context, request func(ctx context.Context, payload []byte) ([]byte, error), f messages.ForwardedCommand) messages.Outcome {
	refuse := func(err error) messages.Outcome { return messages.Outcome{Err: err, Offset: messages.NoOffset} }
	payload, err := f.Encode()
	if err != nil {
		return refuse(fmt.Errorf("%w: %w", messages.ErrInvalidRequest, err))
	}
	answer, err := request(ctx, payload)
	switch {
	case errors.Is(err, messages.ErrNotController):
		return refuse(err)
	case err != nil:
		return refuse(fmt.Errorf("%w: whether the change was made isn't known: %w", messages.ErrTimedOut, err))
	}
	out, err := messages.DecodeOutcome(answer)
	if err != nil {
		return refuse(fmt.Errorf("%w: %w", messages.ErrTimedOut, err))
	}
	return out
}
