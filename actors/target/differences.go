package target

// This file has what the comparisons of configs and of ACLs share. Only the operator's decisions are
// stored. The differences are computed for the plan, repeatedly until writes are paused, and for the ACLs
// once more when they are changed, because either cluster may change while a return runs.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/messages"
)

// patternsMax limits the patterns among a request's decisions, each of which is tried on every difference.
const patternsMax = 100

func isPattern(name string) bool { return strings.ContainsAny(name, "*?[") }

func checkDecisions(decisions messages.Decisions) error {
	patterns := 0
	for name, side := range decisions {
		_, err := path.Match(name, "")
		isValidName := err == nil && len(name) <= 512
		isValidSide := side == messages.KeepKagami || side == messages.KeepTarget
		if !isValidName || !isValidSide {
			return fmt.Errorf("%w: %.100q is not the name of a difference or a pattern such as */retention.ms",
				messages.ErrInvalidRequest, name)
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
	decisions messages.Decisions
	patterns  []string
}

func newDecider(decisions messages.Decisions) decider {
	return decider{
		decisions,
		slices.DeleteFunc(slices.Collect(maps.Keys(decisions)), func(name string) bool { return !isPattern(name) }),
	}
}

// decide returns the side that applies, or "" if a decision is missing. A decision by name always
// applies. Without one, a harmless difference gets the side usual, and a harmful one the side of the
// patterns that match it, provided that they agree. Only a name can choose the side byName.
func (dec decider) decide(d messages.Difference, usual, byName messages.Side) (keep messages.Side) {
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

func undecided(differences []messages.Difference) []messages.Difference {
	return slices.DeleteFunc(slices.Clone(differences), func(d messages.Difference) bool { return d.Keep != "" })
}

// comparison is the result of comparing the configs, ACLs and users of a return's two clusters.
type comparison struct {
	began     time.Time
	revision  int                          // of the return whose decisions it has applied
	decided   map[string]map[string]string // see [messages.ReturnChange]
	undecided []messages.Difference
	findings  []protection.Finding
}

// checkReturn carries out a [feed.CheckReturn] action.
func (r *run) checkReturn(ctx context.Context, a *feed.CheckReturn) error {
	c, err := r.compareClusters(ctx, nil)
	a.Decided = c.decided
	a.Undecided = c.undecided
	if err == nil && a.Groups {
		_, _, err = r.planGroups(ctx, nil)
	}
	return err
}

// compareClusters applies the stored decisions and the further ones. Without the latter, the status shows the result.
// The topics that the return has created need no comparison, because their configs follow this cluster's.
func (r *run) compareClusters(ctx context.Context, further messages.Decisions) (comparison, error) {
	t := *r.stored()
	t.Target = messages.ReturnChange{Decisions: further}.ApplyTo(t.Target)
	c := comparison{began: r.node.Clock.Now(), revision: t.Revision, decided: map[string]map[string]string{}}
	policy, err := r.readPolicy(ctx)
	if err != nil {
		return c, err
	}

	var names []string
	for _, adopted := range t.Adopted {
		names = append(names, adopted.Name)
	}
	configs, err := r.conn.Cluster.TopicConfigs(ctx, names)
	if err != nil {
		return c, err
	}

	for _, adopted := range t.Adopted {
		local := r.node.Store.Image().Topic(adopted.Name)
		if err := configs[adopted.Name].Err; err != nil || local == nil {
			return c, cmp.Or(err, messages.ErrUnknownTopicOrPartition)
		}
		theirs := withoutLock(configs[adopted.Name], adopted, policy)
		differences := compareConfigs(&adopted, r.node.TopicValues(local), local.Configs, theirs, t.Return.Decisions)
		c.decided[adopted.Name] = adopted.Decided
		c.undecided = append(c.undecided, undecided(differences)...)
	}

	if r.node.HasAuthorizer() {
		theirs, err := guest.ReadACLs(ctx, r.conn.Cluster)
		if err == nil {
			changes := compareACLs(r.node.Store.Image(), &t, theirs, policy)
			c.undecided = append(c.undecided, undecided(changes.differences)...)
			c.findings = changes.describeLockouts()
		} else if !errors.Is(err, fetch.ErrSecurityDisabled) {
			return c, err
		}
	}

	c.findings = append(c.findings, r.compareReturningUsers(ctx)...)
	r.observe(func(o *observations) {
		if len(further) == 0 && !c.began.Before(o.compared.began) {
			o.compared = c
		}
	})
	return c, ctx.Err()
}

func (r *run) readPolicy(ctx context.Context) (guest.Policy, error) {
	return guest.ReadPolicy(ctx, r.conn.Cluster, r.conn.Controller, guest.Hosts(r.view.Brokers()))
}
