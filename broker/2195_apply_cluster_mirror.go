package broker

// ApplyClusterMirror: served version 0, specific to Kagami.
//
// The controller compares the declared configs with the stored ones, including the secrets that no
// client can read, and writes only the differences. The request requires ALTER_CONFIGS and
// DESCRIBE_CONFIGS on the mirror, and CREATE if the mirror does not exist.

import (
	"context"
	"errors"
	"fmt"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleApplyClusterMirror(ctx context.Context, r *request) reply {
	resp := wire.NewPtrApplyClusterMirrorResponse()
	items, err := s.applyMirror(ctx, r, r.body.(*wire.ApplyClusterMirrorRequest))
	resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
	if len(items) == 1 && items[0].Applied != nil {
		resp.Created = items[0].Applied.Created
		resp.Notes = items[0].Applied.Notes
		for _, c := range items[0].Applied.Changes {
			resp.Changes = append(resp.Changes, wire.ApplyClusterMirrorResponseChangedConfig{
				Name: c.Name,
				Old:  c.Old,
				New:  c.New,
			})
		}
	}
	return respond(resp)
}

func (s *Server) applyMirror(
	ctx context.Context, r *request, req *wire.ApplyClusterMirrorRequest,
) ([]messages.Item, error) {
	if err := s.checkMirroringEnabled(); err != nil {
		return nil, err
	}
	for _, op := range []Operation{OpAlterConfigs, OpDescribeConfigs} {
		if !s.allowed(r, op, KindClusterMirror, req.MirrorName) {
			return nil, r.denied(op, KindClusterMirror, req.MirrorName)
		}
	}
	cmd := messages.ApplyMirror{
		Name: req.MirrorName, Configs: map[string]*string{}, DryRun: req.DryRun, Unprivileged: s.unprivileged(r),
		MustExist: !s.deps.Authorizer.Allowed(r.requester, OpCreate, KindClusterMirror, req.MirrorName),
	}
	for _, c := range req.Config {
		if _, again := cmd.Configs[c.Name]; again {
			return nil, fmt.Errorf("%w: config %q is named twice", messages.ErrInvalidConfig, c.Name)
		}
		cmd.Configs[c.Name] = c.Value
	}
	if err := s.checkEphemeralPermission(r, cmd.Name, cmd.Configs[config.MirrorTopicsEphemeral]); err != nil {
		return nil, err
	}
	out := s.submitToController(ctx, r, 0, cmd)
	if errors.Is(out.Err, messages.ErrUnknownMirror) {
		return nil, r.denied(OpCreate, KindClusterMirror, req.MirrorName)
	}
	return out.Items, firstError(out)
}
