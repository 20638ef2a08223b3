package target

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/actors/controller"
	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/internal/invariant"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// planner surveys the clusters for a new target, and works out what would be stored.
type planner struct {
	*guest.Plan
	mirrors Mirrors
	req     messages.TargetRequest
	image   *metadata.Image
	report  messages.TargetReport
	copies  []messages.CopyChange // the target's ACLs, quotas and group configs that are adopted
	partial map[string]bool       // the adopted topics that an earlier feed has left incomplete
	// replaced has the target's topics that are locked like adopted ones, and then replaced.
	replaced []messages.AdoptedTopic
	// reversal is nil unless the plan also gives the mirror another source.
	reversal *reversal
	// returning is nil unless the target is a return.
	returning *returnPlan
}

// newPlanner returns a planner with a client of the target's brokers. The caller must close it unless there is an
// error.
func (s *Service) newPlanner(
	ctx context.Context, req messages.TargetRequest, survey *plan.Survey,
) (_ *planner, err error) {
	if req.Config[config.BootstrapServers] == "" && !survey.IsReturn() {
		return nil, fmt.Errorf("%w: name the target with --target HOST:PORT, or with %s in its settings",
			messages.ErrInvalidRequest, config.BootstrapServers)
	}

	p := &planner{mirrors: s.config.Mirrors, req: req, image: s.node.Store.Image(), partial: map[string]bool{}}
	survey.LockOutWriters = req.LockOutWriters
	if p.Plan, err = s.node.NewPlan(ctx, survey, req.Config); err != nil {
		return nil, err
	}

	p.report.Node = messages.NoNode
	p.report.Target = req.ApplyTo(messages.Target{Mirror: req.Mirror, Address: p.Cluster.Address})
	return p, nil
}

// reconnect is newPlanner with the stored settings of the mirror's standing target t.
func (s *Service) reconnect(ctx context.Context, req messages.TargetRequest, t *metadata.Target) (*planner, error) {
	survey := s.node.NewSurvey(plan.Reconnect, t.Mirror)
	survey.Fed = &t.Target
	req.Config = kraft.WithKept(storedSettings(s.node, t.Mirror), nil, nil)
	return s.newPlanner(ctx, req, survey)
}

// run calls check, and completes the report.
func (p *planner) run(ctx context.Context, check func(context.Context)) {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.PlanTimeout, messages.ErrTimedOut)
	defer cancel()
	check(ctx)
	p.checkOtherTarget()
	p.report.ClusterID = p.Description.ClusterID
	p.report.Controllers = p.Settings.Controllers
	p.report.Guest = p.Guest
	p.Survey.Access.OtherAuthorizer = p.Policy.OtherAuthorizer
	p.report.Verdict, p.report.Notes = plan.Report(p.Survey)
}

// mayProceed reports whether the request asks for more than a plan, and accepts what the plan has found.
func mayProceed(req messages.TargetRequest, found messages.Verdict) bool {
	return req.Action == messages.TargetAdd && found.Allows(req.AcceptRisks, req.AcceptDataLoss)
}

// start locks the topics that are adopted, and stores the target with the command that wrap returns.
func (p *planner) start(
	ctx context.Context, who messages.Requester, wrap func(messages.StartTarget) messages.Command,
) error {
	cmd := messages.StartTarget{Target: p.report.Target, Settings: p.Given, Copies: p.copies}
	cmd.Target.ID = messages.NewTopicID().String()
	cmd.Target.Principal = who.Principal
	cmd.Target.Notes = nil
	err := p.lockAdopted(ctx)
	if err == nil {
		invariant.Reached("target.lock.after")
		err = p.Apply(ctx, who, wrap(cmd)).Err
	}
	if err != nil && len(p.report.Adopted)+len(p.replaced) > 0 {
		return fmt.Errorf("%w; the target's topics may be locked already, so repeat the command, "+
			"or unlock them with kagami target promote --accept-data-loss", err)
	}
	return err
}

// storedSettings returns nothing if the settings cannot be decrypted. The next reversal then asks the operator for
// them.
func storedSettings(node *guest.Service, mirror string) map[string]string {
	stored, _ := node.StoredSettings(mirror, false)
	return stored
}

// withKept returns a target's settings together with the settings that the mirror has kept for its next reversal.
func (s *Service) withKept(mirror string, settings map[string]string) map[string]string {
	stored := storedSettings(s.node, mirror)
	settings = kraft.WithKept(settings, kraft.Kept(stored, kraft.KeptSource), kraft.Kept(stored, kraft.KeptTarget))
	keepDedicated(settings, dedicatedClusters(stored, nil))
	return settings
}

// dedicatedClusters returns the IDs of the clusters that were dedicated to a mirror when it last fed them. latest is
// its latest target, or nil.
func dedicatedClusters(stored map[string]string, latest *metadata.Target) []string {
	ids := messages.ParseList(stored[kraft.KeptDedicated])
	if latest == nil {
		return ids
	}
	ids = slices.DeleteFunc(ids, func(id string) bool { return id == latest.ClusterID })
	if latest.Dedicated {
		ids = append(ids, latest.ClusterID)
	}
	return ids
}

func keepDedicated(settings map[string]string, ids []string) {
	if len(ids) > 0 {
		settings[kraft.KeptDedicated] = strings.Join(ids, ",")
	}
}

// add plans a new target, and stores it if the request and the plan allow that.
func (s *Service) add(
	ctx context.Context, who messages.Requester, req messages.TargetRequest,
) (none messages.TargetReport, _ error) {
	image := s.node.Store.Image()
	if err := controller.CheckAddTarget(image, req.Mirror); err != nil {
		return none, err
	}
	if len(image.TopicsOfMirror(req.Mirror)) == 0 {
		return none, fmt.Errorf("%w: mirror %s has no topics yet, so the target cannot be checked; see kagami status",
			messages.ErrUnknownTopicOrPartition, req.Mirror)
	}

	operation := plan.Add
	if req.Reverse != nil {
		operation = plan.Reverse
	}
	p, err := s.newPlanner(ctx, req, s.node.NewSurvey(operation, req.Mirror))
	if err != nil {
		return none, err
	}
	defer p.Close()

	p.run(ctx, p.check)
	if !mayProceed(req, p.report.Verdict) {
		return p.report, nil
	}

	err = p.start(ctx, who, func(cmd messages.StartTarget) messages.Command {
		cmd.Settings = s.withKept(req.Mirror, cmd.Settings)
		return cmd
	})
	if err != nil {
		return none, err
	}
	return s.report(ctx, req.Mirror), nil
}

func (p *planner) check(ctx context.Context) {
	topics := p.selectTopics()
	names := guest.Names(topics)
	reachable, connected := p.Inspect(ctx, names)
	if reachable && !connected {
		p.Survey.Skip("the guest's listener, the topics, the groups and the ACLs", "access to the controllers")
	}
	if !connected {
		return
	}

	if p.reversal != nil && p.reversal.former.Runs() { // the running guest may have the ports
		p.Settings.Listener = withFreePorts(p.Settings.Listener, true)
	}
	p.PlanGuest(ctx)
	view, _ := p.View.Snapshot()
	p.report.ReplicationFactor = feed.ReplicationFactor(p.report.Target, view, p.Policy.DefaultReplicas())
	if p.req.Reverse != nil && p.req.Dedicated == nil {
		p.report.Dedicated = p.isDedicatedByDefault(view)
	}
	if p.returning != nil {
		p.checkReturn(ctx, topics)
		return
	}

	p.planTopics(ctx, topics)
	p.Passed("the groups", p.checkGroups(ctx, names))
	p.Passed("the ACLs and quotas", p.checkAccess(ctx, names))
	if p.reversal != nil { // the status compares the users once the mirror has its new source
		p.findTaken()
		return
	}

	p.surveyUsers(new(userCheck).findMissing(ctx, p.Service, p.Cluster, p.req.Mirror))
}

// surveyUsers adds the SCRAM users that cannot log in to the target to the survey. They are not copied, because Kafka's
// admin API needs the password.
func (p *planner) surveyUsers(missing []string, err error) {
	p.Survey.Users.Missing = missing
	if err != nil {
		p.Survey.Users.Err = err.Error()
	}
}

// isDedicatedByDefault returns the choice that the target had when it was last fed. It is also dedicated if it has no
// topics at all, because it then replaces the former source, and gets the ACLs that this had.
func (p *planner) isDedicatedByDefault(view *kraft.Snapshot) bool {
	previous := p.image.Return(p.req.Mirror)
	if p.returning != nil && previous != nil && !previous.IsFenced() && previous.ClusterID == p.Description.ClusterID {
		return previous.Dedicated
	}
	if len(ownTopics(view, &metadata.Target{})) == 0 {
		return true
	}
	dedicated := dedicatedClusters(storedSettings(p.Service, p.req.Mirror), p.image.Target(p.req.Mirror))
	return slices.Contains(dedicated, p.Description.ClusterID)
}

func (p *planner) selectTopics() (topics []*metadata.Topic) {
	if p.reversal != nil {
		return p.reversal.topics
	}
	if p.returning != nil {
		return p.returning.topics
	}

	selection := &p.Survey.Selection
	for _, t := range p.image.TopicsOfMirror(p.req.Mirror) {
		if t.IsMirrored() {
			topics = append(topics, t)
		} else {
			selection.FailedOver = append(selection.FailedOver, t.Name)
		}
	}
	selection.Empty = len(topics) == 0
	return topics
}

func (p *planner) planTopics(ctx context.Context, topics []*metadata.Topic) {
	var existing []*metadata.Topic
	var created []messages.PlannedTopic
	view, _ := p.View.Snapshot()
	for _, t := range p.planReplacements(ctx, slices.Concat(topics, p.comingTopics())) {
		if _, exists := p.View.Topic(t.Name); exists {
			existing = append(existing, t)
			continue
		}
		planned, minISR := p.PlanTopic(t, p.report.ReplicationFactor, p.Policy.Defaults)
		p.SurveyTopic(t).MinISR = minISR
		// Try the feed's own request, which a CreateTopicPolicy may judge differently. With too few hosts, the target
		// explains why it refuses the replication factor.
		replicas := feed.PlaceTopic(view, p.Guest.BrokerID, planned)
		if len(replicas) > 0 && len(replicas[0]) == int(planned.ReplicationFactor) {
			planned.Replicas = replicas
		}
		created = append(created, planned)
	}

	p.Passed("the new topics", p.TryTopics(ctx, created))
	surveyed := p.SurveyedTopics()
	isRefused := func(t messages.PlannedTopic) bool { return !p.Survey.Admits(surveyed[t.Name]) }
	p.report.Planned = slices.DeleteFunc(created, isRefused)
	p.Passed("the topics that the target has", p.planAdoptions(ctx, existing))
}

func (p *planner) checkGroups(ctx context.Context, topics []string) error {
	local, err := p.ReadGroups(ctx, topics)
	if err != nil {
		return err
	}
	return p.SurveyGroups(ctx, append(local, kraft.Group{Name: messages.OriginalsGroup}))
}

// noteOwnUsers sets [messages.Target].OwnUsers.
func (p *planner) noteOwnUsers(ctx context.Context) {
	users, _ := p.Cluster.ScramUsers(ctx) // the check of the users reports a failure
	for u := range users {
		p.report.OwnUsers = append(p.report.OwnUsers, u.Name)
	}
	p.report.OwnUsers = slices.Compact(slices.Sorted(slices.Values(p.report.OwnUsers)))
}

// checkAccess finds out which of the source's ACLs and quotas would not be copied to the target.
func (p *planner) checkAccess(ctx context.Context, topics []string) error {
	p.noteOwnUsers(ctx)
	view, _ := p.View.Snapshot()
	p.report.Phase = messages.TargetFeeding
	defer func() { p.report.Phase = "" }()

	reader := accessReader{
		node:   p.Service,
		conn:   p.Connection,
		view:   view,
		target: &metadata.Target{Target: p.report.Target},
	}
	if p.reversal != nil {
		reader.source = &p.reversal.grants
	}

	views, err := reader.read(ctx, topics)
	if err != nil {
		return err
	}

	// If the point is unavailable, the status later reports the risks that this check misses.
	point, _ := p.mirrors.PointEnds(ctx, p.req.Mirror)
	views.Transactional = slices.Collect(maps.Keys(point))
	access := feed.Access{
		AccessViews: views,
		Target:      p.report.Target,
		Fed:         topics,
		Adds:        true,
		Copies:      map[messages.TargetCopy]messages.CopyState{},
	}

	p.copies = access.Adopt(ownTopics(view, reader.target))
	for _, c := range p.copies {
		access.Copies[c.TargetCopy] = c.State
	}
	p.surveyAccess(access, access.Plan(), tenantTopics(p.image, view, reader.target))
	p.Survey.Access.OwnDenials = describeACLs(access.OwnDenials())
	return nil
}

// surveyAccess sets the fields of [plan.Access] that all operations find in the same way.
func (p *planner) surveyAccess(access feed.Access, changes feed.AccessPlan, ownTopics []string) {
	p.Survey.Access = plan.Access{
		ACLs:             access.There.ACLs,
		Enforced:         !access.NoAuthorizer,
		MayAllowEveryone: p.Policy.MayAllowEveryone,
		Dedicated:        p.report.Dedicated,
		OwnTopics:        ownTopics,
		HasCopies:        len(access.Source.ACLs)+len(access.Source.Settings) > 0,
		CreatesACLs:      len(changes.Create) > 0,
		Findings:         changes.Findings,
		OwnGrants:        changes.OwnGrants,
	}
	for _, setting := range slices.SortedFunc(maps.Keys(changes.Settings), messages.Setting.Compare) {
		_, exists := access.There.Settings[setting]
		if changes.Settings[setting] != nil && (exists || p.returning != nil) {
			p.Survey.Access.Changed = append(p.Survey.Access.Changed, setting.String())
		}
	}
	for _, w := range changes.Withheld {
		withheld := plan.Withheld{Item: w.TargetCopy.String(), Reason: w.Reason}
		p.Survey.Access.Withheld = append(p.Survey.Access.Withheld, withheld)
	}
}

// ownTopics returns the sorted names of the target's topics that are neither internal nor copies of the feed t.
func ownTopics(view *kraft.Snapshot, t *metadata.Target) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(view.Topics)), func(name string) bool {
		return strings.HasPrefix(name, "__") || t.Named(name).Name != ""
	})
}

// tenantTopics is like ownTopics, but leaves out the mirror's retired topics, such as one that has moved for a test.
func tenantTopics(image *metadata.Image, view *kraft.Snapshot, t *metadata.Target) []string {
	return slices.DeleteFunc(ownTopics(view, t), func(name string) bool {
		local := image.Topic(name)
		return local != nil && local.Mirror == t.Mirror && local.Stop.Retired
	})
}

// viewOf returns the metadata of a target that runs on this node, once that has been read, and its stored state.
func (s *Service) viewOf(id string) (*kraft.Snapshot, *metadata.Target, error) {
	r, err := s.runByID(id)
	if err != nil {
		return nil, nil, err
	}
	if !r.view.CurrentAt(r.started) {
		return nil, nil, errors.New("the target's metadata has not been read yet; see kagami target status")
	}
	view, _ := r.view.Snapshot()
	return view, r.stored(), nil
}

func (s *Service) localOwnTopics(_ context.Context, id string) ([]string, error) {
	view, t, err := s.viewOf(id)
	if err != nil {
		return nil, err
	}
	return tenantTopics(s.node.Store.Image(), view, t), nil
}

func (s *Service) localHostCount(_ context.Context, id string) (int, error) {
	view, _, err := s.viewOf(id)
	if err != nil {
		return 0, err
	}
	return view.CountHosts(), nil
}

// checkChange fails unless a request suits the fed target t. It returns the change that stores the new options.
func (s *Service) checkChange(
	ctx context.Context, t *metadata.Target, req messages.TargetRequest,
) (messages.ChangeTarget, error) {
	image := s.node.Store.Image()
	change := messages.ChangeTarget{Mirror: t.Mirror, ID: t.ID, TargetOptions: req.Beyond(t.Target)}
	if err := checkReplaceable(t, image.TopicsOfMirror(t.Mirror), req.Replace); err != nil {
		return change, err
	}
	if change.ReplicationFactor == 0 {
		return change, nil
	}
	hosts, err := guest.CallNode(ctx, s.node, hostCountCall, image.Controller(), t.ID)
	if err != nil {
		return change, fmt.Errorf("count the target's brokers: %w", err)
	}
	if int(change.ReplicationFactor) > hosts {
		return change, fmt.Errorf("%w: the replication factor is %d, but the target has only %s; choose a lower one, "+
			"or add brokers first", messages.ErrInvalidRequest, change.ReplicationFactor,
			plural.Count(hosts, "registered broker"))
	}
	return change, nil
}

// replaceSettings handles a request to plan or add a target for a mirror that already feeds one. Different settings
// replace the stored ones if they lead to the same cluster and that cluster accepts them. The guest then restarts.
func (s *Service) replaceSettings(
	ctx context.Context, who messages.Requester, t *metadata.Target, req messages.TargetRequest,
) (none messages.TargetReport, _ error) {
	change, err := s.checkChange(ctx, t, req)
	if err != nil {
		return none, err
	}

	survey := s.node.NewSurvey(plan.Reconnect, t.Mirror)
	survey.Fed = &t.Target
	if change.Dedicated != nil && *change.Dedicated {
		own, err := guest.CallNode(ctx, s.node, ownTopicsCall, s.node.Store.Image().Controller(), t.ID)
		if err != nil {
			return none, fmt.Errorf("find the target's own topics: %w", err)
		}
		survey.Access = plan.Access{Dedicated: true, HasCopies: true, OwnTopics: own}
	}

	stored, err := s.node.StoredSettings(t.Mirror, t.Return != nil)
	hasOtherSettings := len(req.Config) > 0 && (err != nil || !kraft.SameSettings(req.Config, stored))
	if hasOtherSettings {
		p, err := s.newPlanner(ctx, req, survey)
		if err != nil {
			return none, err
		}
		defer p.Close()
		p.run(ctx, func(ctx context.Context) { p.checkSettings(ctx, t, stored) })
		change.Connection = &messages.TargetConnection{
			Address:     p.report.Address,
			Controllers: p.report.Controllers,
			Settings:    p.Given,
		}
		if t.Return == nil {
			change.Connection.Settings = s.withKept(t.Mirror, p.Given)
		}
	}

	isNew := change.TargetOptions != messages.TargetOptions{} || change.Connection != nil
	verdict, _ := plan.Report(survey)
	if isNew && mayProceed(req, verdict) {
		if err := s.node.Apply(ctx, who, change).Err; err != nil {
			return none, err
		}
	}

	report := s.reportOf(ctx, t.Target)
	report.Replaced = nil // see replaceBlocked
	report.NewSettings = isNew
	report.NewConnection = change.Connection != nil
	report.Verdict = verdict
	return report, nil
}

func (p *planner) checkSettings(ctx context.Context, t *metadata.Target, stored map[string]string) {
	if _, connected := p.Inspect(ctx, fedTopics(t)); connected {
		p.Guest = t.Guest
		p.Settings.Listener = withFreePorts(p.Settings.Listener, p.Given[kraft.GuestPort] == stored[kraft.GuestPort])
		p.TryGuest(ctx)
	}
}

// withFreePorts returns listener settings that can be tried while another guest is running, because they use free
// ports. The inter-broker listener keeps its port unless portTaken is set.
func withFreePorts(free kraft.ListenerSettings, portTaken bool) kraft.ListenerSettings {
	if portTaken {
		free.Port = 0
	}
	free.Clients = slices.Clone(free.Clients)
	for i := range free.Clients {
		free.Clients[i].Port = 0
	}
	return free
}
