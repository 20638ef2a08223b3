package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kagami/actors/guest"
	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/plan"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/messages"
	"kagami/messages/targets"
	"kagami/persistence/metadata"
)

// candidate is a topic that both clusters have.
type candidate struct {
	feed.LocalTopic
	adopted  messages.AdoptedTopic
	own      map[string]string // the topic's config overrides on the target, without those of a lock
	leaders  []kraft.Replica
	surveyed *plan.Topic
	// found and counts each have one element for each leader.
	found  []*feed.Adoption
	counts []feed.Counts
	// returned has the config overrides that it has after a return, or is nil.
	returned map[string]string
}

// planAdoptions works out what the target keeps of the topics that it has.
func (p *planner) planAdoptions(ctx context.Context, topics []*metadata.Topic) error {
	if len(topics)+len(p.replaced) == 0 {
		return nil
	}

	originals, err := p.readOriginals(ctx, topics)
	if err != nil && !errors.Is(err, targets.ErrGroupDenied) { // the check of the groups reports that
		return fmt.Errorf("read what an earlier feed has stored on the target: %w", err)
	}

	var candidates []*candidate
	for _, t := range topics {
		c := p.newCandidate(t, originals[t.Name])
		if !p.Survey.Admits(c.surveyed) {
			continue
		}
		candidates = append(candidates, c)
		p.report.Adopted = append(p.report.Adopted, c.adopted)
		p.report.Topics = append(p.report.Topics, messages.TargetTopic{
			Replicas:  c.ReplicationFactor,
			Name:      t.Name,
			CreatedAt: t.CreatedAt,
			TargetID:  c.adopted.TargetID,
		})
	}

	if p.isRehearsal() {
		return nil
	}
	if err := p.Watch(ctx, func() error { return p.compareAll(ctx, candidates) }); err != nil {
		return err
	}

	for _, c := range candidates {
		sum := c.summarize()
		if !p.Survey.IsUnrelated(c.surveyed) {
			if p.returning == nil {
				p.compareConfigs(c)
			}
			p.report.Adoptions = append(p.report.Adoptions, sum)
		}
	}
	p.keepOlder(candidates)
	return nil
}

// readOriginals reads what an earlier feed has stored on the target. It does so only if one of the topics is locked,
// because the first request about a group makes the target create __consumer_offsets.
func (p *planner) readOriginals(
	ctx context.Context, topics []*metadata.Topic,
) (originals map[string]kraft.Original, err error) {
	isLocked := func(t *metadata.Topic) bool {
		there, _ := p.View.Topic(t.Name)
		return messages.IsWriteLock(there.Configs[messages.LockSize])
	}
	if slices.ContainsFunc(topics, isLocked) {
		err = p.Retry(ctx, func() (err error) {
			originals, err = p.Cluster.Originals(ctx)
			return err
		})
	}
	return originals, err
}

// newCandidate returns the candidate for t. original is what an earlier feed has stored about the topic on the target,
// or the zero value.
func (p *planner) newCandidate(t *metadata.Topic, original kraft.Original) *candidate {
	there, _ := p.View.Topic(t.Name)
	if p.returning != nil {
		original = p.originalForReturn(t, original)
	}
	c := &candidate{LocalTopic: localTopic(t), own: maps.Collect(maps.All(there.Configs))}
	view, _ := p.View.Snapshot()
	c.PlannedTopic, c.MinISR = p.PlanTopic(t, view.CountReplicas(t.Name, p.Guest.BrokerID), p.Policy.Defaults)
	c.adopted = messages.AdoptedTopic{
		Name:       t.Name,
		TargetID:   there.ID,
		Partitions: there.Partitions,
		Kept:       map[string]string{},
		Replaced:   map[string]string{},
		WasLocked:  messages.IsWriteLock(c.own[messages.LockSize]),
	}

	lock := messages.TargetLock()
	if c.adopted.WasLocked {
		maps.DeleteFunc(c.own, func(key, value string) bool { return value == lock[key] || key == messages.LockSize })
		maps.Copy(c.own, original.Configs)
	}
	if c.adopted.WasLocked && original.Retention != nil && messages.HasRetentionHold(c.own) {
		for key := range messages.RetentionHold() {
			delete(c.own, key)
			if value, set := original.Retention[key]; set {
				c.own[key] = value
			}
		}
	}

	c.adopted.Retention = messages.RetentionOf(c.own)
	if c.adopted.WasLocked && original.Mirror != "" {
		p.partial[t.Name] = original.CompleteAt == 0 && !original.Unchanged
	}
	for key, value := range c.own {
		isThrottle := strings.HasSuffix(key, ".replication.throttled.replicas")
		isNotCopied := config.StandbyDecides(p.image.Mirror(p.req.Mirror).Configs, key)
		isUnknown := config.Topic().Lookup(key) == nil
		if !isThrottle && (isNotCopied || isUnknown) {
			c.adopted.Kept[key] = value
		}
		if lock[key] != "" {
			c.adopted.Replaced[key] = value
		}
	}

	cleanupPolicy := cmp.Or(c.own[config.CleanupPolicy], p.Policy.Defaults.String(config.CleanupPolicy))
	c.adopted.Compacted = guest.IsCompacted(cleanupPolicy)
	p.surveyCandidate(c, t, original)
	return c
}

// surveyCandidate adds c to the survey, and completes it with the topic's history.
func (p *planner) surveyCandidate(c *candidate, t *metadata.Topic, original kraft.Original) {
	s := p.SurveyTopic(t)
	c.surveyed = s
	c.leaders = p.Leaders(s)
	s.MinISR = config.TopicValues(c.finalConfigs(), p.Policy.Configs).Int(config.MinInsyncReplicas)
	s.Unconfirmed = p.req.Action == messages.TargetAdd && !slices.Contains(p.req.Adopt, t.Name)
	s.InUse = p.isRehearsal()
	s.ShorterLimit = p.shorterLimit(c)
	if p.returning != nil {
		p.surveyReturned(c, t)
		return
	}

	if r := t.Start.Reversal; r != nil && r.HandedOverBy == c.adopted.TargetID {
		s.Moved = true
		s.Lacked = r.Lacked
		c.adopted.HandedOver = true
		c.adopted.FedEpochs = r.FedEpochs()
		c.adopted.CopiedEnds = r.CopiedEnds
		c.adopted.SourceLacks = s.SourceLacks()
	}

	former := p.image.Target(t.Mirror).Topic(t)
	wasLeftFed := former.TargetID == c.adopted.TargetID && former.Stage == messages.TargetFed
	s.WasFed = wasLeftFed && s.Locked && original.CompleteAt > 0
	s.Known = s.Moved || s.WasFed
	if fed := p.image.Target(t.Mirror); fed != nil && former.TargetID == c.adopted.TargetID {
		c.adopted.GuestEpochs = c.adopted.GuestSpans(fed.Partitions)
	}
}

// compareAll compares every partition of the candidates, and stores the results in them.
func (p *planner) compareAll(ctx context.Context, candidates []*candidate) error {
	var names []string
	var leaders []kraft.Replica
	byName := map[string]*candidate{}
	for _, c := range candidates {
		names = append(names, c.Name)
		leaders = append(leaders, c.leaders...)
		byName[c.Name] = c
		c.found = make([]*feed.Adoption, len(c.leaders))
		c.counts = make([]feed.Counts, len(c.leaders))
	}

	groups, err := p.ReadGroups(ctx, names)
	if err != nil {
		return err
	}

	for part := range slices.Chunk(leaders, rangesAtOnce) {
		ranges := p.readRanges(ctx, part)
		errs := make([]error, len(part))
		parallel.For(len(part), parallelAdoptions, func(i int) {
			compare := func(r logRanges) error { return p.compare(ctx, byName[part[i].Topic], r, groups) }
			err := compare(ranges[i])
			if errors.Is(err, targets.ErrOutOfRange) {
				err = despitePurges(func() error { return compare(p.readRanges(ctx, part[i:i+1])[0]) })
			}
			if err != nil {
				errs[i] = fmt.Errorf("%s cannot be compared with the target: %w", part[i].TopicPartition, err)
			}
		})
		if err := cmp.Or(errs...); err != nil {
			return err
		}
	}

	for _, c := range candidates {
		for _, counts := range c.counts {
			c.surveyed.Log.NewestAt = max(c.surveyed.Log.NewestAt, counts.NewestAt)
		}
	}
	return nil
}

// rangesAtOnce is the number of partitions whose offsets a plan reads together, shortly before it compares them.
const rangesAtOnce = 256

// logRanges has the offsets of the two logs that are compared for one partition.
type logRanges struct {
	target kraft.Range
	source kraft.Range                 // in a reversal
	local  guest.Result[feed.LocalLog] // otherwise
}

// readRanges returns the offsets for each of the target's leaders.
func (p *planner) readRanges(ctx context.Context, leaders []kraft.Replica) []logRanges {
	ranges := make([]logRanges, len(leaders))
	partitions := make([]messages.TopicPartition, len(leaders))
	onTarget := p.Cluster.Readable(ctx, leaders)
	for i, leader := range leaders {
		ranges[i].target = onTarget[leader]
		partitions[i] = leader.TopicPartition
	}
	if p.reversal != nil {
		for i, onSource := range p.reversal.readRanges(ctx, partitions) {
			ranges[i].source = onSource
		}
		return ranges
	}

	for i, local := range ReadLogs(ctx, p.Service, partitions) {
		ranges[i].local = local
	}
	return ranges
}

// despitePurges repeats a comparison that failed because a Kafka cluster deleted records meanwhile. That happens all
// the time with Kafka Streams.
func despitePurges(compare func() error) (err error) {
	const attemptsMax = 10
	for range attemptsMax {
		if err = compare(); !errors.Is(err, targets.ErrOutOfRange) {
			break
		}
	}
	return err
}

// compare compares one partition on the target with the new source's log in a reversal, and otherwise with the local
// log.
func (p *planner) compare(ctx context.Context, c *candidate, ranges logRanges, groups []kraft.Group) error {
	partition := ranges.target.Partition
	local := ranges.local.Value
	a := feed.NewAdoption(c.LocalTopic, c.adopted, c.leaders[partition], feed.Log{LocalLog: local}, p.Clock.Now())
	c.found[partition] = a
	host, err := hostLog(ctx, p.Cluster, ranges.target)
	read := localReader(ctx, p.Service, a.Comparison)
	switch {
	case err != nil:
	case p.reversal != nil:
		read, err = p.reversal.openLog(ctx, a, ranges.source)
	case ranges.local.Err != nil:
		err = ranges.local.Err
	case p.returning == nil && local.CompleteAt == 0 && host.Start < host.End:
		err = errors.New("this cluster has no complete copy of it yet; wait for that with kagami status --wait 1h")
	}
	if err == nil {
		err = a.Diverge(read, host, groups)
	}
	if err != nil {
		return err
	}

	c.counts[partition], err = a.Count(read, host, func() (map[int64]int64, error) {
		return p.FindAborted(ctx, guest.Tail{Host: a.Host, DivergedAt: a.CopiedEnd(), WithOpen: true})
	})
	if err == nil && p.returning != nil {
		err = p.completeForReturn(c, partition, read, host)
	}
	return err
}

// summarize adds the results of the comparison to the survey, and returns them as the plan shows them.
func (c *candidate) summarize() messages.PlannedAdoption {
	sum := messages.PlannedAdoption{Name: c.Name}
	for i, a := range c.found {
		counts := c.counts[i]
		SurveyLog(&c.surveyed.Log, a, counts)
		sum.ToSend += counts.ToSend
		if a.Keeps() {
			sum.Kept += a.At - a.Start
		}
	}
	sum.NewestAt = c.surveyed.Log.NewestAt
	sum.Quarantined = c.surveyed.Log.Own
	sum.Replaced = c.surveyed.Log.Replaced
	return sum
}

// SurveyLog adds the comparison of one partition to that of its topic.
func SurveyLog(log *plan.Log, a *feed.Adoption, counts feed.Counts) {
	log.Compared = true
	log.Related = log.Related || a.Related
	log.Behind = log.Behind || a.Behind
	log.Replaced = cmp.Or(log.Replaced, a.Replaced)
	log.Own += counts.Own
	if a.Keeps() {
		log.KeptOlder += counts.Older
	} else {
		log.ReplacedOlder += counts.Older
	}
}

// compareConfigs adds the topic configs that change on the target to the survey.
func (p *planner) compareConfigs(c *candidate) {
	before := config.TopicValues(c.own, p.Policy.Configs)
	after := config.TopicValues(c.finalConfigs(), p.Policy.Configs)
	var changes []string
	for _, key := range config.Topic().Names() {
		if before.String(key) == after.String(key) || strings.HasSuffix(key, ".replication.throttled.replicas") {
			continue
		}
		changes = append(changes, fmt.Sprintf("%s from %s to %s", key, before.String(key), after.String(key)))
		if guest.ConfigHarm(key, before, after.String(key)) == guest.DeletesRecords {
			c.surveyed.DeletingConfig = key
		}
	}
	c.surveyed.ConfigChanges = changes
}

func (c *candidate) finalConfigs() map[string]string {
	if c.returned != nil {
		return c.returned
	}
	configs := maps.Clone(c.Configs)
	maps.Copy(configs, c.adopted.Kept)
	return configs
}

// lockAdopted stores the adopted topics' own configs on the target, and then locks them. The feed cannot set the first
// lock itself, because it treats an unlocked topic as promoted.
func (p *planner) lockAdopted(ctx context.Context) error {
	for topics := range slices.Chunk(slices.Concat(p.report.Adopted, p.replaced), requestItemsMax) {
		var originals []kraft.GroupOffset
		locks := feed.ConfigChanges{}
		for _, t := range topics {
			original := kraft.Original{
				Guest:     p.Guest.BrokerID,
				Mirror:    p.req.Mirror,
				Configs:   t.Replaced,
				Retention: t.Retention,
				Unchanged: !p.partial[t.Name],
			}
			originals = append(originals, original.Offset(t.Name, t.TargetID))
			locks[t.Name] = map[string]*string{}
			for key, value := range t.Lock() {
				locks[t.Name][key] = &value
			}
		}
		err := p.Retry(ctx, func() error { return p.Cluster.Commit(ctx, messages.OriginalsGroup, originals) })
		if ignoreDeniedOriginals(p.report.Target, err) != nil {
			return fmt.Errorf("store the topics' own configs on the target: %w", err)
		}
		if err := p.Controller.SetConfigs(ctx, locks, false); err != nil {
			return fmt.Errorf("lock the target's topics: %w", err)
		}
	}
	return nil
}
