package target

// A return has the plan of any target. This file has what differs: its topics get their configs only with their
// release, and their history is that of a failover to this cluster.

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/actors/controller"
	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// returnPlan is the part of a planner that only a return has.
type returnPlan struct {
	topics    []*metadata.Topic
	rehearsal bool // the topics have yet to fail over
	// removed is the mirror's previous return if that was removed before its release, and otherwise empty.
	removed    *metadata.Target
	configs    map[string]fetch.TopicConfigs // on the target
	epochs     map[string]messages.Epochs    // see [messages.AdoptedTopic].ByReturn
	copiedEnds map[string][]messages.CopiedEnd
	candidates []*candidate
	partitions partitionMap
}

// startReturn plans a return, and stores it if the request and the plan allow that.
func (s *Service) startReturn(
	ctx context.Context, who messages.Requester, req messages.TargetRequest, c choice,
) (none messages.TargetReport, _ error) {
	if err := controller.CheckNoReturn(s.node.Store.Image(), req.Mirror); err != nil {
		return none, err
	}

	req.Config = s.returnSettings(req)
	p, err := s.newPlanner(ctx, req, s.node.NewSurvey(plan.Return, req.Mirror))
	if err != nil {
		return none, err
	}
	defer p.Close()

	// The topics were chosen in c.image, so any later one has yet to join.
	p.report.Return = &messages.Return{PlannedAt: c.image.Offset(), Selection: req.Reverse.Topics}
	topics := c.topics
	p.selectReturned(topics)
	p.run(ctx, p.check)
	summary := &messages.ReversalReport{
		Kind:      messages.ReversalReturn,
		Follower:  p.report.Address,
		Topics:    guest.Names(topics),
		Rehearsal: p.isRehearsal(),
	}

	p.report.Reversal = summary
	if !mayProceed(req, p.report.Verdict) {
		return p.report, nil
	}

	var started messages.Target
	err = p.start(ctx, who, func(cmd messages.StartTarget) messages.Command {
		for _, row := range p.report.Partitions {
			cmd.Partitions = append(cmd.Partitions, row.Stored)
		}
		cmd.Exclude = req.Reverse.Exclude
		started = cmd.Target
		return cmd
	})
	if err != nil {
		return none, err
	}

	report := s.reportOf(ctx, started)
	summary.Done = true
	report.Reversal = summary
	return report, nil
}

// returnSettings returns the settings for a new return. If the request has at most an address, which defaults to the
// mirror's source, they are those with which the mirror has last fed that cluster. Without any, the mirror's own apply.
func (s *Service) returnSettings(req messages.TargetRequest) map[string]string {
	image := s.node.Store.Image()
	m := image.Mirror(req.Mirror)
	previous := image.Return(req.Mirror)
	address := req.Config[config.BootstrapServers]
	if m == nil || !hasOnlyAddress(req.Config) {
		return req.Config
	}

	toSource := namesSource(m, req.Config)
	hadSameAddress := previous != nil && previous.Address == address
	hadSameSource := previous != nil && toSource && previous.IsSource(m)
	if hadSameAddress || hadSameSource {
		// If they cannot be decrypted, the plan says which ones are missing.
		remembered, _ := s.node.StoredSettings(req.Mirror, true)
		if (toSource && len(remembered) > 0) || remembered[config.BootstrapServers] != "" {
			return remembered
		}
	}

	if !toSource {
		return req.Config
	}
	if kept := kraft.Kept(storedSettings(s.node, req.Mirror), kraft.KeptTarget); len(kept) > 0 && namesSource(m, kept) {
		return kept
	}
	return nil
}

func hasOnlyAddress(settings map[string]string) bool {
	return len(settings) == 0 || (len(settings) == 1 && settings[config.BootstrapServers] != "")
}

// namesSource reports whether the settings for a return have no address, or one of the mirror's source.
func namesSource(m *metadata.Mirror, settings map[string]string) bool {
	address := settings[config.BootstrapServers]
	named := &metadata.Mirror{Configs: map[string]string{config.BootstrapServers: address}}
	return address == "" || m.SharesSourceWith(named)
}

// selectReturned makes p the plan of a return of those selected topics that are suitable.
func (p *planner) selectReturned(selected []*metadata.Topic) {
	r := &returnPlan{removed: &metadata.Target{}, partitions: partitionMap{}}
	p.returning = r
	if previous := p.image.Return(p.req.Mirror); previous != nil && !previous.IsFenced() {
		r.removed = previous
	}

	found := &p.Survey.Selection
	for _, t := range selected {
		if err := controller.CheckReturnable(t); err != nil {
			reason := strings.TrimPrefix(err.Error(), messages.ErrInvalidRequest.Error()+": ")
			found.Ineligible = append(found.Ineligible, reason)
			continue
		}
		r.topics = append(r.topics, t)
		r.rehearsal = r.rehearsal || t.IsMirrored()
		if t.Mirror == "" {
			found.Joining = append(found.Joining, t.Name)
		}
	}

	names := guest.Names(selected)
	for _, t := range p.image.Topics() {
		switch _, isSelected := slices.BinarySearch(names, t.Name); {
		case isSelected, messages.IsInternalTopic(t.Name), t.IsMirrored(), t.IsWriteFenced():
		case t.Mirror == "":
			found.Unselected = append(found.Unselected, t.Name)
		case t.Mirror == p.req.Mirror:
			found.Staying = append(found.Staying, t.Name)
		}
	}
}

// plannedReturn returns what would be stored.
func (p *planner) plannedReturn() *metadata.Target {
	t := &metadata.Target{Target: p.report.Target, Partitions: p.returning.partitions}
	t.ClusterID = p.Description.ClusterID
	return t
}

func (p *planner) checkReturn(ctx context.Context, topics []*metadata.Topic) {
	p.checkLeftLocked()
	if p.Passed("the topics", p.readForReturn(ctx, topics)) {
		p.planTopics(ctx, topics)
		p.Passed("the changes of the target's topics", p.tryChanges(ctx))
		p.Passed("the logs", p.planPartitions(ctx))
		p.Passed("the groups", p.checkReturnedGroups(ctx))
		p.Passed("the ACLs and quotas", p.checkReturnedAccess(ctx))
	} else {
		p.Survey.Skip("the groups and the ACLs", "a comparison of the topics")
	}

	p.surveyUsers(missingOn(ctx, p.Cluster, returningUsers(p.Service, p.Settings, p.report.Target)))
	found := &p.Survey.Selection
	m := p.image.Mirror(p.req.Mirror)
	toSource := p.plannedReturn().IsSource(m)
	isExcluded := excludedBy(m)
	for _, t := range topics {
		if isExcluded(t) {
			found.Excluded = append(found.Excluded, t.Name)
		}
	}
	found.MirrorsBack = toSource

	if toSource && !p.isRehearsal() {
		p.findDeleted(m)
	}
}

// findDeleted finds the topics of the mirror's source whose copies may have been deleted here since the failover.
func (p *planner) findDeleted(m *metadata.Mirror) {
	selector, err := m.Patterns().Compile()
	if !p.Passed("the mirror's patterns", err) {
		return
	}

	found := &p.Survey.Selection
	view, _ := p.View.Snapshot()
	for _, name := range slices.Sorted(maps.Keys(view.Topics)) {
		switch {
		case !selector.Discovers(name) && !selector.SkipsAfterStop(name):
		case p.image.Topic(name) == nil:
			found.Absent = append(found.Absent, name)
		case p.returning.removed.Topic(p.image.Topic(name)).Name != "": // the target has its copy
		case slices.Contains(found.Unselected, name):
			found.Recreated = append(found.Recreated, name)
		}
	}
}

// checkOtherTarget refuses what keeps the guests of a mirror's standing target and of its return from running at once.
// Trying the listener does not tell, because the other guest may run on another node.
func (p *planner) checkOtherTarget() {
	other := p.image.Return(p.req.Mirror)
	if p.Survey.IsReturn() {
		other = p.image.Target(p.req.Mirror)
	}
	if !other.Runs() || p.Survey.Guest == nil {
		return
	}

	p.Survey.Guest.SharesCluster = other.ClusterID == p.Description.ClusterID
	stored, _ := p.StoredSettings(other.Mirror, other.Return != nil) // with an error, the other guest does not run
	theirs, _ := kraft.ParseSettings(stored, nil)
	for _, port := range portsOf(p.Settings.Listener) {
		if port != 0 && slices.Contains(portsOf(theirs.Listener), port) {
			p.Survey.Guest.ListenErr = fmt.Sprintf("the mirror's guest on %s has port %d; set another one in %s or %s",
				other.Address, port, kraft.GuestPort, kraft.GuestClientListeners)
		}
	}
}

func portsOf(l kraft.ListenerSettings) []int {
	ports := []int{l.Port}
	for _, e := range l.Clients {
		ports = append(ports, e.Port)
	}
	return ports
}

// checkLeftLocked finds the topics that a removed return may have left locked. The new one replaces what is stored
// about them, including their own configs.
func (p *planner) checkLeftLocked() {
	removed := p.returning.removed
	found := &p.Survey.Selection
	found.AbortedTarget = removed.Address
	names := guest.Names(p.returning.topics)
	for _, t := range removed.Topics {
		switch {
		case !removed.Abandoned && !slices.Contains(removed.Return.LeftLocked, t.Name):
		case removed.ClusterID == p.Description.ClusterID && slices.Contains(names, t.Name):
			found.Resumed = append(found.Resumed, t.Name)
		default:
			found.Forgotten = append(found.Forgotten, t.Name)
		}
	}
}

// checkReturnedGroups surveys the groups whose offsets are copied or kept.
func (p *planner) checkReturnedGroups(ctx context.Context) error {
	var both feed.ReturnGroups
	err := p.Retry(ctx, func() (err error) {
		both, err = readReturnGroups(ctx, p.Service, p.Cluster, p.plannedReturn())
		return err
	})
	if err != nil {
		return err
	}

	commits, kept := both.Merge(p.returning.partitions)
	if err := p.SurveyGroups(ctx, commits); err != nil || p.isRehearsal() {
		return err
	}

	for _, name := range kept {
		p.Survey.Groups = append(p.Survey.Groups, plan.Group{Name: name, OwnOffsets: true})
	}
	return nil
}
