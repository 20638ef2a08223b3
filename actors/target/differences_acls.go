package target

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

// aclName returns the name by which an operator decides about an ACL.
func aclName(a messages.ACL) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %q %q %q %d %d",
		a.Type, a.Pattern, a.Name, a.Principal, a.Host, a.Operation, a.Permission))
	return fmt.Sprintf("acl-%x", sum[:6])
}

// aclComparison is the input of a comparison of the two clusters' ACLs.
type aclComparison struct {
	messages.Return
	mirror string
	topics []messages.TargetTopic
	ours   []metadata.StoredACL
	theirs []messages.ACL
	// mirrored reports whether the mirror copies an ACL from the target.
	mirrored         func(messages.ACL) bool
	mayAllowEveryone bool // see [guest.Policy]
	// administrators holds the principals that have ALTER on this cluster. compare fills it.
	administrators map[string]bool
}

// aclChanges holds the ACLs that only one cluster has, and the resulting changes to the target.
type aclChanges struct {
	differences    []messages.Difference
	create, delete []messages.ACL
	// lockouts has the denials that stay on the target, and would refuse an application that works here.
	lockouts []messages.ACL
}

// describeLockouts returns at most one risk. An operator keeps such a denial to fence the target, and may forget it.
func (c aclChanges) describeLockouts() []protection.Finding {
	if len(c.lockouts) == 0 {
		return nil
	}

	var named []string
	for _, a := range c.lockouts {
		named = append(named, aclName(a)+" ("+a.String()+")")
	}
	const text = "the target has DENY ACLs that would refuse applications after the switchover; " +
		"delete them there, or name them in --keep-kagami"
	return []protection.Finding{{
		Kind:        protection.KindACLStandbyDenies,
		Risk:        true,
		Text:        text + ": " + messages.ShortList(named),
		GenericText: text,
	}}
}

func compareACLs(image *metadata.Image, t *metadata.Target, theirs []messages.ACL, policy guest.Policy) aclChanges {
	m := cmp.Or(image.Mirror(t.Mirror), &metadata.Mirror{})
	isSource := t.IsSource(m)
	rules, err := config.CompileACLRules(config.MirrorValues(m.Configs).List(config.MirrorACLInclude))
	return aclComparison{
		Return:           *t.Return,
		mirror:           t.Mirror,
		topics:           t.Topics,
		ours:             image.ACLs(),
		theirs:           theirs,
		mayAllowEveryone: policy.MayAllowEveryone,
		mirrored:         func(a messages.ACL) bool { return isSource && (err != nil || rules.Match(a)) },
	}.compare()
}

func administratorsOf(acls []metadata.StoredACL) map[string]bool {
	found := map[string]bool{}
	for _, a := range acls {
		if a.Type == messages.ACLCluster && a.Permission == messages.ACLAllow && grants(a.ACL, messages.ACLAlter) {
			found[a.Principal] = true
		}
	}
	return found
}

func (c aclComparison) compare() (out aclChanges) {
	here := map[messages.ACL]bool{}
	there := map[messages.ACL]bool{}
	dec := newDecider(c.Decisions)
	c.administrators = administratorsOf(c.ours)
	for _, a := range c.ours {
		here[a.ACL] = true
	}

	guarded := resourceSet{} // by the ACLs that stay on the target
	for _, a := range slices.SortedFunc(slices.Values(c.theirs), messages.ACL.Compare) {
		there[a] = true
		if !here[a] && a.Type != messages.ACLClusterMirror {
			d := messages.Difference{
				Name:   aclName(a),
				ACL:    a.String(),
				Kagami: "absent",
				Target: "present",
				Harm:   c.harmOfTheirs(a),
			}
			d.Keep = dec.decide(d, messages.KeepTarget, messages.KeepKagami)
			out.differences = append(out.differences, d)
			if d.Keep == messages.KeepKagami {
				out.delete = append(out.delete, a)
				continue
			}
			if d.Keep == messages.KeepTarget && c.locksOut(a) {
				out.lockouts = append(out.lockouts, a)
			}
		}
		guarded.add(a)
	}

	usual := messages.KeepTarget
	if c.CopyACLs {
		usual = messages.KeepKagami
	}
	byACL := func(a, b metadata.StoredACL) int { return a.Compare(b.ACL) }
	for _, a := range slices.SortedFunc(slices.Values(c.ours), byACL) {
		if there[a.ACL] || a.Type == messages.ACLClusterMirror { // Kafka lacks that resource type
			continue
		}
		d := messages.Difference{Name: aclName(a.ACL), ACL: a.String(), Kagami: "present", Target: "absent"}
		var byName messages.Side
		d.Harm, byName = c.harmOfOurs(a, guarded)
		d.Keep = dec.decide(d, usual, byName)
		out.differences = append(out.differences, d)
		if d.Keep == messages.KeepKagami {
			out.create = append(out.create, a.ACL)
		}
	}

	// No intermediate state may allow more than the result. The cluster's ACLs come last, because they may
	// end the user's permission to create ACLs.
	rank := func(a messages.ACL) int {
		if a.Type == messages.ACLCluster {
			return int(messages.ACLAllow) + 1
		}
		return int(a.Permission)
	}
	slices.SortStableFunc(out.create, func(a, b messages.ACL) int { return cmp.Compare(rank(a), rank(b)) })
	return out
}

// locksOut reports whether an ACL of the target denies what this cluster grants to an application of the return.
func (c aclComparison) locksOut(a messages.ACL) bool {
	if a.Permission != messages.ACLDeny || !c.servesApplications(a) {
		return false
	}
	return slices.ContainsFunc(c.ours, func(ours metadata.StoredACL) bool {
		return ours.Permission == messages.ACLAllow && feed.Limits(a, ours.ACL)
	})
}

// harmOfTheirs says why an ACL that only the target has needs a decision, or returns "". The mirror has
// copied the ACLs that the target had at the failover, so such an ACL was deleted here or added there.
func (c aclComparison) harmOfTheirs(a messages.ACL) (harm string) {
	switch {
	case !c.mirrored(a):
		return ""
	case a.Permission == messages.ACLAllow:
		harm = "if it was revoked on Kagami, keeping it restores the grant on both clusters"
	default:
		harm = "keeping it denies access after the switchover, also if it only fences the target or was " +
			"lifted on Kagami"
	}
	if c.mayAllowEveryone {
		harm += "; deleting a resource's last ACL may open it to everyone"
	}
	return harm
}

// harmOfOurs says why an ACL that only this cluster has needs a decision, or returns "". byName is
// KeepKagami if copying the ACL can take access from someone on the target.
func (c aclComparison) harmOfOurs(a metadata.StoredACL, guarded resourceSet) (harm string, byName messages.Side) {
	allowsAll := a.Principal == "User:*" && a.Host == messages.ACLWildcard && a.Operation == messages.ACLAll
	copied := len(a.Mirrors) > 0
	// With allow.everyone.if.no.acl.found, the first ACL of a resource closes it to everyone else.
	closesResource := c.mayAllowEveryone && !allowsAll && !guarded.covers(a.ACL)

	switch {
	case a.Permission == messages.ACLDeny:
		return "copying it takes access away on the target, and leaving it out allows what Kagami denies",
			messages.KeepKagami
	case !c.CopyACLs && (copied || !c.servesApplications(a.ACL)):
		return "", ""
	case closesResource && a.Type == messages.ACLCluster:
		return "as the first ACL of the cluster, it can lock out the target's own brokers " +
			"(allow.everyone.if.no.acl.found)", messages.KeepKagami
	case closesResource:
		return "as the first ACL of a resource, it can lock everyone else out (allow.everyone.if.no.acl.found)",
			messages.KeepKagami
	case !c.CopyACLs:
		return "without it, the target may reject an application that works on Kagami", ""
	case slices.Contains(a.Mirrors, c.mirror) && c.mirrored(a.ACL):
		return "it was revoked on the target, and copying it restores the grant", ""
	}
	return "", ""
}

// servesApplications reports whether a producer or consumer of the return's topics may depend on an ALLOW. The reads of
// this cluster's administrators are not an application's.
func (c aclComparison) servesApplications(a messages.ACL) bool {
	if !grants(a, messages.ACLWrite) && (c.administrators[a.Principal] || !grants(a, messages.ACLRead)) {
		return false
	}
	if a.Type == messages.ACLTopic {
		return slices.ContainsFunc(c.topics, func(t messages.TargetTopic) bool { return a.Covers(t.Name) })
	}
	return a.Type == messages.ACLGroup || a.Type == messages.ACLTransactionalID
}

func grants(a messages.ACL, operation messages.ACLOperation) bool {
	return a.Operation == operation || a.Operation == messages.ACLAll
}

// resourceSet holds the resource patterns of ACLs.
type resourceSet map[messages.ACL]bool

func (s resourceSet) add(a messages.ACL) {
	s[messages.ACL{Type: a.Type, Pattern: a.Pattern, Name: a.Name}] = true
}

// covers reports whether every resource to which an ACL applies matches a pattern in the set.
func (s resourceSet) covers(a messages.ACL) bool {
	has := func(pattern messages.ACLPattern, name string) bool {
		return s[messages.ACL{Type: a.Type, Pattern: pattern, Name: name}]
	}
	if has(messages.ACLLiteral, messages.ACLWildcard) || has(a.Pattern, a.Name) {
		return true
	}
	if a.Pattern == messages.ACLLiteral && a.Name == messages.ACLWildcard {
		return false
	}

	for n := range len(a.Name) {
		if has(messages.ACLPrefixed, a.Name[:n+1]) {
			return true
		}
	}
	return false
}

// applyACLs changes the target's ACLs as the operator has decided, and returns notes for the operator.
// Writes are no longer paused, so it leaves out a new difference instead of waiting for a decision.
func (r *run) applyACLs(ctx context.Context) (notes []string, _ error) {
	t := r.stored()
	if !r.node.HasAuthorizer() || (!t.Return.CopyACLs && len(t.Return.Decisions) == 0) {
		return nil, nil
	}

	const denied = "the target's ACLs may be incomplete, because it no longer lets the return's user change them"
	theirs, err := guest.ReadACLs(ctx, r.conn.Cluster)
	switch {
	case errors.Is(err, fetch.ErrSecurityDisabled):
		return nil, nil
	case fetch.IsDenied(err):
		return []string{denied}, nil
	case err != nil:
		return nil, err
	}

	policy, _ := r.readPolicy(ctx) // settings that cannot be read count as the unsafe case
	changes := compareACLs(r.node.Store.Image(), t, theirs, policy)
	if open := undecided(changes.differences); len(open) > 0 {
		notes = append(notes,
			fmt.Sprintf("%s changed while the return finished, and the target's side was kept, for example of: %s",
				plural.Count(len(open), "ACL"), open[0].ACL))
	}

	err = r.changeAccess(ctx, &feed.ChangeAccess{Create: changes.create, Delete: changes.delete})
	if errors.Is(err, targets.ErrDenied) {
		return append(notes, denied), nil
	}
	return notes, err
}
