package broker

// ApiVersions: served versions 0-5.
//
// v3 adds the client software name (KIP-511) and features (KIP-584). v4 allows features with
// minimum level 0 (KAFKA-17011). v5 adds the cluster and node that the client expects (KIP-1242).
//
// An unsupported version gets UNSUPPORTED_VERSION in the v0 format, and the connection stays open.
// The response header never has tagged fields.

import (
	"context"
	"regexp"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

const (
	apiVersionsMax      = 5
	apiVersionsZero     = 4
	apiVersionsNode     = 5
	apiVersionsSoftware = 3
)

var softwareName = regexp.MustCompile(`^[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?$`)

func (s *Server) handleAPIVersions(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.ApiVersionsRequest)
	resp := req.ResponseKind().(*kmsg.ApiVersionsResponse)
	if req.Version >= apiVersionsSoftware &&
		!(softwareName.MatchString(req.ClientSoftwareName) && softwareName.MatchString(req.ClientSoftwareVersion)) {
		resp.ErrorCode = r.errorCode(messages.ErrInvalidRequest)
		return respond(resp)
	}
	if err := s.checkExpectedNode(req); err != nil {
		resp.ErrorCode = r.errorCode(err)
		return respond(resp)
	}
	for _, a := range s.cfg.servedAPIs() {
		resp.ApiKeys = append(resp.ApiKeys, apiVersionsEntry(a))
	}
	img := s.image()
	lowest := int16(0)
	if req.Version < apiVersionsZero {
		lowest = 1 // clients before v4 fail on a feature whose minimum level is 0
	}
	resp.FinalizedFeaturesEpoch = img.Offset()
	for _, f := range messages.Features() {
		resp.SupportedFeatures = append(resp.SupportedFeatures, kmsg.ApiVersionsResponseSupportedFeature{
			Name:       f.Name,
			MinVersion: max(f.Min, lowest),
			MaxVersion: f.Max,
		})
		if level := img.FeatureLevel(f); level > 0 {
			resp.FinalizedFeatures = append(resp.FinalizedFeatures, kmsg.ApiVersionsResponseFinalizedFeature{
				Name:            f.Name,
				MinVersionLevel: level,
				MaxVersionLevel: level,
			})
		}
	}
	return respond(resp)
}

// checkExpectedNode returns REBOOTSTRAP_REQUIRED if the client meant to reach another node or
// cluster.
func (s *Server) checkExpectedNode(req *kmsg.ApiVersionsRequest) error {
	switch {
	case req.Version < apiVersionsNode || (req.ClusterID == nil && req.NodeID < 0):
		return nil
	case req.ClusterID == nil || req.NodeID < 0:
		return messages.ErrInvalidRequest
	case *req.ClusterID != s.image().ClusterID() || req.NodeID != int32(s.cfg.NodeID):
		return kafkaError(kerr.RebootstrapRequired, "")
	}
	return nil
}

func apiVersionsEntry(a api) kmsg.ApiVersionsResponseApiKey {
	return kmsg.ApiVersionsResponseApiKey{ApiKey: a.key, MinVersion: a.min, MaxVersion: a.max}
}

// unsupportedAPIVersionsResponse builds the response to an unsupported ApiVersions version.
func unsupportedAPIVersionsResponse() kmsg.Response {
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version = 0
	resp.ErrorCode = kerr.UnsupportedVersion.Code
	for _, a := range apis() {
		if a.key == keyAPIVersions {
			resp.ApiKeys = append(resp.ApiKeys, apiVersionsEntry(a))
		}
	}
	return resp
}
