package mirrorservice

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror"
	"kagami/internal/config"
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
func isOutdated(view *mirror.SourceView, rounds *mirror.Rounds, image *metadata.Image, m *metadata.Mirror) bool {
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

// currentOutage reports whether a mirror's source is down. rounds is nil until this node has observed the
// source, and the stored outage then decides.
func currentOutage(m *metadata.Mirror, rounds *mirror.Rounds) (outage messages.SourceOutage, down bool) {
	outage, stored := messages.ParseSourceOutage(m.Configs[config.MirrorSourceOutage])
	switch {
	case rounds == nil:
		return outage, stored
	case rounds.Err == nil:
		return outage, false
	case !stored:
		outage.Since = rounds.UnreachableSince.UnixMilli()
	}
	outage.Error = fmt.Sprintf("%.1000v", rounds.Err)
	return outage, true
}

// storeOutage records in the mirror's configs that its source was lost or regained.
func (n *Node) storeOutage(ctx context.Context, m *metadata.Mirror, rounds *mirror.Rounds) {
	outage, down := currentOutage(m, rounds)
	change := messages.ConfigChange{Name: config.MirrorSourceOutage, Op: messages.ConfigDelete}
	if _, stored := m.Configs[config.MirrorSourceOutage]; down == stored || down && n.config.Clock.Now().Sub(rounds.UnreachableSince) < outageMin {
		return
	}
	if down {
		change.Op, change.Value = messages.ConfigSet, new(outage.String())
	}
	limited, cancel := context.WithTimeoutCause(ctx, outageWriteTimeout, messages.ErrTimedOut)
	defer cancel()
	who := messages.Requester{Principal: fmt.Sprintf("User:node-%d", n.config.Node), ClientID: "mirror-" + m.Name}
	err := n.config.Controller.Submit(limited, who, messages.AlterConfigs{Internal: true, Resources: []messages.ResourceChange{{
		Type: messages.ResourceClusterMirror, Name: m.Name, Changes: []messages.ConfigChange{change},
	}}}).Failure()
	if err != nil && ctx.Err() == nil {
		n.config.Log.Warn("cannot record that the source was lost or regained; this will be retried", zap.String(messages.FieldMirror, m.Name), zap.Error(err))
	}
}
