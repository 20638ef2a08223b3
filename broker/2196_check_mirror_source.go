package broker

// CheckMirrorSource: served version 0, specific to Kagami.
//
// This node connects to a source and reports what would prevent mirroring. Testing a mirror's
// stored configs requires ALTER on the mirror, because the findings name the source's topics and
// groups. Testing configs from the request requires CREATE on the mirror: like CreateClusterMirror,
// it makes the node connect to any address. Using a key file or IAM, or importing users, also
// requires ALTER on the cluster.

import (
	"context"
	"fmt"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
)

func (s *Server) handleCheckMirrorSource(ctx context.Context, r *request) reply {
	resp := wire.NewPtrCheckMirrorSourceResponse()
	findings, err := s.checkSource(ctx, r, r.body.(*wire.CheckMirrorSourceRequest))
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	for _, n := range s.image().Nodes() {
		resp.Nodes = append(resp.Nodes, int32(n.ID))
	}
	for _, f := range findings {
		resp.Findings = append(resp.Findings, wire.CheckMirrorSourceResponseFinding{
			Check:   f.Check,
			Status:  string(f.Status),
			Message: f.Message,
			Fix:     f.Fix,
			Kind:    f.Kind,
			Waiver:  f.Waiver,
		})
	}
	return respond(resp)
}

func (s *Server) checkSource(
	ctx context.Context, r *request, req *wire.CheckMirrorSourceRequest,
) ([]messages.Finding, error) {
	if err := s.checkMirroringEnabled(); err != nil {
		return nil, err
	}
	check := messages.SourceCheck{
		Mirror:         req.MirrorName,
		Topics:         req.IncludePatterns,
		ConnectionOnly: req.ConnectionOnly,
	}
	check.MayDescribeCluster = s.allowedCluster(r, OpDescribe)
	op := OpAlter
	if len(req.Config) > 0 {
		op = OpCreate
		check.Configs = map[string]string{}
	}
	if !s.allowed(r, op, KindClusterMirror, req.MirrorName) {
		return nil, r.denied(op, KindClusterMirror, req.MirrorName)
	}
	// A full check of an existing mirror reveals its topic names, also to the supplied address.
	revealsTopics := op == OpCreate && !req.ConnectionOnly && s.image().Mirror(req.MirrorName) != nil
	if revealsTopics && !s.allowed(r, OpDescribe, KindClusterMirror, req.MirrorName) {
		return nil, r.denied(OpDescribe, KindClusterMirror, req.MirrorName)
	}
	if err := messages.CheckMirrorName(req.MirrorName); err != nil {
		return nil, err
	}
	if check.Configs == nil && s.image().Mirror(req.MirrorName) == nil {
		return nil, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.MirrorName)
	}
	for _, c := range req.Config {
		check.Configs[c.Name] = c.Value
	}
	if err := config.CheckNoKeyFiles(s.unprivileged(r), check.Configs); err != nil {
		return nil, err
	}
	if err := config.CheckMayImportUsers(s.unprivileged(r), check.Configs); err != nil {
		return nil, err
	}
	return s.deps.Planner.CheckSource(ctx, check, s.logDir())
}
