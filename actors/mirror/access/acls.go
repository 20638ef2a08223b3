package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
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

// sourceAccess is the source's response to a request for its ACLs.
type sourceAccess struct {
	acls         []messages.ACL
	noAuthorizer bool
	unreadable   bool
	// topics has the mirror's sorted topics at the time of the request. acls may lack the ACLs of a topic that was
	// added later.
	topics []string
}

// SyncACLs reads the source's ACLs, and copies them if this cluster has an authorizer.
func (s *Pass) SyncACLs(ctx context.Context) error {
	image := s.Host.Image()
	mi := image.Mirror(s.Mirror)
	if mi == nil {
		return nil
	}
	rules, err := config.CompileACLRules(config.MirrorValues(mi.Configs).List(config.MirrorACLInclude))
	if err != nil {
		return fmt.Errorf("%s %w", config.MirrorACLInclude, err)
	}
	read, err := s.Source.ACLs(ctx)
	if isInconclusive(err, s.state.seen.Load().acls.isListed()) {
		return err
	}
	seen := &sourceAccess{
		acls:         sourceACLs(read),
		noAuthorizer: errors.Is(err, fetch.ErrSecurityDisabled),
		topics:       mirroredTopics(image, s.Mirror),
	}
	seen.unreadable = err != nil && !seen.noAuthorizer
	// After the copy, so that no ACL seems to be missing meanwhile.
	defer s.observe(func(o *observation) { o.acls = seen })
	var notes []protection.Finding
	switch {
	case rules.Empty(), seen.noAuthorizer:
	case !s.authorizes && (len(read) > 0 || fetch.IsDenied(err)):
		notes = []protection.Finding{{
			Kind: protection.KindACLNotEnforced,
			Text: "the source has ACLs, but this cluster has no authorizer, so every client can read the copy",
			Fix: "Set " + config.AuthorizerClass + " on the nodes. To accept this instead, set the mirror config " +
				config.MirrorACLInclude + " to an empty value.",
		}}
	case !s.authorizes:
	case seen.unreadable:
		notes = s.unreadable(protection.KindACLUnreadable, "ACLs cannot be copied", err, roles.Inventory,
			"Create the applications' ACLs here, and set the mirror config "+config.MirrorACLInclude+
				" to an empty value.")
	default:
		return s.copyACLs(ctx, mi, rules, read)
	}
	s.reportEchoes(nil)
	s.Findings.Set(syncrun.ACLs.String(), notes...)
	return nil
}

// isListed reports whether the source has returned its ACLs. a may be nil.
func (a *sourceAccess) isListed() bool { return a != nil && !a.noAuthorizer && !a.unreadable }

// isInconclusive reports whether a request has failed in a way that a retry may overcome. Otherwise the failure means
// that the source refuses the request. A managed service may refuse with any error, so an unknown error counts as a
// refusal unless the same request has succeeded before.
func isInconclusive(err error, succeededBefore bool) bool {
	refused := fetch.IsDenied(err) || errors.Is(err, fetch.ErrUnsupported) || errors.Is(err, fetch.ErrSecurityDisabled)
	if err == nil || refused {
		return false
	}
	return succeededBefore || fetch.IsTransient(err)
}

// mirroredTopics returns the sorted names of a mirror's topics that are not stopped.
func mirroredTopics(image *metadata.Image, mirror string) (names []string) {
	for _, t := range image.TopicsOfMirror(mirror) {
		if t.IsMirrored() {
			names = append(names, t.Name)
		}
	}
	return names
}

func (s *Pass) copyACLs(ctx context.Context, mi *metadata.Mirror, rules config.ACLRules, read []fetch.SourceACL) error {
	image := s.Host.Image() // a stop during the request would make the controller reject the changes
	source, echoes := splitEchoes(image, read)
	s.reportEchoes(slices.DeleteFunc(echoes, func(a messages.ACL) bool { return !rules.Match(a) }))
	plan := planACLs(s.Mirror, rules, image.ACLs(), source)
	plan.addRoutes(image, s.Mirror, rules, read)
	if len(plan.changes) > 0 && !s.isApproved(mi) {
		s.Findings.Set(syncrun.ACLs.String())
		return nil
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
	err := s.CheckSourceReachable(ctx, syncrun.TaskTimeout) // verify that the ACLs came from the expected cluster
	if err == nil {
		err = s.submitACLs(ctx, messages.FollowACLs{Changes: keep, FailedOver: moved.digest})
	}
	if err == nil {
		deletions := s.countDeletions(image, aclHolders(image, s.Mirror, slices.Concat(keep, rest)))
		err = s.submitACLs(ctx, messages.FollowACLs{Changes: rest, FailedOver: moved.digest, Deletions: deletions})
	}
	return errors.Join(moved.inUseErr, unconfirmed, err)
}

// submitACLs completes cmd, and submits it in parts.
func (s *Pass) submitACLs(ctx context.Context, cmd messages.FollowACLs) error {
	var errs []error
	cmd.Mirror = s.Mirror
	cmd.Expect = s.Connection
	for part := range syncrun.Chunks(cmd.Changes, aclChunkSize, aclWeight) {
		cmd.Changes = part
		if err := s.Host.Submit(ctx, s.Who, cmd).Failure(); err != nil {
			errs = append(errs, err)
			continue
		}
		s.Log.Info("synced ACLs from the source", zap.Int("count", len(part)), aclsField("copied", part, false),
			aclsField("removed", part, true))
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
	return (len(c.Name) + len(c.Principal) + len(c.Host) + len(c.Via)) / syncACLUnit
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

// splitEchoes separates the echoes from the source's other ACLs. An echo is an ACL that the source has copied from this
// cluster, and that has since been deleted here. See [messages.Route].
func splitEchoes(image *metadata.Image, read []fetch.SourceACL) (others, echoes []messages.ACL) {
	for _, a := range read {
		if a.Via.Has(image.ClusterID()) && image.ACL(a.ACL()) == nil {
			echoes = append(echoes, a.ACL())
		} else {
			others = append(others, a.ACL())
		}
	}
	return others, echoes
}

// echoPatience is how long the source may take to follow the deletion of an ACL here.
const echoPatience = 2 * time.Minute

// reportEchoes reports the echoes that the source still has after echoPatience. The source's own mirror of this cluster
// is then not working. That mirror would either delete them, or keep them for the applications that have moved there.
func (s *Pass) reportEchoes(echoes []messages.ACL) {
	now := s.Clock.Now()
	before := s.state.seen.Load().echoedSince
	since := map[messages.ACL]time.Time{}
	var risks []protection.Finding
	for _, a := range echoes {
		since[a] = cmp.Or(before[a], now)
		if len(risks) == 0 && now.Sub(since[a]) >= echoPatience {
			const text = " was deleted here, but the source's mirror of this cluster has not followed, so it is not " +
				"copied back; repair that mirror, or create the ACL here if applications need it"
			risks = append(risks, protection.Finding{
				Kind:        protection.KindACLUnsynced,
				Risk:        true,
				Text:        "the ACL " + a.String() + text,
				GenericText: "an ACL" + detailsHidden + text,
			})
		}
	}
	s.observe(func(o *observation) { o.echoedSince = since })
	s.Findings.Set("echoes", risks...)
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
		current := now[a]
		isOnlyOfOthers := current != nil && len(current.Mirrors) > 0 && !slices.Contains(current.Mirrors, mirror)
		isGrantedAgain := current != nil && current.Review == messages.ACLKept && len(current.Mirrors) == 1
		if current == nil || isOnlyOfOthers || isGrantedAgain {
			plan.changes = append(plan.changes, messages.ACLChange{ACL: a})
		}
	}
	for i := range local {
		a := &local[i]
		isRevoked := !onSource[a.ACL] && a.Type != messages.ACLClusterMirror && slices.Contains(a.Mirrors, mirror)
		if isRevoked && rules.Match(a.ACL) {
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

// addRoutes gives the changes the routes that the source reports, and adds one for each copied ACL whose route has
// changed.
func (p *aclPlan) addRoutes(image *metadata.Image, mirror string, rules config.ACLRules, read []fetch.SourceACL) {
	planned := map[messages.ACL]int{}
	for i, c := range p.changes {
		planned[c.ACL] = i
	}
	for _, a := range read {
		if i, found := planned[a.ACL()]; found {
			p.changes[i].Via = a.Via
			continue
		}
		stored := image.ACL(a.ACL())
		isRerouted := stored != nil && stored.Via != a.Via
		if !isRerouted || !slices.Contains(stored.Mirrors, mirror) || !rules.Match(stored.ACL) {
			continue
		}
		if c := (messages.ACLChange{ACL: stored.ACL, Review: stored.Review, Via: a.Via}); image.FollowACL(mirror, c,
			nil) != nil {
			p.changes = append(p.changes, c)
		}
	}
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
