package broker

// Handback: served version 0, specific to Kagami.
//
// It carries the requests of `kagami handback` as JSON. Reading the status requires DESCRIBE on the
// cluster. Every other action requires ALTER on the cluster, because a handback sends any topic's
// records to an address that the client chooses.

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

// handbackRequestBytesMax leaves room for PEM certificates in the target's settings.
const handbackRequestBytesMax = 256 << 10

func (s *Server) handleHandback(ctx context.Context, r *request) reply {
	resp := wire.NewPtrHandbackResponse()
	report, err := s.handback(ctx, r)
	if err == nil {
		resp.Report, err = json.Marshal(report)
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}

func (s *Server) handback(ctx context.Context, r *request) (none messages.HandbackReport, _ error) {
	req, err := decodeHandbackRequest(r.body.(*wire.HandbackRequest).Request)
	op := OpAlter
	if req.Action == messages.HandbackStatus {
		op = OpDescribe
	}
	switch {
	case !s.allowedCluster(r, op):
		return none, r.deniedCluster(op)
	case err != nil:
		return none, fmt.Errorf("%w: decode handback request: %w", messages.ErrInvalidRequest, err)
	}
	// A running handback must remain controllable after mirroring has been disabled.
	if req.Action == messages.HandbackPlan || req.Action == messages.HandbackStart {
		if err := s.checkMirroringEnabled(); err != nil {
			return none, err
		}
	}
	return s.deps.Handbacks.Handle(ctx, r.requester, req)
}

// decodeHandbackRequest rejects unknown fields, so that a node never ignores a newer client's option.
func decodeHandbackRequest(payload []byte) (req messages.HandbackRequest, _ error) {
	if len(payload) > handbackRequestBytesMax {
		return req, fmt.Errorf("the request has %d bytes, but the limit is %d", len(payload), handbackRequestBytesMax)
	}
	dec := json.NewDecoder(bytes.NewReader(payload))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&req); err != nil {
		return req, err
	}
	if rest := bytes.TrimSpace(payload[dec.InputOffset():]); len(rest) > 0 {
		return req, fmt.Errorf("%d bytes follow the JSON object", len(rest))
	}
	return req, nil
}
