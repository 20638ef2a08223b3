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

// handbackPlanTimeout is how long a node may inspect the target of a handback.
const handbackPlanTimeout = 2 * time.Minute

// planningRequest implements kmsg.TimeoutRequest, which makes kgo wait longer for the response.
type planningRequest struct{ *wire.HandbackRequest }

func (planningRequest) Timeout() int32   { return int32(handbackPlanTimeout.Milliseconds()) }
func (planningRequest) SetTimeout(int32) {}

// Handback plans, controls or describes a mirror's handback into Apache Kafka. The status requires
// DESCRIBE on the cluster, and every other action requires ALTER. If an action needs a handback
// and the mirror has none, the error matches kerr.ResourceNotFound.
func (c *Client) Handback(ctx context.Context, request messages.HandbackRequest) (report messages.HandbackReport, _ error) {
	payload, err := json.Marshal(request)
	if err != nil {
		return report, fmt.Errorf("encode handback request: %w", err)
	}
	plain := &wire.HandbackRequest{Request: payload}
	var req kmsg.Request = plain
	if request.Action == messages.HandbackPlan || request.Action == messages.HandbackStart {
		req = planningRequest{plain}
	}
	raw, err := c.request(ctx, req, func(r kmsg.Response) (int16, *string) {
		resp := r.(*wire.HandbackResponse)
		return resp.ErrorCode, resp.ErrorMessage
	})
	if err != nil {
		return report, err
	}
	if err := json.Unmarshal(raw.(*wire.HandbackResponse).Report, &report); err != nil {
		return report, fmt.Errorf("decode handback report: %w", err)
	}
	return report, nil
}
