package target

// This file finds out whether the reversal that the status would advise can work.

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/clock"
	"kagami/internal/security/secrets"
	"kagami/persistence/metadata"
)

// endedInterval is how often a mirror's coordinator connects to a target that has taken over.
const endedInterval = 5 * time.Second

// watchEnded finds the targets that are down while topics depend on them and no feed watches them, until ctx ends.
func (s *Service) watchEnded(ctx context.Context) {
	for clock.Tick(ctx, s.node.Clock, endedInterval) == nil {
		image := s.node.Store.Image()
		down := map[string]bool{}
		for _, m := range image.Mirrors() {
			t := image.Target(m.Name)
			if t != nil && coordinatorOf(image, m.Name) == s.node.Node && needsProbe(image, t) {
				down[t.ID] = hasTopicsOnTarget(image, m.Name) && s.isTargetSilent(ctx, m.Name)
			}
		}
		s.config.Targets.down.Store(&down)
	}
}

// needsProbe reports whether a target has ended, or runs again only because topics were taken back from it. Others may
// still be there.
func needsProbe(image *metadata.Image, t *metadata.Target) bool {
	return !t.Runs() || slices.ContainsFunc(image.TopicsOfMirror(t.Mirror), (*metadata.Topic).IsReclaimed)
}

func hasTopicsOnTarget(image *metadata.Image, mirror string) bool {
	someMoved := func(p cycle.Position) bool { return p.Has(cycle.SomeMoved) }
	return len(locate.Mirror(image, mirror, nil).Where(someMoved)) > 0
}

func (s *Service) isTargetSilent(ctx context.Context, mirror string) bool {
	connection, err := fetch.ParseConfig(connectionOf(storedSettings(s.node, mirror)))
	if err != nil {
		return false
	}
	err = connection.Diagnose(ctx)
	return err != nil && fetch.IsSilence(err)
}

// NoteMissingLogins adds [cycle.NeedsLogin] to the positions of the topics of m.
func NoteMissingLogins(positions cycle.Positions, image *metadata.Image, m *metadata.Mirror, ring *secrets.Ring) {
	stored, _ := metadata.OpenTargetSettings(ring, m) // a reversal cannot use them either
	back := image.Return(m.Name)
	lacking := findMissingLogins(m.Configs, stored, back != nil && back.IsSource(m))
	for name, p := range positions {
		p.Facts |= cycle.NeedsLogin.If(lacking[p.State.Writes()] && p.State != cycle.Returned)
		positions[name] = p
	}
}

// findMissingLogins reports, by the cluster that takes the writes, whether the default settings of a reversal are the
// mirror's own and need SASL. It follows settingsOfFollower and returnSettings.
func findMissingLogins(mirror, stored map[string]string, hadReturn bool) map[cycle.Cluster]bool {
	usesSASL := func(settings map[string]string) bool {
		return strings.HasPrefix(strings.ToUpper(settings["security.protocol"]), "SASL")
	}
	wasNeverFed := usesSASL(mirror) && len(kraft.Kept(stored, kraft.KeptTarget)) == 0
	formerSource := kraft.Kept(stored, kraft.KeptSource)
	return map[cycle.Cluster]bool{
		cycle.Target: wasNeverFed,
		cycle.Kagami: wasNeverFed && !hadReturn,
		// A reversal with --no-target stores the settings that it would have used.
		cycle.Source: usesSASL(formerSource) && maps.Equal(formerSource, kraft.WithKept(stored, nil, nil)),
	}
}
