package mirrorservice

import (
	"context"
	"errors"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/messages"
)

// downstreamBytesMax limits the clusters through which a topic is traced, to about 170. A longer chain cannot be
// checked for loops.
const downstreamBytesMax = 4096

// Upstream answers a cluster that mirrors the topics of one of this cluster's mirrors. It leaves out what it
// cannot find out within [fetch.TraceTimeout].
func (n *Node) Upstream(ctx context.Context, q messages.UpstreamQuery) (u messages.Upstream) {
	ctx, cancel := context.WithTimeoutCause(ctx, fetch.TraceTimeout, messages.ErrTimedOut)
	defer cancel()
	if q.Point {
		u.Point, u.Now = n.Points.Export(ctx, q)
	}
	if q.Downstream == "" || len(q.Downstream) > downstreamBytesMax {
		return u
	}
	image := n.config.Store.Image()
	source, err := n.Mirrors.Client().Source(ctx, q.Mirror)
	if err != nil {
		return u
	}
	downstream := append(strings.Fields(q.Downstream), image.ClusterID())
	mirrors, err := source.AllMirrors(ctx, downstream...)
	if err != nil {
		return u
	}
	leftovers := mirrors.Leftovers(downstream[0])
	for _, t := range image.TopicsOfMirror(q.Mirror) {
		// The source may have just deleted a topic that is not held here yet.
		if leftovers[t.Name] || mirrors.Lacks(t.Name) {
			u.Leftovers = append(u.Leftovers, t.Name)
		}
		switch err := mirrors.CheckLoop(t.Name); {
		case err == nil:
			u.Chains = append(u.Chains, t.Name)
		case errors.Is(err, fetch.ErrMirrorLoop):
			u.Loops = append(u.Loops, t.Name)
		}
	}
	slices.Sort(u.Chains)
	slices.Sort(u.Loops)
	slices.Sort(u.Leftovers)
	return u
}
