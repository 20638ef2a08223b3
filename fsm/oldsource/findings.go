package oldsource

import (
	"maps"
	"slices"
	"time"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// HasLeft reports whether a topic of the mirror has moved away from the mirror's source, so that no client belongs
// there. That ends when the topic is retired, or is writable there again.
func HasLeft(m *metadata.Mirror, t *metadata.Topic) bool {
	isRetired := t.Stop.Retired && !t.Stop.Switchover // a switchover retires its topics only so that they are no risk
	hasReturned := !t.Move.IsZero() && t.Move.ClusterID == m.Configs[config.MirrorSourceClusterID]
	hasFailedBack := t.Stop.OldSource != nil && t.Stop.OldSource.FailedBack
	isBack := hasReturned || t.HasSwitchedAway() || hasFailedBack
	return t.Desired == messages.DesiredStopped && !isRetired && !isBack
}

// Findings returns the risks about the clients on a mirror's old source. Each move has its own, so that a waiver does
// not cover the next move.
func Findings(m *metadata.Mirror, topics []*metadata.Topic) (found []protection.Finding) {
	byMove := map[int64][]*metadata.Topic{}
	for _, t := range topics {
		if t.Stop.OldSource != nil && HasLeft(m, t) && t.Returning == "" {
			byMove[t.Stop.At] = append(byMove[t.Stop.At], t)
		}
	}
	for _, at := range slices.Sorted(maps.Keys(byMove)) {
		found = append(found, describeMove(byMove[at], timefmt.Time(time.UnixMilli(at)))...)
	}
	return found
}

func describeMove(topics []*metadata.Topic, move string) (found []protection.Finding) {
	writes := protection.Finding{
		Kind: protection.KindOldSourceWrites, Risk: true, Event: move,
		Text: "the old source has taken writes since the move, which are not copied; stop its producers",
	}
	commits := protection.Finding{
		Kind: protection.KindOldSourceCommits, Risk: true, Event: move,
		Text: "offsets were committed on the old source since the move, so work may be done twice; stop its consumers",
	}
	for _, t := range topics {
		if t.Stop.OldSource.Written {
			writes.Topics = append(writes.Topics, t.Name)
		}
		if groups := t.Stop.OldSource.Committers; len(groups) > 0 {
			commits.Groups = append(commits.Groups, groups...)
			commits.For = append(commits.For, t.Name)
		}
	}
	if len(writes.Topics) > 0 {
		found = append(found, writes)
	}
	if len(commits.Groups) > 0 {
		slices.Sort(commits.Groups)
		commits.Groups = slices.Compact(commits.Groups)
		found = append(found, commits)
	}
	return found
}
