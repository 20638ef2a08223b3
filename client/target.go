package client

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// planTimeout is how long a node may inspect a target.
const planTimeout = 2 * time.Minute

// planningRequest implements kmsg.TimeoutRequest, which makes kgo wait longer for the response.
type planningRequest struct{ *wire.ManageTargetRequest }

func (planningRequest) Timeout() int32   { return int32(planTimeout.Milliseconds()) }
func (planningRequest) SetTimeout(int32) {}

// Target plans, controls or describes a mirror's standing target or its return. The status requires DESCRIBE on the
// cluster, and every other action requires ALTER. If an action needs a target
// and the mirror has none, the error matches kerr.ResourceNotFound.
func (c *Client) Target(ctx context.Context, request messages.TargetRequest) (report messages.TargetReport, _ error) {
	plans := slices.Contains([]messages.TargetAction{
		messages.TargetPlan, messages.TargetAdd, messages.TargetUndo, messages.TargetPlanUndo,
		messages.TargetPlanSwitchover,
	}, request.Action)
	encoded, err := json.Marshal(request)
	if err != nil {
		return report, fmt.Errorf("encode the request: %w", err)
	}
	plain := annotated(ctx, &wire.ManageTargetRequest{Request: encoded})
	var req kmsg.Request = plain
	if plans {
		req = planningRequest{plain}
	}
	resp, err := call(ctx, c, req, func(resp *wire.ManageTargetResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
	if err != nil {
		return report, err
	}
	if err := json.Unmarshal(resp.Report, &report); err != nil {
		return report, fmt.Errorf("decode the report: %w", err)
	}
	return report, nil
}
