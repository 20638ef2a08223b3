package mirror

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Findings returns the risks and notes that the background tasks of a mirror have stored on this node.
// The names in them must not be modified.
func (ms *Manager) Findings(mirror string) []protection.Finding {
	if h := ms.findHandle(mirror); h != nil {
		return h.shared.Findings.List()
	}
	return nil
}

// AccessFindings returns the findings of [access.Sync.Findings]. Call it on the mirror's coordinator.
func (ms *Manager) AccessFindings(mirror string) []protection.Finding {
	if h := ms.findHandle(mirror); h != nil {
		return h.access.Findings(ms.config.Host.Image(), mirror)
	}
	return nil
}

// ComparingUsers reports whether missing users may be about to put the mirror at risk.
func (ms *Manager) ComparingUsers(mirror string) bool {
	h := ms.findHandle(mirror)
	return h != nil && h.access.ComparingUsers()
}

// topicFinding returns a finding about the topics, or none if there are no topics.
func topicFinding(kind protection.Kind, topics []string, text string) []protection.Finding {
	if len(topics) == 0 {
		return nil
	}
	return []protection.Finding{{Kind: kind, Risk: kind != protection.KindDefaultExclude, Topics: topics, Text: text}}
}

// findUncopied describes the source topics that the mirror's patterns include but that a refresh does
// not start, and the mirrored topics that the source has deleted.
func (r refresher) findUncopied(ctx context.Context, in refreshInput, plan refreshPlan, selector messages.TopicSelector) []protection.Finding {
	var deleted, skipped, hidden []string
	for _, f := range plan.faults {
		if f.hold == messages.HoldTopicMissing {
			deleted = append(deleted, f.topic)
		}
	}
	conflicts := slices.Clone(plan.conflicts)
	for name, src := range in.listed {
		switch local := in.image.Topic(name); {
		case local == nil && selector.SkipsAfterStop(name):
			skipped = append(skipped, name)
		case local == nil && selector.ExcludesOnlyByDefault(name):
			hidden = append(hidden, name)
		case local != nil && local.Mirror == r.mirror && local.Desired == messages.DesiredStopped && !local.IsCopyOf(src.id) && selector.Discovers(name):
			conflicts = append(conflicts, name) // the source has a new topic with the name of a stopped one
		}
	}
	var unlisted []protection.Finding
	if in.discovering && in.listed == nil {
		unlisted = []protection.Finding{{Kind: "discovery", Risk: true, Text: "the source's topics could not be listed, so new topics are not mirrored"}}
	}
	return slices.Concat(unlisted,
		topicFinding(protection.KindDeleted, deleted, "deleted on the source; the copy is kept, and is read-only until it is retired"),
		topicFinding(protection.KindConflict, conflicts, "not mirrored, because a local topic has the same name; if applications use the local topic, exclude it, and if it is a stale copy, start it by name"),
		topicFinding(protection.KindSkipped, skipped, "not mirrored, because of the pattern of an earlier stop; start it with kagami mirror start"),
		topicFinding(protection.KindDenied, r.findDenied(ctx, in, selector), "not mirrored, because the source denies access; kagami check prints the ACLs to grant"),
		topicFinding(protection.KindDefaultExclude, hidden, "not mirrored, because "+messages.DefaultExcludeAdvice),
	)
}

// findDenied returns the topics that the include list names literally and that the mirror's user may
// not describe. The source omits them from its list of topics, so they are requested by name.
func (r refresher) findDenied(ctx context.Context, in refreshInput, selector messages.TopicSelector) []string {
	unlisted := slices.DeleteFunc(selector.Include.Names(), func(name string) bool {
		_, listed := in.listed[name]
		return listed || in.image.Topic(name) != nil || !selector.Discovers(name)
	})
	if in.listed == nil || len(unlisted) == 0 {
		return nil
	}
	named, err := r.source.Topics(ctx, unlisted)
	if err != nil {
		r.log.Warn("cannot look up the included topics that the source does not list", zap.Error(err))
		return nil
	}
	return slices.DeleteFunc(unlisted, func(name string) bool { return !fetch.IsDenied(named.Topics[name].Err) })
}

// reverseLookupTimeout limits how long findReversed delays a refresh, for which other partitions may be waiting.
const reverseLookupTimeout = 3 * time.Second

// findReversed returns the stopped topics that the source now mirrors, as it does during a failback.
func (r refresher) findReversed(ctx context.Context, image *metadata.Image) map[string]bool {
	stopped := slices.DeleteFunc(slices.Clone(image.TopicsOfMirror(r.mirror)), func(t *metadata.Topic) bool {
		return t.Desired != messages.DesiredStopped || t.Stop.Retired
	})
	if len(stopped) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, reverseLookupTimeout, messages.ErrTimedOut)
	defer cancel()
	mirrors, err := r.source.AllMirrors(ctx, r.host.Image().ClusterID())
	mirrors.Unlisted = nil // a mirror whose state is hidden may not be running
	reversed := map[string]bool{}
	for _, t := range stopped {
		reversed[t.Name] = err == nil && errors.Is(mirrors.CheckLoop(t.Name), fetch.ErrMirrorLoop)
	}
	return reversed
}
