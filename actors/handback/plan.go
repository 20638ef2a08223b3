package handback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"kagami/actors/controller"
	"kagami/fetch"
	"kagami/fetch/target"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// quietPeriod is how long a plan watches the target for writes.
	quietPeriod = 3 * time.Second
	// findingsMax limits each list of findings in a plan.
	findingsMax = 50
	// usersPerNote limits the user names in one finding.
	usersPerNote = 100
)

// planner works out what a handback would do. It changes nothing on either cluster. It runs every check
// whose inputs it has, so that the operator learns all refusals at once, and names the others.
type planner struct {
	*Service
	req      messages.HandbackRequest
	image    *metadata.Image
	given    map[string]string // the operator's settings, and those that the plan derives
	settings target.Settings
	report   messages.HandbackReport

	cluster     *target.Cluster
	controller  *target.Controller
	view        *target.Metadata
	description target.Description
	policy      targetPolicy
	hosts       []target.Broker // the live brokers except the guests of other handbacks, ordered by ID
	groups      bothGroups
	groupsErr   error           // why groups could not be read, which does not end the planning
	denied      map[string]bool // the topics on which the user lacks a permission
}

func addFinding(list *[]string, format string, args []any) {
	switch {
	case len(*list) < findingsMax:
		*list = append(*list, fmt.Sprintf(format, args...))
	case len(*list) == findingsMax:
		*list = append(*list, "further findings are not shown")
	}
}

func (p *planner) refuse(format string, args ...any) { addFinding(&p.report.Refusals, format, args) }
func (p *planner) risk(format string, args ...any)   { addFinding(&p.report.Risks, format, args) }
func (p *planner) note(format string, args ...any)   { addFinding(&p.report.Notes, format, args) }

// skip notes checks that cannot run, because something that they need has been refused.
func (p *planner) skip(checks, needs string) {
	p.report.NotChecked = append(p.report.NotChecked, checks+", for lack of "+needs)
}

// passed turns the error of a check into a refusal, and reports whether there was none. It does not repeat
// the refusal of the user's permissions on the cluster.
func (p *planner) passed(check string, err error) bool {
	switch {
	case err == nil:
	case target.IsClusterDenied(err) && len(p.description.Denied) > 0:
		p.skip(check, "the permissions on the cluster")
	default:
		p.refuse("%s", describe(err))
	}
	return err == nil
}

// plan returns the plan for a request, and the settings to store if it is started. Problems with the
// target are reported as refusals in the plan.
func (s *Service) plan(ctx context.Context, req messages.HandbackRequest) (_ messages.HandbackReport, settings map[string]string, err error) {
	p := s.newPlanner(req)
	if h := p.image.Handback(req.Mirror); h != nil && !h.Phase.Ended() {
		if h.Standing {
			return p.report, nil, controller.CheckNoHandback(h)
		}
		return p.report, nil, fmt.Errorf("%w: mirror %s already has a handback in phase %s; see kagami handback status", messages.ErrInvalidRequest, req.Mirror, h.Phase)
	}
	topics, err := p.selectTopics()
	if err == nil {
		err = p.run(ctx, func(ctx context.Context) { p.check(ctx, topics) })
	}
	return p.report, p.given, err
}

func (s *Service) newPlanner(req messages.HandbackRequest) *planner {
	return &planner{Service: s, req: req, image: s.Store.Image(), given: maps.Collect(maps.All(req.Config))}
}

// run calls check with a client of the target's brokers.
func (p *planner) run(ctx context.Context, check func(context.Context)) (err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, planTimeout, messages.ErrTimedOut)
	defer cancel()
	req := p.req
	if req.Standing && (p.given[config.BootstrapServers] == "" || len(req.Topics) > 0) {
		return fmt.Errorf("%w: a target needs %s in its settings, and gets all topics of the mirror", messages.ErrInvalidRequest, config.BootstrapServers)
	}
	if p.settings, err = p.Service.settings(req.Mirror, p.given); err != nil {
		return err
	}
	if p.cluster, err = target.NewCluster(ctx, p.settings.Brokers, p.Log); err != nil {
		return err
	}
	defer p.cluster.Close()
	p.report = messages.HandbackReport{Node: messages.NoNode, Handback: messages.Handback{
		Mirror: req.Mirror, Standing: req.Standing, Target: p.cluster.Address, ThrottleBytes: req.ThrottleBytes, CopyACLs: req.CopyACLs, Decisions: req.Decisions,
	}}
	check(ctx)
	if p.controller != nil {
		p.controller.Close()
	}
	return nil
}

// check runs the checks in the order of their dependencies: this cluster, the target's brokers, its controllers.
func (p *planner) check(ctx context.Context, selected []*metadata.Topic) {
	topics := slices.DeleteFunc(slices.Clone(selected), func(t *metadata.Topic) bool { return !t.IsMirrored() })
	if !p.req.Standing {
		topics = p.checkLocalTopics(selected)
	}
	if !p.passed("the target", p.describeTarget(ctx)) {
		p.skip("everything else on the target", "a reachable Kafka cluster in KRaft mode")
		return
	}
	p.checkVersion()
	p.checkClusterPermissions()
	p.passed("the permissions on the topics", p.checkTopicPermissions(ctx, topics))
	connected := false
	switch {
	case p.description.MetadataVersion < target.Version37:
		p.skip("access to the controllers", "metadata.version 3.7")
	case slices.Contains(p.description.Denied, target.OpDescribeConfigs):
		p.skip("access to the controllers", "DESCRIBE_CONFIGS on the cluster")
	default:
		connected = p.passed("access to the controllers", p.connect(ctx, topics))
	}
	if p.req.Standing {
		p.checkStanding(ctx, topics, connected)
		return
	}
	planned := false
	if connected {
		p.planGuest(ctx)
		p.checkLeftLocked(selected)
		planned = p.passed("the topics", p.planTopics(ctx, topics))
	} else {
		p.skip("the guest's listener, the target's topics, their configs and the ACLs", "access to the controllers")
	}
	p.passed("open transactions", p.checkTransactions(ctx, topics))
	if planned {
		p.passed("the groups", p.checkGroups(ctx))
	} else {
		p.skip("the groups", "a comparison of the topics")
	}
	if connected {
		p.passed("the ACLs", p.planACLs(ctx))
	}
	p.checkUsers(ctx)
	p.checkDecided()
}

// selectTopics returns the local topics that the request selects, sorted by name.
func (p *planner) selectTopics() (selected []*metadata.Topic, _ error) {
	patterns, err := messages.CompilePatterns(p.req.Topics)
	if err != nil {
		return nil, err
	}
	for _, t := range p.image.Topics() {
		if !messages.IsInternalTopic(t.Name) && (patterns.Match(t.Name) || len(p.req.Topics) == 0 && t.Mirror == p.req.Mirror) {
			selected = append(selected, t)
		}
	}
	if len(selected) == 0 && p.req.Standing {
		return nil, fmt.Errorf("%w: mirror %s has no topics yet, so the target cannot be checked; see kagami status", messages.ErrUnknownTopicOrPartition, p.req.Mirror)
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("%w: no topic is selected; --topics takes regular expressions, and defaults to the topics of mirror %s", messages.ErrInvalidRequest, p.req.Mirror)
	}
	return selected, nil
}

// wayOut says what to do if the target cannot take a guest.
func (p *planner) wayOut() string {
	if p.req.Standing {
		return "see docs/how-to/kafka-standby.md#prerequisites"
	}
	return "see docs/how-to/failback-with-mirrormaker.md for a way back that changes offsets"
}

// describeTarget reads the target's version and listeners, and the user's permissions, from a broker.
func (p *planner) describeTarget(ctx context.Context) error {
	d, err := p.cluster.Describe(ctx)
	switch {
	case errors.Is(err, target.ErrNotKRaft):
		return fmt.Errorf("%w, so no broker can join it. A cluster in ZooKeeper mode must be migrated first; otherwise %s", err, p.wayOut())
	case err != nil:
		return fmt.Errorf("cannot describe the target %s: %w", p.cluster.Address, err)
	}
	p.description, p.report.TargetClusterID = d, d.ClusterID
	return nil
}

func (p *planner) checkVersion() {
	version := p.description.MetadataVersion
	if version < target.Version37 {
		p.refuse("the target's metadata.version is older than 3.7; upgrade it, or %s", p.wayOut())
		return
	}
	if version < target.Version43 {
		p.risk("before metadata.version 4.3 the guest cannot be cordoned, so the target may assign it partitions of topics that are created while it is there; create no topics or partitions meanwhile")
	}
	if version < target.Version39 || version > target.Version44 {
		p.risk("the guest has been tested with metadata.version 3.9 and 4.4, and the target's is outside that range")
	}
}

func (p *planner) checkClusterPermissions() {
	var names []string
	for _, op := range p.description.Denied {
		if op == target.OpClusterAction && p.description.Unsure {
			names = append(names, "possibly "+op.String())
		} else {
			names = append(names, op.String())
		}
	}
	if len(names) > 0 {
		p.refuse("the user lacks these permissions on the target's cluster: %s; grant them, give other credentials with --target-config, or %s", strings.Join(names, ", "), p.wayOut())
	}
}

func (p *planner) checkTopicPermissions(ctx context.Context, topics []*metadata.Topic) error {
	denied, err := p.cluster.DeniedOnTopics(ctx, localNames(topics))
	p.denied = map[string]bool{}
	for _, op := range slices.Sorted(maps.Keys(denied)) {
		p.refuse("the user lacks %s on these topics of the target: %s", op, shortList(slices.Sorted(slices.Values(denied[op]))))
		for _, name := range denied[op] {
			p.denied[name] = true
		}
	}
	return err
}

func localNames(topics []*metadata.Topic) (names []string) {
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return names
}

// isMirrored reports whether a topic has yet to fail over. Its applications then still run on the target,
// which must not count against the plan.
func (p *planner) isMirrored(topic string) bool { return p.image.Topic(topic).IsMirrored() }

// connect reads the target's metadata log from its controllers.
func (p *planner) connect(ctx context.Context, topics []*metadata.Topic) (err error) {
	d := p.description
	if err := p.settings.Complete(p.given, d); err != nil {
		return err
	}
	d.Controllers = p.settings.Controllers
	p.report.Controllers, p.report.Guest = d.Controllers, d.Guest
	if p.controller, err = target.NewController(d.Controllers, p.settings.Controller); err != nil {
		return err
	}
	p.view = target.NewMetadata(p.controller, p.Clock, localNames(topics), -1)
	if err := p.view.CatchUp(ctx); err != nil {
		return fmt.Errorf("cannot read the metadata log from the controllers %s; set %s and other controller.* settings with --target-config: %w",
			strings.Join(d.Controllers, ","), target.ControllerServers, err)
	}
	if id, err := p.controller.ClusterID(ctx); err != nil || id != d.ClusterID {
		return cmp.Or(err, fmt.Errorf("the controllers belong to cluster %s, but the brokers to cluster %s", id, d.ClusterID))
	}
	if p.hosts = p.hostsAmong(p.view.Brokers(), d.ClusterID, -1); len(p.hosts) == 0 {
		return errors.New("the target has no running broker")
	}
	p.policy, err = readPolicy(ctx, p.cluster, p.controller, p.hosts)
	return err
}

// planGuest chooses the guest's identity, tries its listener, and lists how the guest could disturb
// the target.
func (p *planner) planGuest(ctx context.Context) {
	guest, brokers := &p.report.Guest, p.view.Brokers()
	// Use the rack of an existing broker. In a rack of its own, the temporary broker would get replicas
	// of new topics even while it is fenced.
	guest.Rack, guest.BrokerID, guest.Forwards = p.hosts[0].Rack, p.settings.BrokerID, true
	if guest.BrokerID < 0 {
		guest.BrokerID = target.DefaultGuestID(p.image.ClusterID() + p.req.Mirror)
	}
	if _, taken := brokers[guest.BrokerID]; taken {
		p.refuse("broker %d is already registered with the target; unregister it if an earlier handback left it there, or set %s", guest.BrokerID, target.GuestBrokerID)
	}
	p.tryListener(ctx, *guest, p.settings.Listener)
	p.checkClients()
	if guest.Protocol == "PLAINTEXT" && p.hasAuthorizer() {
		p.risk("the target's brokers do not authenticate to each other, so anyone who can reach the guest's port can read these topics regardless of this cluster's ACLs")
	}
}

func (p *planner) tryListener(ctx context.Context, guest messages.Guest, settings target.ListenerSettings) {
	listener, err := p.listen(ctx, guest, settings, p.hosts, newLogs(nil))
	if err != nil {
		p.refuse("the guest cannot listen like the target's inter-broker listener %s (%s): %s", guest.Listener, strings.TrimSpace(guest.Protocol+" "+guest.Mechanism), err)
		return
	}
	listener.Close()
	if isLoopback(listener.Endpoints[0]) && !slices.ContainsFunc(p.hosts[0].Endpoints, isLoopback) {
		p.refuse("the target's brokers cannot reach the guest at %s; set %s to a listener of this cluster that advertises another host", listener.Endpoints[0].Host, target.GuestListener)
	}
}

func (s *Service) nodeSettings() config.Values { return config.BrokerValues(s.NodeConfigs(), nil) }

func (s *Service) hasAuthorizer() bool { return s.nodeSettings().String(config.AuthorizerClass) != "" }

func isLoopback(e target.Endpoint) bool {
	return e.Host == "localhost" || net.ParseIP(e.Host).IsLoopback()
}

// checkTransactions refuses the handback if an open transaction on the target includes one of the
// topics, even without records there. The handback makes the topics reject all writes, including
// markers, and Kafka's coordinator does not retry a marker after that error. In a topic that an earlier
// handback has left locked, only the end of this one can complete such a transaction.
func (p *planner) checkTransactions(ctx context.Context, topics []*metadata.Topic) error {
	names := slices.DeleteFunc(localNames(topics), func(name string) bool {
		return p.isMirrored(name) || slices.ContainsFunc(p.report.Topics, func(t messages.HandbackTopic) bool { return t.Name == name && t.Incomplete })
	})
	if len(names) == 0 {
		return nil
	}
	open, err := p.cluster.Transactions(ctx, target.Ongoing, target.PrepareAbort, target.PrepareCommit)
	if ids := open.In(names); len(ids) > 0 {
		p.refuse("these transactional IDs have open transactions in the topics on the target; stop their producers and wait until the transactions have ended: %s", shortList(ids))
	}
	return err
}

// partitions returns the partitions that have been planned.
func (p *planner) partitions() map[messages.TopicPartition]messages.HandbackPartition {
	partitions := map[messages.TopicPartition]messages.HandbackPartition{}
	for _, part := range p.report.Partitions {
		partitions[part.TopicPartition()] = part.HandbackPartition
	}
	return partitions
}

// checkGroups checks that the group offsets can be copied.
func (p *planner) checkGroups(ctx context.Context) error {
	if p.groupsErr != nil {
		return p.groupsErr
	}
	p.report.ShareGroups = p.description.ShareGroups
	commits, kept := p.groups.merge(p.partitions())
	// The groups of the topics that are still mirrored are at work on the target, as they should be.
	onlyMirrored := map[string]bool{}
	for name, g := range p.groups.theirs {
		onlyMirrored[name] = !slices.ContainsFunc(g.Offsets, p.hasFailedOver)
	}
	kept = slices.DeleteFunc(kept, func(name string) bool { return onlyMirrored[name] })
	if len(kept) > 0 {
		p.note("%s", keptOffsetsNote(kept))
	}
	for _, g := range commits {
		allowed, err := p.cluster.MayCommit(ctx, p.hosts[0].BrokerID, g.Name)
		switch existing, exists := p.groups.theirs[g.Name]; {
		case err != nil:
			return err
		case g.Share && !p.report.ShareGroups:
			p.note("the offsets of share group %s are not copied, because share groups are not enabled on the target", g.Name)
		case !allowed:
			p.refuse("the user lacks READ on group %s of the target, so its offsets cannot be copied", g.Name)
		case exists && existing.Share != g.Share:
			p.refuse("group %s is a share group on only one of the clusters; delete it on one of them", g.Name)
		}
	}
	commits = slices.DeleteFunc(commits, func(g groupOffsets) bool { return !slices.ContainsFunc(g.Offsets, p.hasFailedOver) })
	if active := activeNames(commits); len(active) > 0 {
		p.risk("these groups have members on the target, which will see their partitions truncated; finish waits until they have stopped: %s", shortList(active))
	}
	return nil
}

func (p *planner) hasFailedOver(o target.GroupOffset) bool { return !p.isMirrored(o.Topic) }

// planACLs adds the ACLs that only one cluster has to the plan.
func (p *planner) planACLs(ctx context.Context) error {
	theirs, err := targetACLs(ctx, p.cluster)
	p.checkHostRules(theirs)
	switch {
	case err != nil && p.req.CopyACLs:
		return fmt.Errorf("ACLs cannot be copied to the target: %w", err)
	case errors.Is(err, fetch.ErrSecurityDisabled):
		if p.hasAuthorizer() {
			p.note("the target has no authorizer, so none of this cluster's ACLs apply there")
		}
	case err != nil:
		return err
	case p.hasAuthorizer():
		p.report.Differences = append(p.report.Differences, p.compareACLs(p.report.Handback, theirs, p.policy).differences...)
	}
	return nil
}

// checkUsers lists this cluster's SCRAM users that cannot log in to the target. A handback does not copy
// them, because Kafka's admin API needs the password.
func (p *planner) checkUsers(ctx context.Context) {
	ours := p.image.ScramUsers()
	if len(ours) == 0 {
		return
	}
	theirs, err := p.cluster.ScramUsers(ctx)
	if err != nil {
		p.note("the target's SCRAM users cannot be compared with this cluster's: %s", describe(err))
		return
	}
	var missing []string
	for _, u := range ours {
		if _, ok := theirs[messages.CredentialSetting(u.Name, u.Mechanism)]; !ok {
			missing = append(missing, fmt.Sprintf("%s (%s)", u.Name, u.Mechanism))
		}
	}
	for part := range slices.Chunk(missing, usersPerNote) {
		p.note("the target lacks these SCRAM users; create those that its applications need: %s", strings.Join(part, ", "))
	}
}

// checkDecided refuses the handback while a difference needs a decision.
func (p *planner) checkDecided() {
	names := map[string]bool{}
	for _, d := range p.report.Differences {
		names[d.Name] = true
	}
	for _, name := range slices.Sorted(maps.Keys(p.req.Decisions)) {
		if !names[name] && !isPattern(name) && len(p.report.NotChecked) == 0 {
			p.note("the decision about %s has no effect, because no difference has that name", name)
		}
	}
	if err := requireDecisions(undecided(p.report.Differences)); err != nil {
		p.refuse("%s", err)
	}
}
