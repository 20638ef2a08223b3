package broker

// ListClusterMirrors: served version 0 (KIP-1279).
//
// Mirrors that the client may not describe are omitted. TopicCount includes paused and stopped
// topics.

import (
	"context"

	"kagami/internal/config"
	"kagami/messages/wire"
)

func (s *Server) handleListClusterMirrors(_ context.Context, r *request) reply {
	resp := wire.NewPtrListClusterMirrorsResponse()
	resp.Mirrors = []wire.ListClusterMirrorsResponseListedMirror{}
	if err := s.checkMirroringEnabled(); err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	img := s.image()
	counts := map[string]int32{}
	for _, t := range img.Topics() {
		counts[t.Mirror]++
	}
	for _, m := range img.Mirrors() {
		if !s.allowed(r, OpDescribe, KindClusterMirror, m.Name) {
			continue
		}
		resp.Mirrors = append(resp.Mirrors, wire.ListClusterMirrorsResponseListedMirror{
			MirrorName:      m.Name,
			SourceBootstrap: m.Configs[config.BootstrapServers],
			SourceClusterID: m.Configs[config.MirrorSourceClusterID],
			TopicCount:      counts[m.Name],
		})
	}
	return respond(resp)
}
