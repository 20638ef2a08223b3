package broker

// UpdateFeatures: served versions 0-2 (KIP-584).
//
// v1 adds upgrade types and ValidateOnly. v2 drops the per-feature results. The request is atomic
// and reports the first error. Setting mirror.version to 0 disables the mirror APIs.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleUpdateFeatures(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.UpdateFeaturesRequest)
	resp := req.ResponseKind().(*kmsg.UpdateFeaturesResponse)
	cmd := messages.UpdateFeatures{ValidateOnly: req.ValidateOnly}
	for _, u := range req.FeatureUpdates {
		typ := messages.UpgradeType(u.UpgradeType)
		if req.Version == 0 {
			typ = messages.FeatureUpgrade
			if u.AllowDowngrade {
				typ = messages.FeatureSafeDowngrade
			}
		}
		cmd.Updates = append(cmd.Updates, messages.FeatureUpdate{Name: u.Feature, Level: u.MaxVersionLevel, Type: typ})
	}
	var err error
	switch {
	case !s.allowedCluster(r, OpAlter):
		err = r.deniedCluster(OpAlter)
	case len(cmd.Updates) > 0:
		err = firstError(s.submitToController(ctx, r, millis(req.TimeoutMillis), cmd))
	}
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	for _, u := range req.FeatureUpdates {
		if err != nil {
			break
		}
		rr := kmsg.NewUpdateFeaturesResponseResult()
		rr.Feature = u.Feature
		resp.Results = append(resp.Results, rr)
	}
	return respond(resp)
}
