package target

// kagami reverse makes the cluster that last gave up the topics follow the one that takes their writes. This file
// carries out the operation that [cycle.ChooseReversal] has chosen.

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"kagami/actors/controller"
	"kagami/actors/guest"
	"kagami/cluster/bus"
	"kagami/fetch/kraft"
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
// select retired topics. A topic of no mirror is selected if it joins a return, or by its exact name.
func selectForReversal(
	image *metadata.Image, mirror string, o messages.ReverseOptions, observed cycle.Facts,
) (all, selected cycle.Positions, _ error) {
	patterns, err := messages.CompilePatterns(o.Topics)
	excluded, excludeErr := messages.CompilePatterns(o.Exclude)
	if err = cmp.Or(err, excludeErr); err != nil {
		return nil, nil, err
	}

	all = locate.Mirror(image, mirror, func(string) cycle.Facts { return observed })
	joining := slices.Sorted(slices.Values(append(locate.JoiningNext(image, mirror, all), patterns.Names()...)))
	selected = cycle.Positions{}
	for _, t := range image.Topics() {
		p, isKnown := all[t.Name]
		_, mayJoin := slices.BinarySearch(joining, t.Name)
		if !isKnown && t.Mirror == "" && mayJoin && !messages.IsInternalTopic(t.Name) {
			p = locate.Topic(image, mirror, t, observed)
		}
		isDefault := len(o.Topics) == 0 && (!p.Has(cycle.Retired) || t.Returning != "")
		staysHere := excluded.Match(t.Name) && (p.State == cycle.OnKagami || p.State == cycle.Split)
		if p.State != "" && !staysHere && (isDefault || patterns.Match(t.Name)) {
			selected[t.Name] = p
		}
	}
	return all, selected, nil
}

// chooseReversal returns what a request with Reverse stands for.
func (s *Service) chooseReversal(ctx context.Context, req messages.TargetRequest) (c choice, _ error) {
	s.notePromotions(ctx, req.Mirror)
	c.image = s.node.Store.Image()
	m := c.image.Mirror(req.Mirror)
	if m == nil {
		return c, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, req.Mirror)
	}

	observed := cycle.KagamiSource.If(namesSource(m, req.Config) && s.isSourceKagami(ctx, m))
	all, selected, err := selectForReversal(c.image, m.Name, *req.Reverse, observed)
	if err != nil {
		return c, err
	}

	options := *req.Reverse
	options.Rehearse = options.Rehearse && req.Action == messages.TargetPlan
	op, names, err := cycle.ChooseReversal(all, selected, options)
	if op == cycle.AdjustTarget && len(req.Config) > 0 && namesSource(m, req.Config) {
		op = cycle.KeepFollowing // the settings are meant for the reversal after a move
	}
	c.operation = op
	c.topics = topicsNamed(c.image, names)
	return c, err
}

func (s *Service) reverseAs(
	ctx context.Context, who messages.Requester, req messages.TargetRequest, c choice,
) (report messages.TargetReport, err error) {
	m := c.image.Mirror(req.Mirror)
	standing := c.image.Target(req.Mirror)
	back := c.image.Return(req.Mirror)
	summary := messages.ReversalReport{
		Kind:   messages.ReversalNone,
		Source: m.Configs[config.BootstrapServers],
		Topics: guest.Names(c.topics),
		Done:   true,
	}

	report = messages.TargetReport{Target: messages.Target{Mirror: req.Mirror}, Node: messages.NoNode}
	switch c.operation {
	case cycle.Swap, cycle.SwapWithoutTarget, cycle.FeedFormerSource:
		if report, err = s.reverse(ctx, who, req, c.operation == cycle.FeedFormerSource); err == nil {
			report.Reversal.Kind = messages.ReversalSwap
			report.Reversal.Topics = summary.Topics
			report.Reversal.Follower = report.Address
		}
		return report, err
	case cycle.ExplainFailback:
		summary = messages.ReversalReport{
			Kind:     messages.ReversalFailback,
			Follower: summary.Source,
			Topics:   summary.Topics,
		}
	case cycle.StartReturn:
		return s.startReturn(ctx, who, req, c)
	case cycle.MirrorAgain, cycle.FollowNewCluster:
		summary.Kind = messages.ReversalMirror
		summary.Source = back.Address
		report.Refusals, report.Notes = judgeReturned(m, back, c.topics)
		var source map[string]string
		if c.operation == cycle.FollowNewCluster {
			if source, err = s.connectionToReturn(ctx, back, req.Reverse.SourceConfig); err != nil {
				return report, err
			}
			report.Notes = append(report.Notes, fmt.Sprintf("%s replaces %s as the mirror's source",
				source[config.BootstrapServers], m.Configs[config.BootstrapServers]))
		}
		summary.Done = mayProceed(req, report.Verdict)
		if summary.Done {
			err = s.mirrorReturned(ctx, who, back, c.topics, source)
		}
	case cycle.AdjustReturn:
		if !back.Feeds() {
			return report, controller.CheckNoReturn(c.image, m.Name)
		}
		report, err = s.applyOptions(ctx, who, back, req)
		summary.Source = ""
		summary.Follower = report.Address
	case cycle.AdjustTarget:
		report, err = s.applyOptions(ctx, who, standing, req)
	}

	if summary.Source != "" && standing.Feeds() {
		summary.Follower = standing.Address
	}
	report.Reversal = &summary
	return report, err
}

// applyOptions handles a reversal whose target t is being fed already.
func (s *Service) applyOptions(
	ctx context.Context, who messages.Requester, t *metadata.Target, req messages.TargetRequest,
) (messages.TargetReport, error) {
	if namesOnly(req.Config, t) {
		req.Config = nil
	}
	return s.replaceSettings(ctx, who, t, req)
}

// namesOnly reports whether settings have nothing but the address of t.
func namesOnly(settings map[string]string, t *metadata.Target) bool {
	return hasOnlyAddress(settings) && settings[config.BootstrapServers] == t.Address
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
	if expected := m.Configs[config.MirrorSourceClusterID]; t.IsSource(m) && expected != "" && expected != t.ClusterID {
		notes = append(notes, "the source is not the cluster that the mirror was created for, "+
			"so mirroring from it will be held. "+messages.AcceptSourceAdvice(m.Name, t.ClusterID))
	}
	return refusals, notes
}

// connectionToReturn returns the mirror's settings for the target of the return t: the given ones, or else those of the
// return. It fails unless they lead to that cluster.
func (s *Service) connectionToReturn(
	ctx context.Context, t *metadata.Target, given map[string]string,
) (_ map[string]string, err error) {
	const advice = "repair that, or give the mirror's settings for it with --mirror-config"
	if len(given) == 0 {
		var settings kraft.Settings
		if given, err = s.node.StoredSettings(t.Mirror, true); err == nil {
			settings, err = s.node.OpenSettings(t.Mirror, given)
		}
		given = settings.Brokers
	}
	connection := connectionOf(given)
	connection[config.BootstrapServers] = cmp.Or(connection[config.BootstrapServers], t.Address)

	var id string
	if err == nil {
		id, err = s.readClusterID(ctx, connection)
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: the new source %s cannot be read; %s: %s",
			messages.ErrInvalidRequest, connection[config.BootstrapServers], advice, kraft.Explain(err))
	case id != t.ClusterID:
		return nil, fmt.Errorf("%w: %s has the cluster ID %s, and the topics have moved to %s; %s",
			messages.ErrInvalidRequest, connection[config.BootstrapServers], id, t.ClusterID, advice)
	}
	return connection, nil
}

func (s *Service) readClusterID(ctx context.Context, connection map[string]string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, guest.CallTimeout, messages.ErrTimedOut)
	defer cancel()
	cluster, err := kraft.NewCluster(ctx, connection, s.node.Log)
	if err != nil {
		return "", err
	}
	defer cluster.Close()
	described, err := cluster.Topics(ctx, nil)
	return described.ID, err
}

func (s *Service) mirrorReturned(
	ctx context.Context, who messages.Requester, t *metadata.Target, topics []*metadata.Topic, source map[string]string,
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
		Source:     source,
	}).Err
}
