package client

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"kagami/messages"
	"kagami/messages/wire"
)

// PlanRewind asks about a restore point of a mirror, and changes nothing. It needs DESCRIBE on the mirror, and on the
// topics or the group that the request names. If the time is not available, the error matches kerr.InvalidRequest and
// has the range that is.
func (c *Client) PlanRewind(ctx context.Context, request messages.RewindRequest) (plan messages.RewindPlan, _ error) {
	encoded, err := json.Marshal(request)
	if err != nil {
		return plan, fmt.Errorf("encode the request: %w", err)
	}
	resp, err := call(ctx, c, rewindRequest{&wire.PlanRewindRequest{MirrorName: request.Mirror, Request: encoded}},
		func(resp *wire.PlanRewindResponse) (int16, *string) {
			return resp.ErrorCode, resp.ErrorMessage
		})
	if err != nil {
		return plan, err
	}
	if err := json.Unmarshal(resp.Plan, &plan); err != nil {
		return plan, fmt.Errorf("decode the plan: %w", err)
	}
	return plan, nil
}

// rewindRequest implements kmsg.TimeoutRequest, which makes kgo wait for as long as the nodes wait for each other.
type rewindRequest struct{ *wire.PlanRewindRequest }

func (rewindRequest) Timeout() int32   { return int32(25 * time.Second / time.Millisecond) }
func (rewindRequest) SetTimeout(int32) {}
