package broker

// ListConfigResources: served versions 0-1 (KIP-1142).
//
// v0 lists client metrics subscriptions. v1 takes resource types, and an empty list selects all
// types except cluster mirrors (64). Groups are listed only if they have a dynamic config.

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleListConfigResources(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.ListConfigResourcesRequest)
	resp := req.ResponseKind().(*kmsg.ListConfigResourcesResponse)
	types := req.ResourceTypes
	switch {
	case req.Version == 0:
		types = []int8{int8(messages.ResourceClientMetrics)}
	case len(types) == 0:
		types = []int8{
			int8(messages.ResourceTopic), int8(messages.ResourceBroker), int8(messages.ResourceBrokerLogger),
			int8(messages.ResourceClientMetrics), int8(messages.ResourceGroup),
		}
	}
	var err error
	if !s.allowedCluster(r, OpDescribeConfigs) {
		err = messages.ErrClusterNotAuthorized
		types = nil
	}
	resp.ConfigResources = []kmsg.ListConfigResourcesResponseConfigResource{}
	seen := map[int8]bool{}
	for _, typ := range types {
		if seen[typ] {
			continue
		}
		seen[typ] = true
		names, known := s.configResources(r, messages.ResourceType(typ))
		if !known {
			err = fmt.Errorf("%w: configs of resource type %d", messages.ErrUnsupportedVersion, typ)
		}
		for _, n := range names {
			resp.ConfigResources = append(resp.ConfigResources,
				kmsg.ListConfigResourcesResponseConfigResource{Name: n, Type: typ})
		}
	}
	resp.ErrorCode = r.errorCode(err)
	if err != nil {
		resp.ConfigResources = []kmsg.ListConfigResourcesResponseConfigResource{}
	}
	return respond(resp)
}

func (s *Server) configResources(r *request, typ messages.ResourceType) (names []string, known bool) {
	img := s.image()
	switch typ {
	case messages.ResourceTopic:
		for _, t := range img.Topics() {
			if s.allowed(r, OpDescribe, KindTopic, t.Name) {
				names = append(names, t.Name)
			}
		}
	case messages.ResourceBroker, messages.ResourceBrokerLogger:
		for _, n := range img.Nodes() {
			names = append(names, fmt.Sprint(n.ID))
		}
	case messages.ResourceClientMetrics:
		names = slices.Sorted(maps.Keys(img.ClientMetrics()))
	case messages.ResourceGroup:
		names = slices.Sorted(maps.Keys(img.GroupConfigs()))
	case messages.ResourceClusterMirror:
		for _, m := range img.Mirrors() {
			if s.allowed(r, OpDescribe, KindClusterMirror, m.Name) {
				names = append(names, m.Name)
			}
		}
	default:
		return nil, false
	}
	return names, true
}
