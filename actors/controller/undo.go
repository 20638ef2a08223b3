package controller

import (
	"fmt"
	"maps"
	"slices"

	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// undoFailover starts stopped topics again, and gives those that had moved to the target back to its feed.
func (p *startPlanner) undoFailover(c messages.UndoFailover) error {
	m, err := findMirror(p.img, c.Start.Mirror)
	if err != nil {
		return err
	}
	desired := desiredStates{out: p.draft, mirror: m.Name}
	var names []string
	relocked := map[string]bool{}
	for _, requested := range c.Start.Topics {
		t, err := findMirrorTopic(p.img, m.Name, messages.MirrorTopic{Name: requested.Name})
		if err != nil {
			return err
		}
		isAccepted := cycle.Decide(locate.Topic(p.img, m.Name, t, 0), cycle.Undo).Accepts()
		if !isAccepted || !t.IsWriteFenced() || t.Stop.At != c.StoppedAt[t.Name] {
			return fmt.Errorf("%w: topic %s has changed meanwhile", messages.ErrInvalidRequest, t.Name)
		}
		p.updateTopicConfig(t.Name, config.MirrorConfigsPending, "true")
		desired.set(t.Name, messages.DesiredActive)
		p.storeStart(t.ID, requested, c.Start)
		names = append(names, t.Name)
		relocked[t.Name] = !t.Move.IsZero()
	}
	if slices.Contains(slices.Collect(maps.Values(relocked)), true) {
		p.feedAgain(p.img.Target(m.Name), relocked)
	} else {
		forgetMoved(p.draft, m.Name, names)
	}
	return p.storePatterns(m, m.Patterns().Restart(names))
}

// feedAgain makes a target adopt the topics that it had taken over, even if it has finished. relocked has all topics of
// an undo, and says which of them have been locked there again.
func (p *startPlanner) feedAgain(target *metadata.Target, relocked map[string]bool) {
	var change messages.ChangeTarget
	if target.Phase == messages.TargetFinished {
		change.Phase = messages.TargetFeeding
	}
	for _, t := range target.Topics {
		isLocked, isUndone := relocked[t.Name]
		switch {
		case isLocked:
			t.Stage = messages.TargetFed
			t.Taken = true
		case isUndone && t.Stage != messages.TargetFed: // see forgetMoved
			continue
		}
		change.Topics = append(change.Topics, t)
	}
	next := changedTarget(target.Target, change)
	if !slices.ContainsFunc(next.Topics, func(t messages.TargetTopic) bool { return t.Stage != messages.TargetFed }) {
		next.SkippedGroups = nil
	}
	p.addRecords(metadata.TargetRecord(next))

	// The ACLs and quotas follow the source again. The feed again keeps those that serve a topic which is still there.
	state := messages.CopyPresent
	if len(target.Adopted) > 0 { // they may be the target's own, which a removal must leave
		state = messages.CopyAdopted
	}
	for _, item := range slices.SortedFunc(maps.Keys(target.Copies), messages.TargetCopy.Compare) {
		if target.Copies[item] == messages.CopyKept && next.Feeds() {
			p.addRecords(metadata.TargetCopyRecord(target.Mirror, messages.CopyChange{TargetCopy: item, State: state}))
		}
	}
}
