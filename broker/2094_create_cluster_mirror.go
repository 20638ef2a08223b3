package broker

// CreateClusterMirror: served version 0 (KIP-1279).
//
// The controller validates the configs and creates __mirror_state with the first mirror. A null
// config value selects the default. The source cluster is not contacted.

import (
	"context"

	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleCreateClusterMirror(ctx context.Context, r *request) reply {
	req := r.body.(*wire.CreateClusterMirrorRequest)
	resp := wire.NewPtrCreateClusterMirrorResponse()
	err := s.createMirror(ctx, r, req)
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	return respond(resp)
}

func (s *Server) createMirror(ctx context.Context, r *request, req *wire.CreateClusterMirrorRequest) error {
	if err := s.checkMirroringEnabled(); err != nil {
		return err
	}
	if !s.allowed(r, OpCreate, KindClusterMirror, req.MirrorName) {
		return r.denied(OpCreate, KindClusterMirror, req.MirrorName)
	}
	if err := messages.CheckMirrorName(req.MirrorName); err != nil {
		return err
	}
	cmd := messages.CreateMirror{Name: req.MirrorName, Unprivileged: s.unprivileged(r)}
	for _, c := range req.Config {
		cmd.Configs = append(cmd.Configs, messages.ConfigChange{Name: c.Name, Op: messages.ConfigSet, Value: c.Value})
	}
	if err := s.checkMirrorConfigs(r, cmd.Name, cmd.Configs); err != nil {
		return err
	}
	out := s.submitToController(ctx, r, 0, cmd)
	return firstError(out)
}
