package target

// kagami reverse makes the cluster that last gave up the topics follow the one that takes their writes. This file
// chooses the operation that does so.

import (
	"cmp"
	"context"
	"fmt"

	"kagami/actors/controller"
	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fsm/cycle"
	"kagami/fsm/cycle/locate"
	"kagami/fsm/protection"
	"kagami/internal/config"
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

// chooseReversal handles a request with Reverse.
func (s *Service) chooseReversal(
	ctx context.Context, who messages.Requester, req messages.TargetRequest,
) (report messages.TargetReport, _ error) {
	s.notePromotions(ctx, req.Mirror)
	image := s.node.Store.Image()
	m := image.Mirror(req.Mirror)
	standing := image.Target(req.Mirror)
	if m == nil {
		return report, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.Mirror)
	}

	all, selected, err := selectForReversal(image, m.Name, req.Reverse.Topics)
	if err != nil {
		return report, err
	}

	kind, names, err := cycle.ChooseReversal(all, selected, len(req.Reverse.Topics) > 0)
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
	case req.Reverse.NoTarget && !rehearses: // this cluster follows already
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
	m := c.image.Mirror(req.Mirror)
	standing := c.image.Target(req.Mirror)
	back := c.image.Return(req.Mirror)
	kind := c.kind
	topics := c.topics
	summary := messages.ReversalReport{
		Kind:   kind,
		Source: m.Configs[config.BootstrapServers],
		Topics: guest.Names(topics),
	}

	report = messages.TargetReport{Target: messages.Target{Mirror: req.Mirror}, Node: messages.NoNode}
	switch {
	case kind == messages.ReversalSwap:
		if report, err = s.reverse(ctx, who, req); err == nil {
			report.Reversal.Kind = kind
			report.Reversal.Topics = summary.Topics
			report.Reversal.Follower = report.Address
		}
		return report, err
	case kind == messages.ReversalReturn && namesSource(m, req.Config) && s.isSourceKagami(ctx, m):
		summary = messages.ReversalReport{
			Kind:     messages.ReversalFailback,
			Follower: summary.Source,
			Topics:   summary.Topics,
		}
	case kind == messages.ReversalReturn && req.Reverse.NoTarget:
		err = fmt.Errorf("%w: --no-target applies only to topics that have moved to a target",
			messages.ErrInvalidRequest)
	case kind == messages.ReversalReturn:
		return s.startReturn(ctx, who, req, topics)
	case kind == messages.ReversalMirror:
		report.Refusals, report.Notes = judgeReturned(m, back, topics)
		summary.Source = back.Address
		summary.Done = mayProceed(req, report.Verdict)
		if summary.Done {
			err = s.mirrorReturned(ctx, who, back, topics)
		}
	case !topics[0].IsMirrored() && !back.Feeds():
		err = controller.CheckNoReturn(c.image, m.Name)
	case !topics[0].IsMirrored():
		report, err = s.applyOptions(ctx, who, back, req)
		summary.Source = ""
		summary.Follower = report.Address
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
		Mirror:     t.Mirror,
		ReturnID:   t.ID,
		Principal:  who.Principal,
		Topics:     guest.Names(topics),
		LastEpochs: epochs,
	}).Err
}
