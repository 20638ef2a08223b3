package target

// A plan only locks the topics that an operator has agreed to replace, and stores that consent. The feed does the rest.

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// planReplacements adds those of the topics to the plan whose namesakes on the target are replaced, and returns the
// others.
func (p *planner) planReplacements(ctx context.Context, topics []*metadata.Topic) (others []*metadata.Topic) {
	var replaced []*metadata.Topic
	for _, t := range topics {
		if p.replaces(t) {
			replaced = append(replaced, t)
		} else {
			others = append(others, t)
		}
	}
	p.Passed("the topics to replace", p.surveyReplaced(ctx, replaced))
	return others
}

// replaces reports whether the request's consent applies to t. It does not if the topic's history leads to the target's
// topic, so that repeating a command after a later move replaces nothing.
func (p *planner) replaces(t *metadata.Topic) bool {
	there, exists := p.View.Topic(t.Name)
	if !exists || !slices.Contains(p.req.Replace, t.Name) {
		return false
	}
	if p.Survey.Fed != nil && belongsToFeed(p.Store.Image().Target(p.req.Mirror), t, there) { // p.image may be behind
		return false
	}
	hasHandedOver := t.Start.Reversal != nil && t.Start.Reversal.HandedOverBy == there.ID
	isKnown := hasHandedOver || there.ID == t.SourceID()
	return !isKnown || p.DescribeTopic(t).CannotBeAdopted()
}

// belongsToFeed reports whether the feed is deleting a topic of the target, or has created it for t.
func belongsToFeed(fed *metadata.Target, t *metadata.Topic, there kraft.Topic) bool {
	if !fed.Feeds() || !messages.IsWriteLock(there.Configs[messages.LockSize]) {
		return false
	}
	stored := fed.Topic(t)
	// The lock of an interrupted replacement has the retention hold.
	isNew := stored.Name != "" && stored.TargetID.IsZero() && !messages.HasRetentionHold(there.Configs)
	return fed.Replaced[t.Name] == there.ID || stored.TargetID == there.ID || isNew
}

func (p *planner) surveyReplaced(ctx context.Context, topics []*metadata.Topic) error {
	if len(topics) == 0 {
		return nil
	}

	originals, err := p.readOriginals(ctx, topics)
	if ignoreDeniedOriginals(p.report.Target, err) != nil {
		return err
	}

	p.report.Replaced = map[string]messages.TopicID{}
	for _, t := range topics {
		c := p.newCandidate(t, originals[t.Name])
		c.surveyed.Replace = true
		c.surveyed.Unconfirmed = false
		if !p.Survey.Admits(c.surveyed) {
			continue
		}
		err := despitePurges(func() (err error) {
			c.surveyed.Log.Own, err = p.countRecords(ctx, c.leaders)
			return err
		})
		if err != nil {
			return err
		}
		p.replaced = append(p.replaced, c.adopted)
		p.report.Replaced[t.Name] = c.adopted.TargetID
	}
	return nil
}

func (p *planner) countRecords(ctx context.Context, leaders []kraft.Replica) (sum int64, _ error) {
	for _, offsets := range p.Cluster.Readable(ctx, leaders) {
		host, err := hostLog(ctx, p.Cluster, offsets)
		if err != nil {
			return 0, err
		}
		records, err := host.Records()
		if err != nil {
			return 0, err
		}
		sum += records
	}
	return sum, nil
}

// comingTopics returns stand-ins for the topics that a reversal will discover, and that are to replace the target's.
func (p *planner) comingTopics() (topics []*metadata.Topic) {
	if p.reversal == nil {
		return nil
	}
	for _, name := range p.reversal.Selected {
		if t := (&metadata.Topic{Name: name, Mirror: p.req.Mirror}); p.replaces(t) {
			topics = append(topics, t)
		}
	}
	return topics
}

// findBlocked returns the topics of req.Replace that a fed target is to get, and has not got.
// It returns none if the request names another cluster.
func findBlocked(image *metadata.Image, req messages.TargetRequest) []*metadata.Topic {
	target := image.Target(req.Mirror)
	if !target.Feeds() || cmp.Or(req.Config[config.BootstrapServers], target.Address) != target.Address {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(image.TopicsOfMirror(req.Mirror)), func(t *metadata.Topic) bool {
		isWanted := t.IsMirrored() || target.Moves(t)
		return !slices.Contains(req.Replace, t.Name) || !isWanted || !target.Topic(t).TargetID.IsZero()
	})
}

// checkReplaceable fails if the fed target t cannot store the consent for one of the names, because it is not to get
// such a topic. After a reversal, that lasts until the mirror has discovered the topic.
func checkReplaceable(t *metadata.Target, topics []*metadata.Topic, names []string) error {
	isWanted := map[string]bool{}
	for _, topic := range topics {
		isWanted[topic.Name] = topic.IsMirrored() || t.Moves(topic)
	}
	unknown := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return isWanted[name] || !t.Replaced[name].IsZero()
	})
	if len(unknown) == 0 || t.Return != nil {
		return nil
	}
	return fmt.Errorf("%w: nothing was changed, because --replace names what the mirror is not copying: %s; "+
		"for a new topic, repeat the command once kagami status reports that its name is taken on the target",
		messages.ErrInvalidRequest, messages.ShortList(unknown))
}

// replaceBlocked plans the replacement of topics on the fed target t, and stores it if the request and the plan allow
// that.
func (s *Service) replaceBlocked(
	ctx context.Context, who messages.Requester, t *metadata.Target, req messages.TargetRequest,
) (none messages.TargetReport, _ error) {
	topics := findBlocked(s.node.Store.Image(), req)
	change, err := s.checkChange(ctx, t, req)
	if err != nil {
		return none, err
	}
	p, err := s.reconnect(ctx, req, t)
	if err != nil {
		return none, err
	}
	defer p.Close()

	p.run(ctx, func(ctx context.Context) {
		if _, connected := p.Inspect(ctx, guest.Names(topics)); connected {
			p.Guest = t.Guest
			p.planReplacements(ctx, topics)
			p.Passed("the writes to the topics", p.Watch(ctx, func() error { return nil }))
		}
	})
	if mayProceed(req, p.report.Verdict) {
		if err := p.lockAdopted(ctx); err != nil {
			return none, err
		}
		change.Replaced = p.report.Replaced
		if err := s.node.Apply(ctx, who, change).Err; err != nil {
			return none, err
		}
	}

	report := s.report(ctx, t.Mirror)
	report.Replaced = p.report.Replaced
	report.NewSettings = change.TargetOptions != messages.TargetOptions{}
	report.Verdict = p.report.Verdict
	report.Notes = p.report.Notes
	return report, nil
}
