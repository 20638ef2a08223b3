package broker

// DescribeCluster: served versions 0-2.
//
// v1 adds the endpoint type (KIP-919). Kagami has no controller listeners, so requesting them
// returns MISMATCHED_ENDPOINT_TYPE. Fenced brokers (v2) are never reported.

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	endpointBrokers     = 1
	endpointControllers = 2
)

func (s *Server) handleDescribeCluster(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeClusterRequest)
	resp := req.ResponseKind().(*kmsg.DescribeClusterResponse)
	resp.ControllerID = -1
	resp.ClusterAuthorizedOperations = noOperations
	resp.EndpointType = endpointBrokers
	if req.Version >= 1 && req.EndpointType != endpointBrokers {
		err := kafkaError(kerr.UnsupportedEndpointType, fmt.Sprintf("endpoint type %d", req.EndpointType))
		if req.EndpointType == endpointControllers {
			err = kafkaError(kerr.MismatchedEndpointType, "this is a broker listener")
		}
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	img := s.image()
	resp.ClusterID = img.ClusterID()
	resp.ControllerID = int32(s.advertisedController(img, r.listener))
	if req.IncludeClusterAuthorizedOperations {
		resp.ClusterAuthorizedOperations = s.authorizedClusterOperations(r)
	}
	for _, n := range img.Nodes() {
		if e, ok := s.endpointOf(&n, r.listener); ok {
			resp.Brokers = append(resp.Brokers, kmsg.DescribeClusterResponseBroker{
				NodeID: int32(n.ID),
				Host:   e.Host,
				Port:   e.Port,
				Rack:   nilIfEmpty(n.Rack),
			})
		}
	}
	return respond(resp)
}
