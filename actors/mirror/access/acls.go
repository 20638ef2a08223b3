package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// aclChunkSize is the maximum number of ACL changes per command.
	aclChunkSize = 5_000
	// syncACLUnit is the number of bytes of an ACL's name, principal and host that count as one unit
	// of cost when ACL changes are split into controller commands. The value keeps a command of the
	// maximum cost within the bus's message size limit, even if every character is escaped.
	syncACLUnit = 20
	// syncACLsShown is the maximum number of ACLs in a log line.
	syncACLsShown = 20
)

// SyncACLs copies the source's ACLs. It does nothing unless both clusters have an authorizer.
func (s *Pass) SyncACLs(ctx context.Context) error {
	image := s.Host.Image()
	mi := image.Mirror(s.Mirror)
	if mi == nil || !s.authorizes {
		return nil
	}
	rules, err := config.CompileACLRules(config.MirrorValues(mi.Configs).List(config.MirrorACLInclude))
	if err != nil {
		return fmt.Errorf("%s %w", config.MirrorACLInclude, err)
	}
	if rules.Empty() {
		s.reportHeldACLs(nil, nil)
		return nil
	}
	read, err := s.Source.ACLs(ctx)
	if errors.Is(err, fetch.ErrSecurityDisabled) {
		return nil
	}
	if err != nil {
		return err
	}
	image = s.Host.Image() // a stop during the request would make the controller reject the changes
	plan := planACLs(s.Mirror, rules, image.ACLs(), sourceACLs(read))
	if err := checkApproved(mi); err != nil && len(plan.changes) > 0 {
		return err
	}
	for _, n := range plan.notes {
		if s.IsFirstOccurrence(n) {
			s.Log.Warn("skipping an invalid source ACL", zap.String("error", n))
		}
	}
	moved := newMoved(image, s.state.static)
	var changed []messages.ACL
	for _, c := range plan.changes {
		changed = append(changed, c.ACL)
	}
	moved.lookUp(ctx, s.state, changed)
	keep, rest, held := moved.protectACLs(s.Mirror, plan.changes)
	s.reportHeldACLs(held, moved.topics)
	if len(keep)+len(rest) == 0 {
		return moved.inUseErr
	}
	unconfirmed := s.confirmRemovals(ctx, &plan)
	keep, rest, _ = moved.protectACLs(s.Mirror, plan.changes)
	err = s.CheckSourceReachable(ctx, syncrun.TaskTimeout) // verify that the ACLs came from the expected cluster
	if err == nil {
		err = s.submitACLs(ctx, keep, moved.digest)
	}
	if err == nil {
		err = s.submitACLs(ctx, rest, moved.digest)
	}
	return errors.Join(moved.inUseErr, unconfirmed, err)
}

func (s *Pass) submitACLs(ctx context.Context, changes []messages.ACLChange, failedOver uint64) error {
	var errs []error
	for part := range syncrun.Chunks(changes, aclChunkSize, aclWeight) {
		cmd := messages.FollowACLs{Mirror: s.Mirror, Changes: part, Expect: s.Connection, FailedOver: failedOver}
		if err := s.Host.Submit(ctx, s.Who, cmd).Failure(); err != nil {
			errs = append(errs, err)
			continue
		}
		s.Log.Info("synced ACLs from the source", zap.Int("count", len(part)), aclsField("copied", part, false), aclsField("removed", part, true))
	}
	return errors.Join(errs...)
}

// confirmRemovals cancels each planned ACL removal unless every source broker confirms that the ACL
// is gone. The broker that listed the ACLs may lag and not know a new ACL yet, and removing a DENY
// rule even briefly would grant access.
func (s *Pass) confirmRemovals(ctx context.Context, plan *aclPlan) error {
	if plan.hasRemovals() && len(s.Brokers) == 0 {
		plan.cancelAllRemovals()
		return fmt.Errorf("%w: the source lists no brokers", errRemovalUnconfirmed)
	}
	for _, b := range s.Brokers {
		if !plan.hasRemovals() {
			return nil
		}
		read, err := s.Source.ACLsOf(ctx, b)
		if err != nil {
			plan.cancelAllRemovals()
			return fmt.Errorf("%w: broker %d: %w", errRemovalUnconfirmed, b.ID, err)
		}
		plan.cancelRemovals(sourceACLs(read))
	}
	return nil
}

var errRemovalUnconfirmed = errors.New("ACLs are not removed until all source brokers confirm their deletion")

func aclWeight(c messages.ACLChange) int {
	return (len(c.Name) + len(c.Principal) + len(c.Host)) / syncACLUnit
}

// aclsField returns a log field with the first few added or removed ACLs.
func aclsField(key string, changes []messages.ACLChange, gone bool) zap.Field {
	var out []string
	for _, c := range changes {
		if c.Gone == gone && len(out) < syncACLsShown {
			out = append(out, c.String())
		}
	}
	if out == nil {
		return zap.Skip()
	}
	return zap.Strings(key, out)
}

func sourceACLs(read []fetch.SourceACL) []messages.ACL {
	out := make([]messages.ACL, len(read))
	for i, a := range read {
		out[i] = a.ACL()
	}
	return out
}

type aclPlan struct {
	changes []messages.ACLChange // additions and removals, in the order in which they must be applied
	notes   []string             // reasons why ACLs were skipped
}

// planACLs decides which ACLs to copy and which to remove. An ACL is removed only if this mirror
// copied it, the mirror's ACL include rules still select it, and the source no longer has it. ACLs
// on cluster mirror resources are never synced.
func planACLs(mirror string, rules config.ACLRules, local []metadata.StoredACL, source []messages.ACL) aclPlan {
	var plan aclPlan
	now := make(map[messages.ACL]*metadata.StoredACL, len(local))
	for i := range local {
		now[local[i].ACL] = &local[i]
	}
	onSource := make(map[messages.ACL]bool, len(source))
	for _, a := range source {
		if onSource[a] {
			continue
		}
		onSource[a] = true
		if a.Type == messages.ACLClusterMirror || !rules.Match(a) {
			continue
		}
		if err := a.Check(); err != nil {
			plan.notes = append(plan.notes, fmt.Sprintf("%s: %v", a, err))
			continue
		}
		if current := now[a]; current == nil || len(current.Mirrors) > 0 && !slices.Contains(current.Mirrors, mirror) ||
			current.Review == messages.ACLKept && len(current.Mirrors) == 1 { // the source has granted it again
			plan.changes = append(plan.changes, messages.ACLChange{ACL: a})
		}
	}
	for i := range local {
		a := &local[i]
		if !onSource[a.ACL] && a.Type != messages.ACLClusterMirror && slices.Contains(a.Mirrors, mirror) && rules.Match(a.ACL) {
			plan.changes = append(plan.changes, messages.ACLChange{ACL: a.ACL, Gone: true})
		}
	}
	// Apply restrictions before grants, so that no intermediate state allows something that
	// neither the old nor the new ACLs allow.
	slices.SortFunc(plan.changes, func(a, b messages.ACLChange) int {
		return cmp.Or(cmp.Compare(grantsAccess(a), grantsAccess(b)), a.Compare(b.ACL))
	})
	return plan
}

// grantsAccess is a sort key: 1 for a change that widens access and 0 for one that restricts it.
func grantsAccess(c messages.ACLChange) int {
	if (c.Permission == messages.ACLAllow) != c.Gone {
		return 1
	}
	return 0
}

func (p *aclPlan) hasRemovals() bool {
	return slices.ContainsFunc(p.changes, func(c messages.ACLChange) bool { return c.Gone })
}

// cancelAllRemovals cancels all planned removals.
func (p *aclPlan) cancelAllRemovals() {
	p.changes = slices.DeleteFunc(p.changes, func(c messages.ACLChange) bool { return c.Gone })
}

// cancelRemovals cancels the planned removal of the given ACLs, which the source still has.
func (p *aclPlan) cancelRemovals(source []messages.ACL) {
	has := make(map[messages.ACL]bool, len(source))
	for _, a := range source {
		has[a] = true
	}
	p.changes = slices.DeleteFunc(p.changes, func(c messages.ACLChange) bool { return c.Gone && has[c.ACL] })
}
