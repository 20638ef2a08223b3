package mirrorservice

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror"
	"kagami/fsm/source"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// sourceWatchInterval is how often a coordinator acts on the rounds of its mirrors.
	sourceWatchInterval = time.Second
	// outageMin is how long a source must be down before that is stored, so that a brief network error
	// does not appear in the audit trail.
	outageMin = 5 * time.Second
	// outageWriteTimeout limits the wait for the controller.
	outageWriteTimeout = 10 * time.Second
)

// watchSources keeps the stored outages and the findings of the mirrors that this node coordinates up to
// date, until stop is called.
func (n *Node) watchSources(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan struct{})
	go func() {
		defer close(done)
		for n.config.Clock.Sleep(ctx, sourceWatchInterval) == nil {
			image := n.config.Store.Image()
			for _, m := range image.Mirrors() {
				rounds := n.Mirrors.Rounds(m.Name)
				if rounds == nil {
					continue
				}
				n.storeOutage(ctx, m, rounds)
				if rounds.Err == nil && isOutdated(n.Mirrors.View(m.Name), rounds, image, m) {
					n.Mirrors.Client().Refresh(m.Name, "findings are outdated")
				}
			}
		}
	}()
	return func() { cancel(); <-done }
}

// isOutdated reports whether the last metadata refresh may have missed a finding: this node was not yet
// the coordinator, or a round has since listed an included topic that is not in the mirror.
func isOutdated(view *mirror.SourceView, rounds *source.Rounds, image *metadata.Image, m *metadata.Mirror) bool {
	if view == nil || view.Listed == nil {
		return true
	}
	selector, _ := messages.EffectiveTopicPatterns(m.Configs).Compile() // the controller stores only valid patterns
	for name, t := range rounds.Topics {
		if view.Listed[name] || t.Internal || t.Err != nil {
			continue
		}
		local := image.Topic(name)
		if mirrored := local != nil && local.Mirror == m.Name && local.IsCopyOf(t.ID); !mirrored && (selector.Include.Match(name) || selector.SkipsAfterStop(name)) {
			return true
		}
	}
	return false
}

// currentOutage returns the outage of a mirror's source, if any. rounds is nil until this node has observed the
// source, and the stored outage then decides.
func currentOutage(m *metadata.Mirror, rounds *source.Rounds) messages.SourceOutage {
	outage := m.State.Outage
	switch {
	case rounds == nil:
		return outage
	case rounds.Err == nil:
		return messages.SourceOutage{}
	case !outage.Down():
		outage.Since = rounds.UnreachableSince.UnixMilli()
	}
	outage.Error = fmt.Sprintf("%.1000v", rounds.Err)
	return outage
}

// storeOutage records that a mirror's source was lost or regained.
func (n *Node) storeOutage(ctx context.Context, m *metadata.Mirror, rounds *source.Rounds) {
	outage := currentOutage(m, rounds)
	if outage.Down() == m.State.Outage.Down() || outage.Down() && n.config.Clock.Now().Sub(rounds.UnreachableSince) < outageMin {
		return
	}
	limited, cancel := context.WithTimeoutCause(ctx, outageWriteTimeout, messages.ErrTimedOut)
	defer cancel()
	who := messages.Requester{Principal: fmt.Sprintf("User:node-%d", n.config.Node), ClientID: "mirror-" + m.Name}
	err := n.config.Controller.Submit(limited, who, messages.UpdateMirrorState{Mirror: m.Name, Outage: &outage}).Failure()
	if err != nil && ctx.Err() == nil {
		n.config.Log.Warn("cannot record that the source was lost or regained; this will be retried", zap.String(messages.FieldMirror, m.Name), zap.Error(err))
	}
}
