package guest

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

	"kagami/fetch/target"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// FindingsMax limits each list of findings in a plan.
const FindingsMax = 50

// Plan checks whether a guest can join a cluster. It changes nothing on either cluster. The caller should run every
// check whose inputs are available, so that the operator learns all refusals at once, and name the remaining checks
// with [Plan.Skip].
type Plan struct {
	*Service
	Connection
	mirror string
	wayOut string // what to do if the target cannot take a guest
	// Given has the operator's settings, and those that the plan derives.
	Given map[string]string

	Description target.Description
	View        *target.Metadata
	Policy      Policy
	Hosts       []target.Broker
	Denied      map[string]bool // the topics on which the user lacks a permission
	Guest       messages.Guest

	Refusals, Risks, Notes, NotChecked []string
}

// NewPlan returns a plan with the settings that an operator gave for a mirror. wayOut completes the refusal of a cluster
// that cannot take a guest. The caller must close the plan unless there is an error.
func (s *Service) NewPlan(ctx context.Context, mirror string, given map[string]string, wayOut string) (_ *Plan, err error) {
	p := &Plan{Service: s, mirror: mirror, wayOut: wayOut, Given: maps.Collect(maps.All(given))}
	if p.Settings, err = s.OpenSettings(mirror, p.Given); err != nil {
		return nil, err
	}
	p.Cluster, err = target.NewCluster(ctx, p.Settings.Brokers, s.Log)
	return p, err
}

// Close closes the connections to the target.
func (p *Plan) Close() { p.Connection.Close() }

func addFinding(list *[]string, format string, args []any) {
	switch {
	case len(*list) < FindingsMax:
		*list = append(*list, fmt.Sprintf(format, args...))
	case len(*list) == FindingsMax:
		*list = append(*list, "further findings are not shown")
	}
}

// Refuse adds a reason why nothing may start.
func (p *Plan) Refuse(format string, args ...any) { addFinding(&p.Refusals, format, args) }

// Risk adds a reason that the operator must accept.
func (p *Plan) Risk(format string, args ...any) { addFinding(&p.Risks, format, args) }

// Note adds something that the operator should know.
func (p *Plan) Note(format string, args ...any) { addFinding(&p.Notes, format, args) }

// Skip notes checks that cannot run, because something that they need has been refused.
func (p *Plan) Skip(checks, needs string) {
	p.NotChecked = append(p.NotChecked, checks+", for lack of "+needs)
}

// Passed turns the error of a check into a refusal, and reports whether there was no error. If missing permissions on
// the cluster have already been refused and caused the error, the check counts as skipped instead.
func (p *Plan) Passed(check string, err error) bool {
	switch {
	case err == nil:
	case target.IsClusterDenied(err) && len(p.Description.Denied) > 0:
		p.Skip(check, "the permissions on the cluster")
	default:
		p.Refuse("%s", target.Explain(err))
	}
	return err == nil
}

// Retry repeats a request for up to 30 seconds while the target responds with a retriable error. Such errors are normal
// after a restart or an election: a coordinator is still loading its groups, or a new leader's high watermark has not caught up.
func (p *Plan) Retry(ctx context.Context, request func() error) error {
	const patience = 30 * time.Second
	for deadline := p.Clock.Now().Add(patience); ; {
		err := request()
		if !target.IsRetriable(err) || p.Clock.Now().After(deadline) || p.Clock.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// Offsets is like [target.Cluster.Offsets], but waits for leaders that have just been elected.
func (p *Plan) Offsets(ctx context.Context, leaders []target.Replica) (offsets map[messages.TopicPartition]target.Offsets, err error) {
	err = p.Retry(ctx, func() (err error) {
		offsets, err = p.Cluster.Offsets(ctx, leaders)
		return err
	})
	return offsets, err
}

// Inspect checks the target's version, and the user's permissions on the cluster and on the topics. reachable means
// that a broker has responded. connected means that the controllers have responded too, and only then are View, Policy
// and Hosts set.
func (p *Plan) Inspect(ctx context.Context, topics []string) (reachable, connected bool) {
	if !p.Passed("the target", p.describeTarget(ctx)) {
		p.Skip("everything else on the target", "a reachable Kafka cluster in KRaft mode")
		return false, false
	}
	p.checkVersion()
	p.checkClusterPermissions()
	p.Passed("the permissions on the topics", p.checkTopicPermissions(ctx, topics))
	switch {
	case p.Description.MetadataVersion < target.Version37:
		p.Skip("access to the controllers", "metadata.version 3.7")
	case slices.Contains(p.Description.Denied, target.OpDescribeConfigs):
		p.Skip("access to the controllers", "DESCRIBE_CONFIGS on the cluster")
	default:
		connected = p.Passed("access to the controllers", p.connect(ctx))
	}
	return true, connected
}

// describeTarget reads the target's version and listeners, and the user's permissions, from a broker.
func (p *Plan) describeTarget(ctx context.Context) error {
	d, err := p.Cluster.Describe(ctx)
	switch {
	case errors.Is(err, target.ErrNotKRaft):
		return fmt.Errorf("%w, so no broker can join it. A cluster in ZooKeeper mode must be migrated first; otherwise %s", err, p.wayOut)
	case err != nil:
		return fmt.Errorf("cannot describe the target %s: %w", p.Cluster.Address, err)
	}
	p.Description = d
	return nil
}

func (p *Plan) checkVersion() {
	version := p.Description.MetadataVersion
	if version < target.Version37 {
		p.Refuse("the target's metadata.version is older than 3.7; upgrade it, or %s", p.wayOut)
		return
	}
	if version < target.Version43 {
		p.Risk("before metadata.version 4.3 the guest cannot be cordoned, so the target may assign it partitions of topics that are created while it is there; create no topics or partitions meanwhile")
	}
	if version < target.Version39 || version > target.Version44 {
		p.Risk("the guest has been tested with metadata.version 3.9 and 4.4, and the target's is outside that range")
	}
}

func (p *Plan) checkClusterPermissions() {
	var names []string
	for _, op := range p.Description.Denied {
		if op == target.OpClusterAction && p.Description.Unsure {
			names = append(names, "possibly "+op.String())
		} else {
			names = append(names, op.String())
		}
	}
	if len(names) > 0 {
		p.Refuse("the user lacks these permissions on the target's cluster: %s; grant them, give other credentials with --target-config, or %s", strings.Join(names, ", "), p.wayOut)
	}
}

func (p *Plan) checkTopicPermissions(ctx context.Context, topics []string) error {
	denied, err := p.Cluster.DeniedOnTopics(ctx, topics)
	p.Denied = map[string]bool{}
	for _, op := range slices.Sorted(maps.Keys(denied)) {
		p.Refuse("the user lacks %s on these topics of the target: %s", op, messages.ShortList(slices.Sorted(slices.Values(denied[op]))))
		for _, name := range denied[op] {
			p.Denied[name] = true
		}
	}
	return err
}

// connect reads the target's metadata log from its controllers.
func (p *Plan) connect(ctx context.Context) (err error) {
	d := p.Description
	if err := p.Settings.Complete(p.Given, d); err != nil {
		return err
	}
	d.Controllers = p.Settings.Controllers
	p.Guest = d.Guest
	if p.Controller, err = target.NewController(d.Controllers, p.Settings.Controller); err != nil {
		return err
	}
	p.View = target.NewClusterMetadata(p.Controller, p.Clock, "")
	if err := p.View.CatchUp(ctx); err != nil {
		return fmt.Errorf("cannot read the metadata log from the controllers %s; set %s and other controller.* settings with --target-config: %w",
			strings.Join(d.Controllers, ","), target.ControllerServers, err)
	}
	if id, err := p.Controller.ClusterID(ctx); err != nil || id != d.ClusterID {
		return cmp.Or(err, fmt.Errorf("the controllers belong to cluster %s, but the brokers to cluster %s", id, d.ClusterID))
	}
	p.Hosts = Hosts(p.View.Brokers())
	if len(p.Hosts) == 0 {
		return errors.New("the target has no running broker")
	}
	p.Policy, err = ReadPolicy(ctx, p.Cluster, p.Controller, p.Hosts)
	return err
}

// PlanGuest chooses the guest's identity, tries its listener, and lists how the guest could disturb
// the target.
func (p *Plan) PlanGuest(ctx context.Context) {
	guest, brokers := &p.Guest, p.View.Brokers()
	// Use the rack of an existing broker. In a rack of its own, the temporary broker would get replicas
	// of new topics even while it is fenced.
	guest.Rack, guest.BrokerID, guest.Forwards = p.Hosts[0].Rack, p.Settings.BrokerID, true
	if guest.BrokerID < 0 {
		guest.BrokerID = target.DefaultGuestID(p.Store.Image().ClusterID() + p.mirror)
	}
	if _, taken := brokers[guest.BrokerID]; taken {
		p.Refuse("broker %d is already registered with the target; unregister it if an earlier handback left it there, or set %s", guest.BrokerID, target.GuestBrokerID)
	}
	p.TryListener(ctx, *guest, p.Settings.Listener)
	p.checkClients()
	if guest.Protocol == "PLAINTEXT" && p.HasAuthorizer() {
		p.Risk("the target's brokers do not authenticate to each other, so anyone who can reach the guest's port can read these topics regardless of this cluster's ACLs")
	}
}

// TryListener opens a guest's listener for a moment.
func (p *Plan) TryListener(ctx context.Context, guest messages.Guest, settings target.ListenerSettings) {
	listener, err := p.listen(ctx, guest, settings, p.Hosts, p.NewBroker(BrokerConfig{}))
	if err != nil {
		p.Refuse("the guest cannot listen like the target's inter-broker listener %s (%s): %s", guest.Listener, strings.TrimSpace(guest.Protocol+" "+guest.Mechanism), err)
		return
	}
	listener.Close()
	if isLoopback(listener.Endpoints[0]) && !slices.ContainsFunc(p.Hosts[0].Endpoints, isLoopback) {
		p.Refuse("the target's brokers cannot reach the guest at %s; set %s to a listener of this cluster that advertises another host", listener.Endpoints[0].Host, target.GuestListener)
	}
}

func isLoopback(e target.Endpoint) bool {
	return e.Host == "localhost" || net.ParseIP(e.Host).IsLoopback()
}

// checkClients lists how the guest can still disturb the target's clients.
func (p *Plan) checkClients() {
	guest := p.Guest
	var hidden []string
	for _, e := range p.Hosts[0].Endpoints {
		if e.Listener != guest.Listener && !slices.ContainsFunc(p.Settings.Listener.Clients, func(c target.Endpoint) bool { return c.Listener == e.Listener }) {
			hidden = append(hidden, e.Listener)
		}
	}
	if len(hidden) > 0 {
		p.Risk("the target may tell the clients of its listeners %s that the guest is its controller, which makes admin calls of librdkafka, sarama and kafkajs fail; add the listeners to %s",
			strings.Join(hidden, ", "), target.GuestClientListeners)
	}
	if guest.Protocol != "PLAINTEXT" && len(p.Hosts[0].Endpoints) == 1 {
		p.Risk("the target's clients use its inter-broker listener, so they see the guest; admin calls can fail for those that do not trust its certificate, or that authenticate with a certificate, with Kerberos or as the brokers' SCRAM user")
	}
}

// CheckHostRules turns forwarding off if the target's ACLs depend on the addresses of clients, because
// a forwarded request comes from the address of the guest.
func (p *Plan) CheckHostRules(acls []messages.ACL) {
	if at := slices.IndexFunc(acls, func(a messages.ACL) bool { return a.Host != messages.ACLWildcard }); at >= 0 {
		p.Guest.Forwards = false
		p.Risk("the target has ACLs for single hosts, such as %s, so the guest does not forward requests; admin calls that reach it can fail", acls[at])
	}
}

// ReplicationFactor returns the replication factor of new topics on the target. requested is the operator's choice, or
// 0.
func (p *Plan) ReplicationFactor(requested int16) int16 {
	const usualReplicas = 3
	return cmp.Or(requested, int16(max(p.Description.ReplicationFactor, min(usualReplicas, len(p.Hosts)))))
}

// TryTopic returns an error if the target would not create a topic. It deletes the configs that the target does not know from t.
func (p *Plan) TryTopic(ctx context.Context, t messages.PlannedTopic) error {
	for {
		errs, err := p.Controller.CreateTopics(ctx, []messages.PlannedTopic{t}, messages.TargetLock(), true)
		if err = cmp.Or(err, errs[t.Name]); err == nil {
			return nil
		}
		unknown := target.UnknownConfig(err)
		if _, ok := t.Configs[unknown]; !ok {
			return err
		}
		delete(t.Configs, unknown)
		p.Note("topic %s is created without %s, which the target does not support", t.Name, unknown)
	}
}

// Names returns the names of the topics.
func Names(topics []*metadata.Topic) (names []string) {
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return names
}
