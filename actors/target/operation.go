package target

// This file resolves a request to one operation of package cycle, and refuses the fields that it would ignore.

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// choice is the operation that a request stands for in an image.
type choice struct {
	operation *cycle.Operation
	topics    []*metadata.Topic // at least one in a reversal
	image     *metadata.Image
}

// planOrAdd handles [messages.TargetPlan] and [messages.TargetAdd].
func (s *Service) planOrAdd(
	ctx context.Context, who messages.Requester, req messages.TargetRequest,
) (none messages.TargetReport, err error) {
	c := choice{operation: cycle.NewTarget, image: s.node.Store.Image()}
	switch {
	case req.Return || len(req.Topics) > 0:
		err = fmt.Errorf("%w: a plan or an addition selects a return or topics only with the options of a reversal",
			messages.ErrInvalidRequest)
	case req.Reverse != nil:
		c, err = s.chooseReversal(ctx, req)
	case isReversedSource(c.image, req):
		done := &messages.ReversalReport{Source: req.Config[config.BootstrapServers], Done: true}
		return messages.TargetReport{Reversal: done}, nil
	case c.image.Target(req.Mirror).Feeds():
		c.operation = cycle.AdjustTarget
	}
	if err != nil {
		return none, err
	}

	if c.operation == cycle.AdjustTarget && len(findBlocked(c.image, req)) > 0 {
		c.operation = cycle.ReplaceTopics
	}
	switch err := c.operation.Check(givenOptions(req), s.optionsInEffect(c.image, req)); {
	case err != nil:
		return none, err
	case c.operation == cycle.ReplaceTopics:
		return s.replaceBlocked(ctx, who, c.image.Target(req.Mirror), req)
	case req.Reverse != nil:
		return s.reverseAs(ctx, who, req, c)
	case c.operation == cycle.AdjustTarget:
		return s.replaceSettings(ctx, who, c.image.Target(req.Mirror), req)
	}
	return s.add(ctx, who, req)
}

// checkAction refuses the options that any other action would ignore.
func checkAction(req messages.TargetRequest) error {
	op := map[messages.TargetAction]*cycle.Operation{
		messages.TargetStatus:         cycle.ShowTarget,
		messages.TargetRemove:         cycle.RemoveTarget,
		messages.TargetUndo:           cycle.UndoMove,
		messages.TargetPlanUndo:       cycle.UndoMove,
		messages.TargetReclaim:        cycle.FailOver,
		messages.TargetReadBack:       cycle.FinishReturn,
		messages.TargetSwitchover:     cycle.FinishReturn,
		messages.TargetPlanSwitchover: cycle.FinishReturn,
	}[req.Action]
	switch {
	case op == nil:
		return fmt.Errorf("%w: unknown target action %q", messages.ErrInvalidRequest, req.Action)
	case req.Reverse != nil:
		return fmt.Errorf("%w: the options of a reversal need a plan or an addition", messages.ErrInvalidRequest)
	}
	return op.Check(givenOptions(req), nil)
}

func givenOptions(req messages.TargetRequest) []cycle.Option {
	var reverse messages.ReverseOptions
	if req.Reverse != nil {
		reverse = *req.Reverse
	}
	return slices.Concat(
		cycle.OptionTarget.If(len(req.Config) > 0 && hasOnlyAddress(req.Config)),
		cycle.OptionTargetConfig.If(!hasOnlyAddress(req.Config)),
		cycle.OptionThrottle.If(req.ThrottleBytes != nil),
		cycle.OptionReplicationFactor.If(req.ReplicationFactor != 0),
		cycle.OptionDedicated.If(req.Dedicated != nil),
		cycle.OptionForce.If(req.Force),
		cycle.OptionTopics.If(len(req.Topics)+len(reverse.Topics) > 0),
		cycle.OptionExclude.If(len(reverse.Exclude) > 0),
		cycle.OptionMirrorConfig.If(len(reverse.SourceConfig) > 0),
		cycle.OptionNoTarget.If(reverse.NoTarget),
	)
}

// optionsInEffect returns the options of a request that ask for nothing but what the mirror has already.
func (s *Service) optionsInEffect(image *metadata.Image, req messages.TargetRequest) (options []cycle.Option) {
	m := image.Mirror(req.Mirror)
	standing := image.Target(req.Mirror)
	if standing.Feeds() {
		stored := storedSettings(s.node, req.Mirror) // without them, the given ones count as new
		options = slices.Concat(
			cycle.OptionTarget.If(namesOnly(req.Config, standing)),
			cycle.OptionTargetConfig.If(kraft.SameSettings(req.Config, stored)),
			cycle.OptionDedicated.If(req.Beyond(standing.Target).Dedicated == nil),
		)
	}
	if req.Reverse == nil {
		return options
	}

	configs, _ := metadata.OpenConfigs(s.node.Secrets, messages.ResourceClusterMirror, m.Name, m.Configs)
	isNew := func(pattern string) bool { return !slices.Contains(m.Patterns().Exclude, pattern) }
	source := connectionOf(req.Reverse.SourceConfig)
	source[config.BootstrapServers] = cmp.Or(source[config.BootstrapServers], configs[config.BootstrapServers])
	return slices.Concat(options,
		cycle.OptionExclude.If(!slices.ContainsFunc(req.Reverse.Exclude, isNew)),
		cycle.OptionMirrorConfig.If(maps.Equal(source, connectionOf(configs))),
		cycle.OptionNoTarget.If(!standing.Feeds()),
	)
}
