package broker

// ManageTarget: served version 0, specific to Kagami.
//
// It carries the requests of `kagami reverse` and `kagami target` as JSON. Reading the status requires
// DESCRIBE on the cluster. Every other action requires ALTER on the cluster, because both send any topic's
// records to an address that the client chooses.

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"kagami/messages"
	"kagami/messages/wire"
)

// targetRequestBytesMax leaves room for PEM certificates in the target's settings.
const targetRequestBytesMax = 256 << 10

func (s *Server) handleManageTarget(ctx context.Context, r *request) reply {
	resp := wire.NewPtrManageTargetResponse()
	report, err := s.manageTarget(ctx, r)
	if err == nil {
		resp.Report, err = json.Marshal(report)
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}

func (s *Server) manageTarget(ctx context.Context, r *request) (none messages.TargetReport, _ error) {
	var req messages.TargetRequest
	invalid := decodeStrictly(r.body.(*wire.ManageTargetRequest).Request, targetRequestBytesMax, &req)
	op := OpAlter
	if req.Action == messages.TargetStatus {
		op = OpDescribe
	}
	starts := req.Action == messages.TargetPlan || req.Action == messages.TargetAdd || req.Action == messages.TargetUndo
	switch {
	case !s.allowedCluster(r, op):
		return none, r.deniedCluster(op)
	case invalid != nil:
		return none, fmt.Errorf("%w: decode target request: %w", messages.ErrInvalidRequest, invalid)
	case starts: // a running one must remain controllable after mirroring has been disabled
		if err := s.checkMirroringEnabled(); err != nil {
			return none, err
		}
	}
	return s.deps.Targets.Handle(ctx, targetRequester(r.requester, req), req)
}

// targetRequester adds to the client's invocation what the audit trail cannot learn from the controller: that the
// changes for one request belong together, and which risks it accepts.
func targetRequester(who messages.Requester, req messages.TargetRequest) messages.Requester {
	v := *cmp.Or(who.Invocation, &messages.Invocation{})
	v.ID = cmp.Or(v.ID, who.RequestID)
	if req.Reverse != nil {
		v.Command = cmp.Or(v.Command, string(messages.ActionReverse))
	}
	var accepted []string
	if req.AcceptDataLoss {
		accepted = append(accepted, "accept-data-loss")
	}
	if req.LockOutWriters {
		accepted = append(accepted, "lock-out-writers")
	}
	v.Accepted = slices.Concat(accepted, req.AcceptRisks, v.Accepted)
	who.Invocation = new(v.Sanitized())
	return who
}

// decodeStrictly rejects unknown fields, so that a node never ignores a newer client's option.
func decodeStrictly(payload []byte, bytesMax int, req any) error {
	if len(payload) > bytesMax {
		return fmt.Errorf("the request has %d bytes, but the limit is %d", len(payload), bytesMax)
	}
	dec := json.NewDecoder(bytes.NewReader(payload))
	dec.DisallowUnknownFields()
	if err := dec.Decode(req); err != nil {
		return err
	}
	if rest := bytes.TrimSpace(payload[dec.InputOffset():]); len(rest) > 0 {
		return fmt.Errorf("%d bytes follow the JSON object", len(rest))
	}
	return nil
}
