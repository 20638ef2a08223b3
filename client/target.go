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
	err := c.sendJSON(ctx, annotated(ctx, &wire.ManageTargetRequest{}), plans, request, &report)
	return report, err
}

func (c *Client) sendJSON(
	ctx context.Context, plain *wire.ManageTargetRequest, plans bool, request, report any,
) (err error) {
	if plain.Request, err = json.Marshal(request); err != nil {
		return fmt.Errorf("encode the request: %w", err)
	}
	var req kmsg.Request = plain
	if plans {
		req = planningRequest{plain}
	}
	raw, err := c.request(ctx, req, func(r kmsg.Response) (int16, *string) {
		resp := r.(*wire.ManageTargetResponse)
		return resp.ErrorCode, resp.ErrorMessage
	})
	if err != nil {
		return err
	}
	if err := json.Unmarshal(raw.(*wire.ManageTargetResponse).Report, report); err != nil {
		return fmt.Errorf("decode the report: %w", err)
	}
	return nil
}
