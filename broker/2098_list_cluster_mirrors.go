package broker

// ListClusterMirrors: served version 0 (KIP-1279).
//
// Mirrors that the client may not describe are omitted. TopicCount includes paused and stopped
// topics. Kagami adds tagged fields with the mirroring metadata of the topics that the request names.
// Like their configs, it requires DESCRIBE_CONFIGS on the topic.

import (
	"context"
	"maps"
	"slices"

	"kagami/internal/config"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (s *Server) handleListClusterMirrors(_ context.Context, r *request) reply {
	resp := wire.NewPtrListClusterMirrorsResponse()
	resp.Mirrors = []wire.ListClusterMirrorsResponseListedMirror{}
	img := s.image()
	// A downstream cluster needs the deferred configs even while mirroring is suspended here.
	for _, name := range slices.Compact(
		slices.Sorted(slices.Values(r.body.(*wire.ListClusterMirrorsRequest).TopicNames))) {
		if t := img.Topic(name); t != nil && s.allowed(r, OpDescribeConfigs, KindTopic, name) {
			resp.Topics = append(resp.Topics, listedTopic(t))
		}
	}
	if err := s.checkMirroringEnabled(); err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	counts := map[string]int32{}
	for _, t := range img.Topics() {
		counts[t.Mirror]++
	}
	for _, m := range img.Mirrors() {
		if !s.allowed(r, OpDescribe, KindClusterMirror, m.Name) {
			continue
		}
		listed := wire.ListClusterMirrorsResponseListedMirror{
			MirrorName:      m.Name,
			SourceBootstrap: m.Configs[config.BootstrapServers],
			SourceClusterID: m.Configs[config.MirrorSourceClusterID],
			TopicCount:      counts[m.Name],
		}
		if len(m.History) > 0 && s.allowed(r, OpDescribeConfigs, KindClusterMirror, m.Name) {
			for _, h := range m.History {
				listed.PatternHistory = append(listed.PatternHistory, wire.ListClusterMirrorsResponsePatternRequest{
					Pattern:     h.Pattern,
					Stop:        h.Stop,
					WasIncluded: h.WasIncluded,
				})
			}
		}
		resp.Mirrors = append(resp.Mirrors, listed)
	}
	return respond(resp)
}

func listedTopic(t *metadata.Topic) wire.ListClusterMirrorsResponseListedTopic {
	out := wire.ListClusterMirrorsResponseListedTopic{
		TopicName: t.Name, Retired: t.Stop.Retired, Lossless: t.Stop.Lossless, InHandback: t.Returning != "" || t.Fed,
		MovedTo:       t.Move.ClusterID,
		SourceTopicID: t.SourceID(), StartOffsets: t.Start.Offsets,
	}
	for _, name := range slices.Sorted(maps.Keys(t.Sync.Deferred)) {
		if slices.Contains(config.Deferred(), name) {
			out.DeferredConfigs = append(out.DeferredConfigs, wire.ListClusterMirrorsResponseDeferredConfig{
				Name:  name,
				Value: t.Sync.Deferred[name],
			})
		}
	}
	return out
}
