package target

// kagami reverse makes the cluster that last gave up the topics follow the one that takes their writes. This file
// chooses the operation that does so.

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"kagami/actors/controller"
	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/internal/config"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// sourceKindCall asks a mirror's coordinator.
const sourceKindCall bus.Method[string, protection.SourceKind] = "target.source-kind"

func (s *Service) localSourceKind(_ context.Context, mirror string) (protection.SourceKind, error) {
	return cmp.Or(s.config.Mirrors.Report(mirror), &protection.Report{}).Source, nil
}

func excludedBy(m *metadata.Mirror) func(*metadata.Topic) bool {
	selector, err := m.Patterns().Compile()
	return func(t *metadata.Topic) bool { return err == nil && selector.Exclude.Match(t.Name) }
}

// selectForReversal returns the positions of a mirror's topics, and of those that a request selects. Patterns can also
// select retired topics, and topics of no mirror.
func selectForReversal(image *metadata.Image, mirror string, topics []string) (all, selected cycle.Positions, _ error) {
	patterns, err := messages.CompilePatterns(topics)
	if err != nil {
		return nil, nil, err
	}
	all = locate.Mirror(image, mirror, nil)
	selected = cycle.Positions{}
	for _, t := range image.Topics() {
		p, isKnown := all[t.Name]
		isDefault := len(topics) == 0 && (!p.Has(cycle.Retired) || t.Returning != "")
		switch {
		case isKnown && (isDefault || patterns.Match(t.Name)):
			selected[t.Name] = p
		case t.Mirror == "" && patterns.Match(t.Name) && !messages.IsInternalTopic(t.Name):
			selected[t.Name] = locate.Topic(image, mirror, t, 0)
		}
	}
	return all, selected, nil
}

// choose returns what a request does, and to which of the selected topics. isExplicit means that it has --topics.
func choose(all, selected cycle.Positions, isExplicit bool) (messages.ReversalKind, []string, error) {
	refuse := func(format string, lists ...[]string) (messages.ReversalKind, []string, error) {
		args := []any{messages.ErrInvalidRequest}
		for _, names := range lists {
			args = append(args, messages.ShortList(names))
		}
		return "", nil, fmt.Errorf("%w: "+format, args...)
	}
	isSelected := func(name string) bool { return selected[name].State != "" }
	isOnTarget := func(p cycle.Position) bool { return p.State == cycle.OnTarget || p.State == cycle.Promoted }
	isLeftOut := func(name string) bool { return !isSelected(name) && !all[name].Has(cycle.Retired) }
	onKagami, returned := selected.In(cycle.OnKagami, cycle.Split, cycle.FailingBack), selected.In(cycle.Returned)
	onTarget := selected.Where(isOnTarget)
	following := selected.In(cycle.Mirrored, cycle.Fed, cycle.Adopting, cycle.Unadopted)
	returning := all.In(cycle.Returning, cycle.ReturnReady, cycle.SwitchingBack)
	const ambiguous = "the topics take writes on different clusters, so select either %s or %s with --topics"
	switch row, refused := selected.Refused(cycle.Reverse); {
	case slices.ContainsFunc(returning, isSelected) && (!isExplicit || len(onKagami) == 0):
		return messages.ReversalNone, returning, nil
	case len(returned) > 0 && len(onKagami) > 0:
		return refuse(ambiguous, returned, onKagami)
	case len(onTarget) > 0 && len(returned)+len(onKagami) > 0:
		return refuse(ambiguous, slices.Concat(returned, onKagami), onTarget)
	case row.Refuses():
		return "", nil, row.Err(refused...)
	case len(returned) > 0:
		return messages.ReversalMirror, returned, nil
	case len(onKagami) > 0 && slices.ContainsFunc(all.In(cycle.Returned), isLeftOut):
		return refuse("a new return would replace what is stored about the last one; "+
			"first run kagami reverse with --topics for %s", all.In(cycle.Returned))
	case len(onKagami) > 0:
		return messages.ReversalReturn, onKagami, nil
	case len(onTarget) > 0 && slices.ContainsFunc(all.Where(isOnTarget), isLeftOut):
		return refuse("a mirror has one source, so %s must be reversed together; leave out --topics", all.Where(isOnTarget))
	case len(onTarget) > 0:
		return messages.ReversalSwap, onTarget, nil
	case len(following) > 0:
		return messages.ReversalNone, following, nil
	case len(selected.In(cycle.Elsewhere)) > 0:
		return refuse("these topics have moved to a cluster that is not the mirror's source: %s; after a return, "+
			"give the mirror that cluster's address with kagami mirror alter, and repeat the command",
			selected.In(cycle.Elsewhere))
	}
	return refuse("no selected topic can be reversed; --topics takes regular expressions, " +
		"and defaults to the mirror's topics that are not retired")
}

// chooseReversal handles a request with Reverse.
func (s *Service) chooseReversal(
	ctx context.Context, who messages.Requester, req messages.TargetRequest,
) (report messages.TargetReport, _ error) {
	s.notePromotions(ctx, req.Mirror)
	image := s.node.Store.Image()
	m, standing := image.Mirror(req.Mirror), image.Target(req.Mirror)
	if m == nil {
		return report, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.Mirror)
	}
	all, selected, err := selectForReversal(image, m.Name, req.Reverse.Topics)
	if err != nil {
		return report, err
	}
	kind, names, err := choose(all, selected, len(req.Reverse.Topics) > 0)
	if err != nil {
		return report, err
	}
	var topics []*metadata.Topic
	for _, name := range names {
		topics = append(topics, image.Topic(name))
	}
	rehearses := req.Reverse.Rehearse && req.Action == messages.TargetPlan
	switch {
	case kind != messages.ReversalNone || !topics[0].IsMirrored():
	case standing.Feeds() && rehearses, !standing.Feeds() && hasSwapped(all):
		kind = messages.ReversalSwap
	case rehearses:
		kind = messages.ReversalReturn
	}
	return s.reverseAs(ctx, who, req, choice{kind: kind, topics: topics, image: image})
}

// choice is the operation that a request stands for in an image.
type choice struct {
	kind   messages.ReversalKind
	topics []*metadata.Topic // at least one
	image  *metadata.Image
}

func (s *Service) reverseAs(
	ctx context.Context, who messages.Requester, req messages.TargetRequest, c choice,
) (report messages.TargetReport, err error) {
	m, standing, back := c.image.Mirror(req.Mirror), c.image.Target(req.Mirror), c.image.Return(req.Mirror)
	kind, topics := c.kind, c.topics
	summary := messages.ReversalReport{Kind: kind, Source: m.Configs[config.BootstrapServers], Topics: guest.Names(topics)}
	report = messages.TargetReport{Target: messages.Target{Mirror: req.Mirror}, Node: messages.NoNode}
	switch {
	case kind == messages.ReversalSwap:
		if report, err = s.reverse(ctx, who, req); err == nil {
			report.Reversal.Kind, report.Reversal.Topics = kind, summary.Topics
			report.Reversal.Follower = report.Address
		}
		return report, err
	case kind == messages.ReversalReturn && namesSource(m, req.Config) && s.isSourceKagami(ctx, m):
		summary = messages.ReversalReport{Kind: messages.ReversalFailback, Follower: summary.Source, Topics: summary.Topics}
	case kind == messages.ReversalReturn && req.Reverse.NoTarget:
		err = fmt.Errorf("%w: --no-target applies only to topics that have moved to a target", messages.ErrInvalidRequest)
	case kind == messages.ReversalReturn:
		return s.startReturn(ctx, who, req, topics)
	case kind == messages.ReversalMirror:
		report.Refusals, report.Notes = judgeReturned(m, back, topics)
		summary.Source = back.Address
		if summary.Done = mayProceed(req, report.Verdict); summary.Done {
			err = s.mirrorReturned(ctx, who, back, topics)
		}
	case !topics[0].IsMirrored() && !back.Feeds():
		err = controller.CheckNoReturn(c.image, m.Name)
	case !topics[0].IsMirrored():
		report, err = s.applyOptions(ctx, who, back, req)
		summary.Source, summary.Follower = "", report.Address
	case standing.Feeds():
		if namesSource(m, req.Config) { // they are meant for a return that has ended
			req.Config = nil
		}
		report, err = s.applyOptions(ctx, who, standing, req)
	}
	if summary.Source != "" && standing.Feeds() {
		summary.Follower = standing.Address
	}
	summary.Done = summary.Done || kind == messages.ReversalNone
	report.Reversal = &summary
	return report, err
}

// applyOptions handles a reversal whose target t is being fed already.
func (s *Service) applyOptions(
	ctx context.Context, who messages.Requester, t *metadata.Target, req messages.TargetRequest,
) (messages.TargetReport, error) {
	if hasOnlyAddress(req.Config) && req.Config[config.BootstrapServers] == t.Address {
		req.Config = nil
	}
	return s.replaceSettings(ctx, who, t, req)
}

// isSourceKagami is false if that is unknown. The plan of a return then refuses a cluster that is not Apache Kafka.
func (s *Service) isSourceKagami(ctx context.Context, m *metadata.Mirror) bool {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.StatusTimeout, messages.ErrTimedOut)
	defer cancel()
	kind, err := guest.CallNode(ctx, s.node, sourceKindCall, coordinatorOf(s.node.Store.Image(), m.Name), m.Name)
	return err == nil && kind == protection.SourceKagami
}

// judgeReturned says why topics that the return t has moved cannot be mirrored from there, and what the operator
// should know otherwise.
func judgeReturned(m *metadata.Mirror, t *metadata.Target, topics []*metadata.Topic) (refusals, notes []string) {
	isExcluded := excludedBy(m)
	for _, local := range topics {
		if isExcluded(local) {
			refusals = append(refusals, fmt.Sprintf("topic %s matches %s; remove that entry, or leave the topic out "+
				"with --topics", local.Name, config.MirrorTopicsExclude))
		}
	}
	if expected := m.Configs[config.MirrorSourceClusterID]; expected != "" && expected != t.ClusterID {
		notes = append(notes, "the source is not the cluster that the mirror was created for, "+
			"so mirroring from it will be held. "+messages.AcceptSourceAdvice(m.Name, t.ClusterID))
	}
	return refusals, notes
}

func (s *Service) mirrorReturned(
	ctx context.Context, who messages.Requester, t *metadata.Target, topics []*metadata.Topic,
) error {
	epochs, err := s.config.Mirrors.lastEpochsOf(ctx, topics)
	if err != nil {
		return err
	}
	return s.node.Apply(ctx, who, messages.MirrorReturned{
		Mirror: t.Mirror, ReturnID: t.ID, Principal: who.Principal, Topics: guest.Names(topics), LastEpochs: epochs,
	}).Err
}
