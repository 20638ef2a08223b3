package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

// reversal works out what turning a mirror's target into its source would do.
type reversal struct {
	messages.ReversalReport
	node    *guest.Service
	mirrors Mirrors
	mirror  *metadata.Mirror
	former  *metadata.Target
	cmd     messages.ReverseMirror
	// keptSource and keptTarget are the settings for the next reversal.
	keptSource, keptTarget map[string]string
	dedicated              []string // see [kraft.KeptDedicated]

	source   *kraft.Cluster
	onSource map[string]fetch.SourceTopic
	configs  map[string]fetch.TopicConfigs // on the new source
	topics   []*metadata.Topic             // as they are after the reversal
	grants   feed.Grants                   // the new source's ACLs, quotas and group configs
	survey   *plan.Survey
}

// isReversedSource reports whether the settings of a request lead to a cluster that a reversal has made the source.
// This happens when a mirrors file still declares that cluster as the target.
func isReversedSource(image *metadata.Image, req messages.TargetRequest) bool {
	named := &metadata.Mirror{Configs: map[string]string{config.BootstrapServers: req.Config[config.BootstrapServers]}}
	return metadata.WasReversed(image.TopicsOfMirror(req.Mirror)) && image.Mirror(req.Mirror).SharesSourceWith(named)
}

// reverse plans a reversal, and stores it if the request and the plan allow that. isDone means that the mirror has its
// new source, and lacks only the target.
func (s *Service) reverse(
	ctx context.Context, who messages.Requester, req messages.TargetRequest, isDone bool,
) (none messages.TargetReport, _ error) {
	image := s.node.Store.Image()
	m := image.Mirror(req.Mirror)
	former := image.Target(req.Mirror)
	stored, err := metadata.OpenTargetSettings(s.node.Secrets, m)
	if err != nil {
		return none, err
	}

	kept, err := s.settingsOfFollower(m, stored, isDone)
	if err != nil {
		return none, err
	}

	namesOnlyKept := maps.Equal(req.Config, map[string]string{config.BootstrapServers: kept[config.BootstrapServers]})
	if len(req.Config) == 0 || namesOnlyKept {
		req.Config = kept
	}
	switch {
	case isDone:
		return s.finishReversal(ctx, who, req, m)
	case former == nil:
		return none, fmt.Errorf("%w: mirror %s has no target, so there is nothing to reverse; "+
			"to fail back from this cluster, see docs/README.md#which-command",
			messages.ErrResourceNotFound, req.Mirror)
	}

	r, err := s.newReversal(ctx, req, stored)
	if err != nil {
		return none, err
	}
	defer r.source.Close()

	r.cmd.Principal = who.Principal
	r.check(ctx, req.Action == messages.TargetAdd)
	if promoted := r.survey.Reversal.Promoted; len(promoted) > 0 {
		if verdict, _ := plan.Report(r.survey); mayProceed(req, verdict) {
			if err := s.finishPromotion(ctx, who, former, promoted); err != nil {
				return none, err
			}
			return s.reverse(ctx, who, req, false)
		}
	}

	if req.Reverse.NoTarget || len(r.topics)+len(r.cmd.Deleted) == 0 {
		return r.withoutTarget(ctx, who, req)
	}

	p, err := s.newPlanner(ctx, req, r.survey)
	if err != nil {
		return none, err
	}
	defer p.Close()

	p.reversal = r
	p.run(ctx, p.check)
	p.report.Reversal = &r.ReversalReport
	if !mayProceed(req, p.report.Verdict) {
		return p.report, nil
	}
	if err := p.start(ctx, who, r.command); err != nil {
		return none, err
	}
	return s.finishReversal(ctx, who, req, s.node.Store.Image().Mirror(req.Mirror))
}

// settingsOfFollower returns the default settings for the cluster that a reversal makes the target: those with which it
// was last fed, or else those with which the mirror has read it.
func (s *Service) settingsOfFollower(
	m *metadata.Mirror, stored map[string]string, isDone bool,
) (map[string]string, error) {
	if isDone {
		return kraft.WithKept(stored, nil, nil), nil
	}
	if kept := kraft.Kept(stored, kraft.KeptTarget); len(kept) > 0 {
		return kept, nil
	}
	configs, err := metadata.OpenConfigs(s.node.Secrets, messages.ResourceClusterMirror, m.Name, m.Configs)
	return connectionOf(configs), err
}

// finishReversal handles a mirror that has its new source. It adds the target if an earlier request has left that out.
func (s *Service) finishReversal(
	ctx context.Context, who messages.Requester, req messages.TargetRequest, m *metadata.Mirror,
) (report messages.TargetReport, err error) {
	switch t := s.node.Store.Image().Target(req.Mirror); {
	case m == nil:
		err = fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.Mirror)
	case t.Feeds():
		report = s.report(ctx, req.Mirror)
	case len(req.Config) == 0:
		err = fmt.Errorf("%w: mirror %s has been reversed without a target; name one with --target or --target-config",
			messages.ErrInvalidRequest, req.Mirror)
	default:
		report, err = s.add(ctx, who, req)
	}
	if err == nil {
		report.Reversal = &messages.ReversalReport{Source: m.Configs[config.BootstrapServers], Done: true}
	}
	return report, err
}

// newReversal chooses the settings for the new source. The caller must close r.source unless there is an error.
func (s *Service) newReversal(
	ctx context.Context, req messages.TargetRequest, stored map[string]string,
) (*reversal, error) {
	image := s.node.Store.Image()
	r := &reversal{
		node:       s.node,
		mirrors:    s.config.Mirrors,
		mirror:     image.Mirror(req.Mirror),
		former:     image.Target(req.Mirror),
		keptTarget: kraft.WithKept(stored, nil, nil),
	}

	if _, err := messages.CompilePatterns(req.Reverse.Exclude); err != nil {
		return nil, err
	}

	configs, err := metadata.OpenConfigs(s.node.Secrets, messages.ResourceClusterMirror, req.Mirror, r.mirror.Configs)
	if err != nil {
		return nil, err
	}

	r.keptSource = connectionOf(configs)
	r.cmd = messages.ReverseMirror{
		Mirror:    req.Mirror,
		TargetID:  r.former.ID,
		Exclude:   req.Reverse.Exclude,
		SourceIDs: map[string]messages.TopicID{},
	}
	earlier := &metadata.Mirror{Configs: kraft.Kept(stored, kraft.KeptSource)}
	next := &metadata.Mirror{Configs: map[string]string{config.BootstrapServers: r.former.Address}}
	switch {
	case len(req.Reverse.SourceConfig) > 0:
		r.cmd.Source = connectionOf(req.Reverse.SourceConfig)
	case earlier.SharesSourceWith(next):
		r.cmd.Source = earlier.Configs
	default:
		r.cmd.Source = connectionOf(r.keptTarget)
	}

	r.Source = r.cmd.Source[config.BootstrapServers]
	if r.Source == "" {
		return nil, fmt.Errorf("%w: give the mirror's settings for %s with --mirror-config, including %s",
			messages.ErrInvalidRequest, r.former.Address, config.BootstrapServers)
	}

	r.dedicated = dedicatedClusters(stored, r.former)
	r.survey = s.node.NewSurvey(plan.Reverse, req.Mirror)
	r.survey.SourceID = r.former.ClusterID
	r.survey.Reversal = &plan.Reversal{
		Source:       r.Source,
		FormerSource: r.mirror.Configs[config.BootstrapServers],
		GuestPresent: r.former.Runs(),
	}
	r.source, err = kraft.NewCluster(ctx, r.cmd.Source, s.node.Log)
	return r, err
}

func connectionOf(settings map[string]string) map[string]string {
	connection := maps.Collect(maps.All(settings))
	maps.DeleteFunc(connection, func(key, _ string) bool { return !config.ReachesSource(key) })
	return connection
}

// fail adds a request that has failed to the survey.
func (r *reversal) fail(format string, args ...any) {
	r.survey.Failures = append(r.survey.Failures, plan.Failure{Err: fmt.Sprintf(format, args...)})
}

// check selects the topics to reverse, and reads their metadata from the new source.
func (r *reversal) check(ctx context.Context, proceeds bool) {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	topics := r.checkLocal(ctx, proceeds)
	if len(topics) == 0 && !r.Rehearsal {
		return
	}
	if err := r.readHandovers(ctx, topics); err != nil {
		r.fail("this cluster cannot read where the topics stood when they moved; see kagami status: %s", err)
	}
	if err := r.readSource(ctx, topics); err != nil {
		r.topics = nil
		r.fail("the new source %s cannot be read; repair it, or give other settings with --mirror-config: %s",
			r.Source, err)
	}
}

// checkLocal returns the topics to reverse.
func (r *reversal) checkLocal(ctx context.Context, proceeds bool) (topics []*metadata.Topic) {
	image := r.node.Store.Image()
	found := r.survey.Reversal
	positions := locate.Excluding(image, r.mirror.Name, r.cmd.Exclude)
	for _, t := range image.TopicsOfMirror(r.mirror.Name) {
		switch p := positions[t.Name]; {
		case p.NeedsSource():
			found.Remaining = append(found.Remaining, t.Name)
		case p.Has(cycle.Retired), p.State.Writes() != cycle.Target:
			continue
		case p.State == cycle.Promoted:
			found.Promoted = append(found.Promoted, t.Name)
		default:
			found.Moved = append(found.Moved, t.Name)
		}
		topics = append(topics, t)
	}

	r.Rehearsal = !proceeds && r.former.Feeds() && len(found.Moved)+len(found.Promoted) == 0
	found.Rehearsal = r.Rehearsal
	if found.IsPremature() {
		return nil
	}

	found.HasPromoted = slices.ContainsFunc(topics, r.isPromoted)
	found.Stopping = findStopping(ctx, r.node, found.Moved)
	return topics
}

func (r *reversal) readSource(ctx context.Context, topics []*metadata.Topic) error {
	cluster, err := r.source.Topics(ctx, nil)
	if err != nil {
		return err
	}
	if cluster.ID == "" {
		return errors.New("it reports no cluster ID")
	}

	found := r.survey.Reversal
	found.FoundID = cluster.ID
	if found.FoundID != r.former.ClusterID {
		return nil
	}

	configs, err := r.source.TopicConfigs(ctx, guest.Names(topics))
	if err != nil {
		return err
	}

	r.onSource = cluster.Topics
	r.configs = configs
	if err := r.findDeleted(ctx, topics); err != nil {
		return err
	}

	for _, t := range topics {
		switch there, exists := cluster.Topics[t.Name]; {
		case slices.Contains(found.Deleted, t.Name):
		case !exists || there.Err != nil || configs[t.Name].Err != nil:
			found.Missing = append(found.Missing, t.Name)
		case len(there.Partitions) < len(t.Partitions):
			found.Shrunk = append(found.Shrunk, t.Name)
		default:
			r.limitToPromotion(ctx, t)
			r.topics = append(r.topics, r.reversed(t, there, configs[t.Name]))
			r.cmd.SourceIDs[t.Name] = there.ID
		}
	}

	selector, err := r.mirror.Patterns().Restart(guest.Names(topics)).Retire(r.cmd.Exclude).Compile()
	if err != nil {
		return err
	}

	image := r.node.Store.Image()
	r.Selected = slices.DeleteFunc(slices.Sorted(maps.Keys(cluster.Topics)), func(name string) bool {
		isNew := selector.Discovers(name) && image.Topic(name) == nil
		return !isNew && !slices.Contains(found.Deleted, name)
	})
	return r.readGrants(ctx)
}

// findDeleted finds the moved topics that have been deleted on the new source. It asks for them by name, because a list
// of all topics also lacks those that the user may not describe.
func (r *reversal) findDeleted(ctx context.Context, topics []*metadata.Topic) error {
	named, err := r.source.Topics(ctx, guest.Names(topics))
	if err != nil {
		return err
	}

	for _, t := range topics {
		there, isListed := r.onSource[t.Name]
		isGone := !isListed && fetch.IsUnknownTopic(named.Topics[t.Name].Err)
		isRecreated := !there.ID.IsZero() && there.ID != r.former.Topic(t).TargetID
		if (isGone || isRecreated) && !r.Rehearsal {
			r.cmd.Deleted = append(r.cmd.Deleted, t.Name)
		}
	}

	r.cmd.AtMillis = r.node.Clock.Now().UnixMilli()
	r.survey.Reversal.Deleted = r.cmd.Deleted
	return nil
}

// reversed returns a topic as the mirror will have it.
func (r *reversal) reversed(
	local *metadata.Topic, there fetch.SourceTopic, configs fetch.TopicConfigs,
) *metadata.Topic {
	t := *local
	t.Start = r.former.StartAfterReversal(local, there.ID, r.cmd.Handovers[local.Name])
	t.Partitions = make([]metadata.Partition, len(there.Partitions))
	if !r.Rehearsal { // in a rehearsal, the topic's configs on the new source still include the lock
		t.Configs = maps.Collect(maps.All(configs.Overrides))
		maps.DeleteFunc(t.Configs, func(key, _ string) bool {
			return config.StandbyDecides(r.mirror.Configs, key) || config.Topic().Lookup(key) == nil
		})
		for key, value := range local.Configs { // the local values of these stay, and reach the new target
			if config.CopyExcluded(r.mirror.Configs, key) && config.ControlsCleanup(key) {
				t.Configs[key] = value
			}
		}
	}
	return &t
}

func (r *reversal) readGrants(ctx context.Context) (err error) {
	r.grants = copiedGrants(r.node.Store.Image(), r.mirror.Name) // group configs cannot be listed
	maps.DeleteFunc(r.grants.Settings, func(s messages.Setting, _ messages.SettingValue) bool {
		return s.Kind == messages.SettingQuota
	})
	if !r.node.HasAuthorizer() {
		return nil
	}
	if r.grants.ACLs, err = guest.ReadACLs(ctx, r.source); err != nil && !errors.Is(err, fetch.ErrSecurityDisabled) {
		return err
	}

	quotas, err := r.source.Quotas(ctx)
	maps.Copy(r.grants.Settings, quotas)
	if fetch.IsDenied(err) { // the mirror does not get them either
		return nil
	}
	return err
}

// readRanges returns the offsets of partitions on the new source, in order.
func (r *reversal) readRanges(ctx context.Context, partitions []messages.TopicPartition) (ranges []kraft.Range) {
	var leaders []kraft.Replica
	for _, tp := range partitions {
		there := r.onSource[tp.Topic]
		broker := int32(there.Partitions[tp.Partition].Leader.ID)
		leaders = append(leaders, kraft.Replica{TopicPartition: tp, TopicID: there.ID, Broker: broker})
	}
	found := r.source.Readable(ctx, leaders)
	for _, leader := range leaders {
		ranges = append(ranges, found[leader])
	}
	return ranges
}

// openLog prepares a for a comparison with the new source's log in place of the local one, and returns a reader for
// that log.
func (r *reversal) openLog(ctx context.Context, a *feed.Adoption, offsets kraft.Range) (feed.LocalReader, error) {
	log, err := hostLog(ctx, r.source, offsets)
	a.Log.Start = log.Start
	a.Log.End = log.End
	return func(offset int64) ([]byte, error) {
		read, err := log.Read(offset, 1)
		_, first, _, invalid := batch.Next(read)
		if err = cmp.Or(err, invalid); err == nil {
			first, _, err = feed.Rewrite(a.Stored, first)
		}
		return first, err
	}, err
}

func (r *reversal) command(next messages.StartTarget) messages.Command {
	next.Settings = kraft.WithKept(next.Settings, r.keptSource, r.keptTarget)
	keepDedicated(next.Settings, r.dedicated)
	r.cmd.Next = next
	return r.cmd
}

// withoutTarget handles a reversal that leaves this cluster as the standby, or whose target cannot be checked.
func (r *reversal) withoutTarget(
	ctx context.Context, who messages.Requester, req messages.TargetRequest,
) (messages.TargetReport, error) {
	report := messages.TargetReport{
		Target:   messages.Target{Mirror: req.Mirror},
		Node:     messages.NoNode,
		Reversal: &r.ReversalReport,
	}
	report.Verdict, report.Notes = plan.Report(r.survey)
	if !mayProceed(req, report.Verdict) {
		return report, nil
	}
	err := r.node.Apply(ctx, who, r.command(messages.StartTarget{Settings: req.Config})).Err
	r.Done = err == nil
	return report, err
}

func (p *planner) isRehearsal() bool {
	rehearsesReversal := p.reversal != nil && p.reversal.Rehearsal
	rehearsesReturn := p.returning != nil && p.returning.rehearsal
	return rehearsesReversal || rehearsesReturn
}

// findTaken finds the new source's topics that would be mirrored, but whose names are taken on the new target.
// A topic that was deleted and created again must not hold up the protection of the others, so the status reports it.
func (p *planner) findTaken() {
	p.Survey.Reversal.Taken = slices.DeleteFunc(slices.Clone(p.reversal.Selected), func(name string) bool {
		_, exists := p.View.Topic(name)
		return !exists || slices.Contains(p.req.Replace, name) || slices.Contains(p.reversal.cmd.Deleted, name)
	})
}
