package guest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"time"

	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

// Plan fills the parts of a survey that all operations share. It changes nothing on either cluster, and leaves the
// decisions to package [plan].
type Plan struct {
	*Service
	Connection
	Survey *plan.Survey
	// Given has the operator's settings, and those that the plan derives.
	Given map[string]string

	Description kraft.Description
	View        *kraft.Metadata
	Policy      Policy
	Hosts       []kraft.Broker
	Guest       messages.Guest
}

// NewSurvey returns a survey that describes only this cluster.
func (s *Service) NewSurvey(operation plan.Operation, mirror string) *plan.Survey {
	survey := &plan.Survey{
		Operation: operation, Mirror: mirror, HasAuthorizer: s.HasAuthorizer(),
		NoQuarantine: s.NodeSettings().Int64(config.QuarantineRetentionMs) == 0,
	}
	if m := s.Store.Image().Mirror(mirror); m != nil {
		survey.SourceID = m.Configs[config.MirrorSourceClusterID]
	}
	return survey
}

// NewPlan returns a plan with the settings that an operator gave. The caller must close it unless there is an error.
func (s *Service) NewPlan(ctx context.Context, survey *plan.Survey, given map[string]string) (_ *Plan, err error) {
	p := &Plan{Service: s, Survey: survey, Given: maps.Collect(maps.All(given))}
	if p.Settings, err = s.OpenSettings(survey.Mirror, p.Given); err != nil {
		return nil, err
	}
	if p.Cluster, err = kraft.NewCluster(ctx, p.Settings.Brokers, s.Log); err != nil {
		return nil, err
	}
	survey.Address = p.Cluster.Address
	if user := userOf(p.Settings.Brokers); user == userOf(p.Settings.Controller) {
		survey.User = user
	}
	return p, nil
}

// userOf returns the SASL user in connection settings, or "" if they have none or are invalid.
func userOf(settings map[string]string) string {
	parsed, _ := fetch.ParseConfig(settings)
	return parsed.Auth.User
}

// Close closes the connections to the target.
func (p *Plan) Close() { p.Connection.Close() }

// Passed adds the error of a check to the survey, and reports whether there was none.
func (p *Plan) Passed(check string, err error) bool {
	if err != nil {
		failure := plan.Failure{Check: check, Err: kraft.Explain(err), ClusterDenied: kraft.IsClusterDenied(err)}
		p.Survey.Failures = append(p.Survey.Failures, failure)
	}
	return err == nil
}

// Retry repeats a request for up to 30 seconds while the target responds with a retriable error. Such errors are normal
// after a restart or an election: a coordinator is still loading its groups, or a new leader's high watermark has not
// caught up.
func (p *Plan) Retry(ctx context.Context, request func() error) error {
	const patience = 30 * time.Second
	return p.retryWhile(ctx, patience, kraft.IsRetriable, request)
}

func (p *Plan) retryWhile(
	ctx context.Context, patience time.Duration, isTransient func(error) bool, request func() error,
) error {
	for deadline := p.Clock.Now().Add(patience); ; {
		err := request()
		if !isTransient(err) || p.Clock.Now().After(deadline) || p.Clock.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// Offsets is like [kraft.Cluster.Offsets], but waits for leaders that have just been elected.
func (p *Plan) Offsets(
	ctx context.Context, leaders []kraft.Replica,
) (offsets map[messages.TopicPartition]kraft.Offsets, err error) {
	err = p.Retry(ctx, func() (err error) {
		offsets, err = p.Cluster.Offsets(ctx, leaders)
		return err
	})
	return offsets, err
}

// Inspect reads the target's version, and the user's permissions on the cluster and on the topics. reachable means that
// a broker of the right cluster has responded. connected means that the controllers have responded too, and only then
// are View, Policy and Hosts set.
func (p *Plan) Inspect(ctx context.Context, topics []string) (reachable, connected bool) {
	const controllers = "access to the controllers"
	s := p.Survey
	d, err := p.Cluster.Describe(ctx)
	if err != nil {
		if fetch.IsLoginFailure(err) && s.User != "" {
			err = fmt.Errorf("the user %s cannot log in, so give other settings with --target-config: %w", s.User, err)
		}
		if errors.Is(err, kraft.ErrNotKRaft) {
			s.Cluster = &plan.Cluster{NotKRaft: true}
		} else {
			p.Passed("the target", fmt.Errorf("cannot describe the target %s: %w", p.Cluster.Address, err))
		}
		s.Skip("everything else on the target", "a reachable Kafka cluster in KRaft mode")
		return false, false
	}
	p.Description = d
	s.Cluster, err = SurveyCluster(ctx, p.Cluster, d, topics)
	p.Passed("the permissions on the topics", err)
	switch {
	case s.IsWrongCluster():
	case !s.Cluster.IsSupported():
		s.Skip(controllers, "metadata.version 3.7")
	case slices.Contains(d.Denied, kraft.OpDescribeConfigs):
		s.Skip(controllers, "DESCRIBE_CONFIGS on the cluster")
	default:
		connected = p.Passed(controllers, p.connect(ctx)) &&
			p.Passed(controllers, p.SurveyControllerUser(ctx, s.Cluster, topics))
	}
	reachable = !s.IsWrongCluster()
	return reachable, reachable && connected
}

// SurveyCluster adds the user's permissions on the topics to a description, with one request. With an error, the result
// lacks only those.
func SurveyCluster(ctx context.Context, c *kraft.Cluster, d kraft.Description, topics []string) (*plan.Cluster, error) {
	found := &plan.Cluster{ID: d.ClusterID, Version: d.MetadataVersion, InterBroker: d.Guest}
	for _, op := range d.Denied {
		name := op.String()
		if op == kraft.OpClusterAction && d.Unsure {
			name = "possibly " + name
		}
		found.Denied = append(found.Denied, name)
	}
	denied, err := c.DeniedOnTopics(ctx, topics)
	for _, op := range slices.Sorted(maps.Keys(denied)) {
		slices.Sort(denied[op])
		found.DeniedTopics = append(found.DeniedTopics, plan.Denial{Operation: op.String(), Topics: denied[op]})
	}
	return found, err
}

// SurveyControllerUser adds the permissions that only the controllers deny, if the settings for those may name another
// user. That user is the one who unlocks the topics.
func (c Connection) SurveyControllerUser(ctx context.Context, found *plan.Cluster, topics []string) error {
	const login = " (with its login for the controllers)"
	isDeniedAlready := len(found.Denied)+len(found.DeniedTopics) > 0
	if isDeniedAlready || !c.Settings.HasControllerLogin() {
		return nil
	}
	if _, err := c.Controller.ClusterID(ctx); kraft.IsClusterDenied(err) {
		found.Denied = []string{"ALTER" + login}
	}
	unchanged := make(map[string]map[string]*string, len(topics))
	for _, name := range topics {
		unchanged[name] = nil
	}
	var denied []string
	err := kraft.SplitByTopic(c.Controller.SetConfigs(ctx, unchanged, true), func(topic string, err error) {
		if errors.Is(err, targets.ErrTopicDenied) {
			denied = append(denied, topic)
		}
	})
	if len(denied) > 0 {
		slices.Sort(denied)
		found.DeniedTopics = []plan.Denial{{Operation: "ALTER_CONFIGS" + login, Topics: denied}}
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
	if p.Controller, err = kraft.NewController(d.Controllers, p.Settings.Controller); err != nil {
		return err
	}
	p.View = kraft.NewClusterMetadata(p.Controller, p.Clock, "")
	if err := p.View.CatchUp(ctx); err != nil {
		return fmt.Errorf("cannot read the metadata log from the controllers %s; "+
			"set %s and other controller.* settings with --target-config: %w",
			strings.Join(d.Controllers, ","), kraft.ControllerServers, err)
	}
	if p.Survey.Cluster.ControllersID, err = p.Controller.ClusterID(ctx); err != nil || p.Survey.IsWrongCluster() {
		return err
	}
	p.Hosts = Hosts(p.View.Brokers())
	p.Survey.Cluster.Hosts = len(p.Hosts)
	if len(p.Hosts) == 0 {
		return errors.New("the target has no running broker")
	}
	p.Policy, err = ReadPolicy(ctx, p.Cluster, p.Controller, p.Hosts)
	return err
}

// PlanGuest chooses the guest's identity, and tries its listener.
func (p *Plan) PlanGuest(ctx context.Context) {
	// Use the rack of an existing broker. In a rack of its own, the temporary broker would get replicas
	// of new topics even while it is fenced.
	p.Guest.Rack = p.Hosts[0].Rack
	p.Guest.BrokerID = kraft.DefaultGuestID(p.Store.Image().ClusterID() + p.Survey.Mirror)
	p.TryGuest(ctx)
}

// TryGuest gives p.Guest the broker ID from the settings, if they have one, and opens its listener for a moment.
func (p *Plan) TryGuest(ctx context.Context) {
	if p.Settings.BrokerID >= 0 {
		p.Guest.BrokerID = p.Settings.BrokerID
	}
	settings := p.Settings.Listener
	found := &plan.Guest{Guest: p.Guest, HasLogin: settings.Security[config.SASLJAAS] != ""}
	p.Survey.Guest = found
	_, found.Registered = p.View.Brokers()[p.Guest.BrokerID]
	for _, e := range settings.Clients {
		found.ClientListeners = append(found.ClientListeners, e.Listener)
	}
	for _, e := range p.Hosts[0].Endpoints {
		found.BrokerListeners = append(found.BrokerListeners, e.Listener)
		found.BrokerHosts = append(found.BrokerHosts, e.Host)
	}
	var listener Listener
	// A guest that has just left may still have the port, if it ran on another node of this machine.
	isInUse := func(err error) bool { return errors.Is(err, syscall.EADDRINUSE) }
	err := p.retryWhile(ctx, lingerTime, isInUse, func() (err error) {
		listener, err = p.listen(ctx, p.Guest, settings, p.Hosts, p.NewBroker(BrokerConfig{}))
		return err
	})
	if err != nil {
		found.ListenErr = err.Error()
		return
	}
	listener.Close()
	found.Host = listener.Endpoints[0].Host
}

// Names returns the names of the topics.
func Names(topics []*metadata.Topic) (names []string) {
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return names
}
