package broker

// ReadMirrorStates: served version 0 (KIP-1279), an inter-broker API.
//
// The request is forwarded unchanged to the mirror's coordinator. A forwarding error is reported
// for every partition.

import (
	"context"
	"fmt"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleReadMirrorStates(ctx context.Context, r *request) reply {
	req := r.body.(*wire.ReadMirrorStatesRequest)
	resp := wire.NewPtrReadMirrorStatesResponse()
	if err := s.checkInterBrokerAccess(r); err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, adminTimeoutDefault, messages.ErrTimedOut)
	defer cancel()
	body, err := s.deps.Bus.ReadMirrorStates(ctx, req.MirrorName, req.AppendTo(nil))
	if err == nil {
		if err = resp.ReadFrom(body); err == nil {
			return respond(resp)
		}
		err = fmt.Errorf("%w: %w", errCoordinatorResponse, err)
	}
	*resp = wire.NewReadMirrorStatesResponse()
	for _, t := range req.Topics {
		rt := wire.NewReadMirrorStatesResponseTopicStates()
		rt.Name = t.Name
		for _, p := range t.Partitions {
			rp := wire.NewReadMirrorStatesResponsePartitionStateData()
			rp.PartitionIndex = p.PartitionIndex
			rp.State = int8(messages.StateUnknown)
			rp.ErrorCode = r.errorCode(err)
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return respond(resp)
}

// checkInterBrokerAccess returns an error unless mirroring is enabled and the client has
// CLUSTER_ACTION on the cluster.
func (s *Server) checkInterBrokerAccess(r *request) error {
	if err := s.checkMirroringEnabled(); err != nil {
		return err
	}
	if !s.allowedCluster(r, OpClusterAction) {
		return r.deniedCluster(OpClusterAction)
	}
	return nil
}
