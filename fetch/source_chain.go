package fetch

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"kagami/messages"
	"kagami/messages/wire"
)

// TraceTimeout is how long a cluster waits for the clusters beyond its source.
const TraceTimeout = 2 * time.Second

// traceChains asks the source where the topics of its running mirrors come from, unless that is a downstream cluster.
func (s *Source) traceChains(ctx context.Context, m Mirrors, downstream []string) {
	var names []string
	for name, sm := range m.Mirrors {
		if len(sm.running) > 0 && sm.SourceClusterID != "" && !slices.Contains(downstream, sm.SourceClusterID) {
			names = append(names, name)
		}
	}
	if len(names) == 0 || len(downstream) == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, TraceTimeout, messages.ErrTimedOut)
	defer cancel()
	answers := make(chan map[string]messages.Upstream, len(names))
	for _, name := range names {
		go func() { // separately, so that a mirror with a dead source costs only its own answer
			answer, _ := s.upstreams(ctx, wire.DescribeClusterMirrorsRequest{
				MirrorNames: []string{name},
				Downstream:  strings.Join(downstream, " "),
			})
			answers <- map[string]messages.Upstream{name: answer[name]}
		}()
	}
	for range names {
		for name, u := range <-answers {
			sm := m.Mirrors[name]
			sm.Upstream = &u
			m.Mirrors[name] = sm
		}
	}
}

// Leftovers returns the source's topics that are only copies of deleted ones, provided that the cluster with the given
// ID lacks them. Discovering such a topic would undo its deletion. A retired copy counts until it takes writes.
func (m Mirrors) Leftovers(clusterID string) map[string]bool {
	found := map[string]bool{}
	for _, sm := range m.Mirrors {
		for tp, p := range sm.Partitions {
			fromLeftover := false
			if sm.Upstream != nil {
				_, fromLeftover = slices.BinarySearch(sm.Upstream.Leftovers, tp.Topic)
			}
			follows := p.State != messages.StateStopped.String() && (sm.SourceClusterID == clusterID || fromLeftover)
			if follows || (sm.Orphaned[tp.Topic] && !sm.Written[tp.Topic]) {
				found[tp.Topic] = true
			}
		}
	}
	return found
}

// UpstreamPoints returns the consistent points of the mirrors on the source, by mirror.
func (s *Source) UpstreamPoints(ctx context.Context) (map[string]messages.Upstream, error) {
	return s.upstreams(ctx, wire.DescribeClusterMirrorsRequest{MirrorNames: []string{}, IncludePoint: true})
}

func (s *Source) upstreams(
	ctx context.Context, req wire.DescribeClusterMirrorsRequest,
) (map[string]messages.Upstream, error) {
	resp, err := req.RequestWith(ctx, s.client)
	if err != nil {
		return nil, s.connectionError("DescribeClusterMirrors", err)
	}
	out := map[string]messages.Upstream{}
	err = codeError("DescribeClusterMirrors", resp.ErrorCode, resp.ErrorMessage)
	for _, m := range resp.Mirrors {
		var u messages.Upstream
		if len(m.Upstream) > 0 {
			err = errors.Join(err, json.Unmarshal(m.Upstream, &u))
			out[m.MirrorName] = u
		}
	}
	return out, err
}
