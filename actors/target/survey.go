package target

// This file repeats the cheap part of the plan's survey while a target is fed. The number of its requests depends on
// the target's nodes, and not on the topics or groups. The feed never waits for it.

import (
	"context"
	"slices"
	"time"

	"kagami/actors/guest"
	"kagami/fetch"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/persistence/metadata"
)

const (
	// surveyInterval is the pause between two surveys. While the target is down, downInterval takes its place, so that
	// the risk ends soon after its return.
	surveyInterval = 10 * time.Second
	downInterval   = 2 * time.Second
	// parallelLogins limits the new connections that are opened at once.
	parallelLogins = 32
)

// surveyor has the latest results. A part that cannot be read keeps its earlier one.
type surveyor struct {
	*run
	survey      *plan.Survey
	brokers     []fetch.Broker
	controllers []string
	loginsAt    time.Time
}

// repeatSurvey keeps the planner's findings up to date until ctx ends.
func (r *run) repeatSurvey(ctx context.Context) {
	s := surveyor{run: r, survey: r.node.NewSurvey(plan.Feed, r.first.Mirror), controllers: r.first.Controllers}
	s.survey.Fed = &r.first.Target
	s.survey.Address = r.first.Address
	for delay := decideDelay; s.awaitTurn(ctx, delay); {
		topics := fedTopics(r.stored())
		request := s.takeRequests(ctx, topics)
		s.readCluster(ctx, topics)
		s.tryLogins(ctx)
		s.readShareGroups(ctx, topics)
		findings := plan.Judge(s.survey)
		r.observe(func(o *observations) {
			o.findings = findings
			o.surveyed = true
			o.resurveyed = request
			o.doubt = s.survey.Doubt()
		})
		delay = surveyInterval
		if s.survey.IsDown() {
			delay = downInterval
		}
	}
}

// fedTopics returns the sorted names of the topics that do not belong to the target's own brokers yet.
func fedTopics(t *metadata.Target) (names []string) {
	for _, topic := range t.Topics {
		if !topic.Stage.Ended() && !topic.Taken {
			names = append(names, topic.Name)
		}
	}
	return names
}

// readCluster reads the addresses, the version and the permissions on the feed's connections.
func (s *surveyor) readCluster(ctx context.Context, topics []string) {
	ctx, cancel := context.WithTimeoutCause(ctx, actionTimeout, messages.ErrTimedOut)
	defer cancel()
	d, err := s.conn.Cluster.Describe(ctx)
	if err != nil || d.ClusterID != s.first.ClusterID { // the logins or the feed report why
		return
	}

	s.brokers = d.Brokers
	if len(s.conn.Settings.Controllers) == 0 && len(d.Controllers) > 0 {
		s.controllers = d.Controllers
		s.conn.Controller.Learn(d.Controllers)
	}

	found, err := guest.SurveyCluster(ctx, s.conn.Cluster, d, topics)
	if err == nil {
		err = s.conn.SurveyControllerUser(ctx, found, topics)
	}
	if err == nil {
		s.survey.Cluster = found
	}
}

func (s *surveyor) tryLogins(ctx context.Context) {
	now := s.node.Clock.Now()
	active := ""
	if s.view.CurrentAt(now.Add(-feed.ViewAgeMax)) {
		active = s.conn.Controller.Address()
	}

	bootstrap := messages.ParseList(s.conn.Cluster.Address)
	brokers := brokerListeners(bootstrap, s.brokers, s.view.Brokers())
	listeners := slices.Concat(brokers, controllerListeners(s.controllers, active))
	parallel.For(len(listeners), parallelLogins, func(i int) {
		try := s.conn.Cluster.TryLogin
		if i >= len(brokers) {
			try = s.conn.Controller.TryLogin
		}
		if err := try(ctx, listeners[i].Address); err != nil {
			listeners[i].Err = kraft.Explain(err)
			listeners[i].Refused = fetch.IsLoginFailure(err)
		}
	})

	plan.Continue(listeners, s.survey.Listeners, now.Sub(s.loginsAt))
	s.survey.Listeners = listeners
	s.loginsAt = now
}

// brokerListeners returns the addresses of the running hosts, and the bootstrap servers.
func brokerListeners(bootstrap []string, listed []fetch.Broker, registered map[int32]kraft.Broker) []plan.Listener {
	var listeners []plan.Listener
	for _, b := range listed {
		if now := registered[int32(b.ID)]; now.Live() && !now.Guest {
			listeners = append(listeners, plan.Listener{Address: b.Address(), Role: plan.RunningBroker})
		}
	}

	role := plan.Bootstrap
	for _, b := range registered {
		if !b.Live() && !b.Guest {
			role = plan.DegradedBootstrap
		}
	}

	for _, address := range bootstrap {
		listeners = append(listeners, plan.Listener{Address: address, Role: role})
	}
	return listeners
}

// controllerListeners includes the active controller, unless that is unknown and so empty.
func controllerListeners(addresses []string, active string) (listeners []plan.Listener) {
	if active != "" {
		listeners = append(listeners, plan.Listener{Address: active, Role: plan.ActiveController})
	}
	for _, address := range addresses {
		if address != active {
			listeners = append(listeners, plan.Listener{Address: address, Role: plan.StandbyController})
		}
	}
	return listeners
}

// readShareGroups finds the groups that the feed leaves out, because the target has not enabled their type.
func (s *surveyor) readShareGroups(ctx context.Context, topics []string) {
	if view, at := s.view.Snapshot(); view.ShareGroups || at.Before(s.started) {
		s.survey.Groups = nil
		return
	}
	local, err := s.node.ReadGroups(ctx, topics)
	if err != nil {
		return
	}
	s.survey.Groups = nil
	for _, g := range local {
		if g.Share {
			s.survey.Groups = append(s.survey.Groups, plan.Group{Name: g.Name, Unsupported: true})
		}
	}
}

// addTo returns the feed's status together with the findings of the latest survey.
func (o *observations) addTo(status feed.Status, t *metadata.Target) feed.Status {
	status.Checked = status.Checked && o.surveyed
	if len(o.findings) == 0 {
		return status
	}

	status.Findings = slices.Concat(o.findings.Status(), status.Findings)
	stalled, problem := o.findings.Stalled(fedTopics(t))
	if len(stalled) == 0 {
		return status
	}
	if status.Problem != "" {
		problem += "; besides, " + status.Problem
	}

	status.Problem = problem
	status.Return.Ready = false
	status.Stuck = slices.Compact(slices.Sorted(slices.Values(slices.Concat(status.Stuck, stalled))))
	return status
}
