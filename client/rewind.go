package client

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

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
	raw, err := c.request(ctx, rewindRequest{&wire.PlanRewindRequest{MirrorName: request.Mirror, Request: encoded}},
		func(r kmsg.Response) (int16, *string) {
			resp := r.(*wire.PlanRewindResponse)
			return resp.ErrorCode, resp.ErrorMessage
		})
	if err != nil {
		return plan, err
	}
	if err := json.Unmarshal(raw.(*wire.PlanRewindResponse).Plan, &plan); err != nil {
		return plan, fmt.Errorf("decode the plan: %w", err)
	}
	return plan, nil
}

// rewindRequest implements kmsg.TimeoutRequest, which makes kgo wait for as long as the nodes wait for each other.
type rewindRequest struct{ *wire.PlanRewindRequest }

func (rewindRequest) Timeout() int32   { return int32(25 * time.Second / time.Millisecond) }
func (rewindRequest) SetTimeout(int32) {}
