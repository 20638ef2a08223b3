package target

// This file reads what decides a return's ACLs, quotas and group configs. Either cluster may change while a return
// runs, so that happens for the plan, repeatedly until writes are paused, and once more when they are changed.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

// readReturn reads both clusters of the return r.target.
func (r accessReader) readReturn(ctx context.Context, policy guest.Policy) (a feed.ReturnAccess, err error) {
	image := r.node.Store.Image()
	a = localAccess(image, r.target, r.node.HasAuthorizer())
	a.MayAllowEveryone = policy.MayAllowEveryone
	a.OtherTopics = ownTopics(r.view, r.target)

	copied := a.Source
	r.source = &feed.Grants{ACLs: slices.Concat(copied.ACLs, a.Local.ACLs)}
	a.AccessViews, err = r.read(ctx, slices.Sorted(slices.Values(slices.Concat(a.Fed, a.Mirrored))))
	a.Source = copied
	a.Transactional = a.Fed // any of them may have transactions
	return a, err
}

// localAccess returns the fields of a [feed.ReturnAccess] that this cluster's metadata gives for the return t.
func localAccess(image *metadata.Image, t *metadata.Target, hasAuthorizer bool) (a feed.ReturnAccess) {
	source := image.SourceOf(t.Mirror)
	a.Target = t.Target
	for _, local := range image.Topics() {
		switch stored := t.Topic(local); {
		case stored.Name != "":
			a.Fed = append(a.Fed, local.Name)
			if local.Mirror != "" && t.Adoption(local.Name, stored.TargetID) != nil {
				a.FailedOver = append(a.FailedOver, local.Name)
			}
		case local.IsMirrored() && image.SourceOf(local.Mirror) == t.ClusterID:
			a.Mirrored = append(a.Mirrored, local.Name)
		}
	}
	if m := image.Mirror(t.Mirror); m != nil && m.State.Revoked != nil {
		a.Revoked = *m.State.Revoked
	}

	for _, acl := range image.ACLs() {
		switch {
		case !hasAuthorizer:
		case image.HasSource(acl.Mirrors, source):
			a.Source.ACLs = append(a.Source.ACLs, acl.ACL)
		case !acl.IsCopied():
			a.Local.ACLs = append(a.Local.ACLs, acl.ACL)
		case len(acl.Mirrors) == 0:
			a.Orphaned = append(a.Orphaned, acl.ACL)
		}
	}

	a.Source.Settings = fetch.Settings{}
	a.Local.Settings = fetch.Settings{}
	for setting, value := range metadata.ClientSettings(image) {
		switch owners := image.Owners(setting).Mirrors; {
		case image.HasSource(owners, source):
			a.Source.Settings[setting] = value
		case len(owners) == 0:
			a.Local.Settings[setting] = value
		}
	}
	return a
}

// checkReturnedAccess adds what the switchover would change in the target's ACLs and quotas to the survey.
func (p *planner) checkReturnedAccess(ctx context.Context) error {
	t := p.plannedReturn()
	if !t.IsSource(p.image.Mirror(t.Mirror)) { // the source's users are those of the applications
		p.noteOwnUsers(ctx)
		t.OwnUsers = p.report.OwnUsers
	}
	view, _ := p.View.Snapshot()
	access, err := accessReader{node: p.Service, conn: p.Connection, view: view, target: t}.readReturn(ctx, p.Policy)
	if err != nil {
		return err
	}

	changes := access.Plan()
	p.surveyAccess(access.Access, changes.AccessPlan, tenantTopics(p.image, view, t))
	found := &p.Survey.Access
	found.Enforced = found.Enforced && len(t.Adopted) == 0
	found.OwnDenials = describeACLs(changes.OwnDenials)
	found.Created = describeACLs(changes.Create)
	found.Deleted = describeACLs(changes.Delete)
	for _, setting := range slices.SortedFunc(maps.Keys(changes.Settings), messages.Setting.Compare) {
		if changes.Settings[setting] == nil {
			found.Deleted = append(found.Deleted, setting.String())
		}
	}
	found.HasCopies = t.Dedicated || len(found.Created)+len(found.Changed)+len(found.Withheld) > 0
	found.LeavesOpen = changes.LeavesOpen
	found.Partial = len(access.Mirrored) > 0
	return nil
}

func (r *run) planReturnedAccess(ctx context.Context, policy guest.Policy) (feed.ReturnAccessPlan, error) {
	view, _ := r.view.Snapshot()
	access, err := accessReader{node: r.node, conn: r.conn, view: view, target: r.stored()}.readReturn(ctx, policy)
	if err != nil {
		return feed.ReturnAccessPlan{}, fmt.Errorf("read the target's ACLs and quotas: %w", err)
	}
	return access.Plan(), nil
}

// comparison is the result of comparing the ACLs, quotas and users of a return's two clusters.
type comparison struct {
	began    time.Time
	findings []protection.Finding
}

// compareClusters returns what would harm the applications on the target, and has the status show it.
func (r *run) compareClusters(ctx context.Context) ([]protection.Finding, error) {
	c := comparison{began: r.node.Clock.Now()}
	policy, err := r.readPolicy(ctx)
	if err != nil {
		return nil, err
	}
	changes, err := r.planReturnedAccess(ctx, policy)
	if err != nil {
		return nil, err
	}

	c.findings = slices.Concat(changes.DescribeFences(r.stored().Address), changes.Status(),
		r.compareReturningUsers(ctx))
	r.observe(func(o *observations) {
		if !c.began.Before(o.compared.began) {
			o.compared = c
		}
	})
	return c.findings, ctx.Err()
}

// unwaivedRisks returns those of the findings that are risks despite the mirror's waivers.
func (r *run) unwaivedRisks(findings []protection.Finding) []protection.Finding {
	m := cmp.Or(r.node.Store.Image().Mirror(r.first.Mirror), &metadata.Mirror{})
	waivers := protection.Waivers(config.MirrorValues(m.Configs).List(config.MirrorChecksWaived))
	return slices.DeleteFunc(waivers.Apply(slices.Clone(findings)), func(f protection.Finding) bool { return !f.Risk })
}

func (r *run) checkReturn(ctx context.Context, a *feed.CheckReturn) error {
	findings, err := r.compareClusters(ctx)
	if err == nil {
		err = kraft.SplitByTopic(r.conn.Controller.SetConfigs(ctx, a.Configs, true), a.Fail)
	}
	if err != nil || !a.SwitchesOver {
		return err
	}
	if fence, found := protection.Find(r.unwaivedRisks(findings), protection.KindACLStandbyDenies); found {
		return errors.New(fence.Text)
	}
	_, _, err = r.planGroups(ctx, nil)
	return err
}

// copyAccess fails only if another attempt may succeed. The target accepts writes by now, so a refusal is a note.
func (r *run) copyAccess(ctx context.Context, a *feed.CopyAccess) error {
	policy, _ := r.readPolicy(ctx) // settings that cannot be read count as the unsafe case
	changes, err := r.planReturnedAccess(ctx, policy)
	if err == nil {
		err = r.changeAccess(ctx, &feed.ChangeAccess{
			Create: changes.Create, Delete: changes.Delete, Settings: changes.Settings,
		})
	}

	denials := slices.DeleteFunc(changes.Create, func(acl messages.ACL) bool {
		return acl.Permission != messages.ACLDeny || messages.IsInternalTopic(acl.Name)
	})
	if len(denials) > 0 {
		a.Notes = append(a.Notes, "these DENY ACLs have followed the topics; delete those on the target that only "+
			"kept the applications away from Kagami: "+messages.ShortList(describeACLs(denials)))
	}
	if err == nil {
		a.Delivered = changes.Delivered
		return nil
	}

	const incomplete = "the target is writable, but its ACLs or quotas may be incomplete"
	a.Notes = append(a.Notes, incomplete+"; compare them with Kagami's before you run kagami reverse: "+
		kraft.Explain(err))
	if targets.IsRefusal(err) || errors.Is(err, targets.ErrDenied) {
		return nil
	}
	return fmt.Errorf("%s: %w", incomplete, err)
}
