package handback

// This file has what the comparisons of configs and of ACLs share. Only the operator's decisions are
// stored. The differences are computed for the plan, again before writes are paused, and for the ACLs
// once more when they are changed, because either cluster may change while a handback runs.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// patternsMax limits the patterns among a request's decisions, each of which is tried on every difference.
const patternsMax = 100

func isPattern(name string) bool { return strings.ContainsAny(name, "*?[") }

func checkDecisions(decisions messages.HandbackDecisions) error {
	patterns := 0
	for name, side := range decisions {
		if _, err := path.Match(name, ""); err != nil || len(name) > 512 || side != messages.KeepKagami && side != messages.KeepTarget {
			return fmt.Errorf("%w: %.100q is not the name of a difference or a pattern such as */retention.ms", messages.ErrInvalidRequest, name)
		}
		if isPattern(name) {
			patterns++
		}
	}
	if patterns > patternsMax {
		return fmt.Errorf("%w: the decisions have more than %d patterns", messages.ErrInvalidRequest, patternsMax)
	}
	return nil
}

// decider applies an operator's decisions to differences.
type decider struct {
	decisions messages.HandbackDecisions
	patterns  []string
}

func newDecider(decisions messages.HandbackDecisions) decider {
	return decider{decisions, slices.DeleteFunc(slices.Collect(maps.Keys(decisions)), func(name string) bool { return !isPattern(name) })}
}

// decide returns the side that applies, or "" if a decision is missing. A decision by name always
// applies. Without one, a harmless difference gets the side usual, and a harmful one the side of the
// patterns that match it, provided that they agree. Only a name can choose the side byName.
func (dec decider) decide(d messages.HandbackDifference, usual, byName messages.HandbackSide) (keep messages.HandbackSide) {
	if side, ok := dec.decisions[d.Name]; ok {
		return side
	}
	if d.Harm == "" {
		return usual
	}
	for _, pattern := range dec.patterns {
		side := dec.decisions[pattern]
		switch matches, _ := path.Match(pattern, d.Name); { // checkDecisions has checked the pattern
		case !matches || side == byName:
		case keep != "" && keep != side:
			return ""
		default:
			keep = side
		}
	}
	return keep
}

func undecided(differences []messages.HandbackDifference) []messages.HandbackDifference {
	return slices.DeleteFunc(slices.Clone(differences), func(d messages.HandbackDifference) bool { return d.Keep != "" })
}

func requireDecisions(open []messages.HandbackDifference) error {
	if len(open) == 0 {
		return nil
	}
	var names []string
	for _, d := range open {
		names = append(names, d.Name)
	}
	return errors.New(plan.DescribeUndecided(names))
}

// compareAgain returns the handback's topics with the configs that they must now adopt. It fails while
// a difference that has arisen since the plan needs a decision.
func (r *run) compareAgain(ctx context.Context, h *metadata.Handback) ([]messages.HandbackTopic, error) {
	policy, err := r.readPolicy(ctx)
	if err != nil {
		return nil, err
	}
	configs, err := r.feed.Cluster.TopicConfigs(ctx, topicNames(h.Topics))
	if err != nil {
		return nil, err
	}
	var open []messages.HandbackDifference
	topics, image := slices.Clone(h.Topics), r.Store.Image()
	for i, t := range h.Topics {
		local := image.Topic(t.Name)
		if err := configs[t.Name].Err; err != nil {
			return nil, err
		}
		theirs := originalConfigs(configs[t.Name], t.Restore, policy)
		differences := compareConfigs(&topics[i], config.TopicValues(local.Configs, r.NodeConfigs()), local.Configs, theirs, h.Decisions)
		open = append(open, undecided(withoutLateDecisions(t, differences))...)
	}
	if r.HasAuthorizer() {
		theirs, err := guest.ReadACLs(ctx, r.feed.Cluster)
		if err == nil {
			open = append(open, undecided(r.compareACLs(h.Handback, theirs, policy).differences)...)
		} else if !errors.Is(err, fetch.ErrSecurityDisabled) {
			return nil, err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.undecided = &comparison{decisions: h.Decisions, open: open}
	return topics, requireDecisions(open)
}

// comparison holds the differences that a set of decisions leaves open.
type comparison struct {
	decisions messages.HandbackDecisions
	open      []messages.HandbackDifference
}
