package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"kagami/actors/guest"
	kafka "kagami/fetch/target"
	feed "kagami/fsm/target"
	"kagami/internal/config"
	"kagami/internal/parallel"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// quietPeriod is how long a plan watches the target's topics for writes.
const quietPeriod = 3 * time.Second

// candidate is a topic that both clusters have.
type candidate struct {
	feed.LocalTopic
	adopted messages.AdoptedTopic
	own     map[string]string // the topic's config overrides on the target, without those of a lock
	leaders []kafka.Replica
	// wasFed means that this mirror fed the topic before and left it locked, so the target has no records of its own in
	// it.
	wasFed bool
	// found and counts each have one element for each leader.
	found  []*feed.Adoption
	counts []feed.Counts

	lacked    messages.LossCause // see [messages.TopicReversal]
	olderLost int64              // the records before the source's log start that the target may lose
}

// planAdoptions works out what the target keeps of the topics that it has.
func (p *planner) planAdoptions(ctx context.Context, topics []*metadata.Topic) error {
	if len(topics) == 0 {
		return nil
	}
	originals, err := p.readOriginals(ctx, topics)
	if err != nil && !errors.Is(err, kafka.ErrGroupDenied) { // the check of the groups reports that
		return fmt.Errorf("read what an earlier feed has stored on the target: %w", err)
	}
	var candidates []*candidate
	var leaders []kafka.Replica
	for _, t := range topics {
		c := p.newCandidate(t, originals[t.Name])
		if err := p.checkSuitable(c); err != nil {
			p.Refuse("topic %s cannot be adopted, because %s", t.Name, err)
			continue
		}
		candidates, leaders = append(candidates, c), append(leaders, c.leaders...)
		p.report.Adopted = append(p.report.Adopted, c.adopted)
		p.report.Topics = append(p.report.Topics, messages.TargetTopic{Name: t.Name, CreatedAt: t.CreatedAt, TargetID: c.adopted.TargetID})
	}
	if p.isRehearsal() {
		return nil
	}
	quietUntil := p.Clock.Now().Add(quietPeriod)
	before, err := p.Offsets(ctx, leaders)
	if err == nil {
		err = cmp.Or(p.compareAll(ctx, candidates), p.Clock.Sleep(ctx, quietUntil.Sub(p.Clock.Now())))
	}
	if err != nil {
		return err
	}
	after, err := p.Offsets(ctx, leaders)
	if err != nil {
		return err
	}
	var behind, open []string
	isOpen := func(r kafka.Replica) bool { return after[r.TopicPartition].Stable < after[r.TopicPartition].End }
	for _, c := range candidates {
		if !c.adopted.WasLocked && slices.ContainsFunc(c.leaders, isOpen) { // a locked topic is a copy, which can end inside a transaction
			open = append(open, c.Name)
		}
		if slices.ContainsFunc(c.found, func(a *feed.Adoption) bool { return a.Behind }) {
			behind = append(behind, c.Name)
		}
		p.judge(c, slices.ContainsFunc(c.leaders, func(r kafka.Replica) bool { return after[r.TopicPartition].End != before[r.TopicPartition].End }))
	}
	p.sumOlderLosses(candidates)
	p.keepOlder(candidates)
	if len(behind) > 0 {
		p.Risk("%s: %s", feed.BehindRisk, messages.ShortList(behind))
	}
	if len(open) > 0 {
		p.Risk("these topics have open transactions on the target %s, whose records are lost although that cluster would still confirm their commit; "+
			"stop their producers there, and wait until the transactions have ended or timed out: %s", p.report.Address, messages.ShortList(open))
	}
	if p.NodeSettings().Int64(config.QuarantineRetentionMs) == 0 && slices.ContainsFunc(p.report.Adoptions, func(a messages.PlannedAdoption) bool { return a.Quarantined > 0 }) {
		p.lose("the quarantine is disabled (%s=0), so the records that only the target has will be lost", config.QuarantineRetentionMs)
	}
	return nil
}

// readOriginals reads what an earlier feed has stored on the target. It does so only if one of the topics is locked,
// because the first request about a group makes the target create __consumer_offsets.
func (p *planner) readOriginals(ctx context.Context, topics []*metadata.Topic) (originals map[string]kafka.Original, err error) {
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
func (p *planner) newCandidate(t *metadata.Topic, original kafka.Original) *candidate {
	there, _ := p.View.Topic(t.Name)
	c := &candidate{LocalTopic: localTopic(t), own: maps.Collect(maps.All(there.Configs))}
	c.PlannedTopic, c.MinISR = p.PlanTopic(t, p.report.ReplicationFactor, p.Policy.Defaults)
	c.adopted = messages.AdoptedTopic{
		Name: t.Name, TargetID: there.ID, Partitions: there.Partitions, Kept: map[string]string{}, Replaced: map[string]string{}, WasLocked: messages.IsWriteLock(c.own[messages.LockSize]),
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
		if !isThrottle && (config.CopyExcluded(p.image.Mirror(t.Mirror).Configs, key) || config.Topic().Lookup(key) == nil) {
			c.adopted.Kept[key] = value
		}
		if lock[key] != "" {
			c.adopted.Replaced[key] = value
		}
	}
	c.adopted.Compacted = guest.IsCompacted(cmp.Or(c.own[config.CleanupPolicy], p.Policy.Defaults.String(config.CleanupPolicy)))
	if r := t.Start.Reversal; r != nil && r.HandedOverBy == there.ID {
		c.adopted.HandedOver, c.adopted.FedEpochs = true, r.FedEpochs()
		c.adopted.CopiedEnds = r.CopiedEnds
		c.lacked = r.Lacked
		c.adopted.SourceLacks = r.Lacked != 0 || p.shorterLimit(c) != ""
	}
	former := p.image.Target(t.Mirror).Topic(t)
	c.wasFed = c.adopted.WasLocked && original.CompleteAt > 0 && former.TargetID == there.ID && former.Stage == messages.TargetFed
	for n := range there.Partitions {
		now, _ := p.View.Partition(messages.TopicPartition{Topic: t.Name, Partition: n})
		c.leaders = append(c.leaders, now.LeaderReplica())
	}
	return c
}

// checkSuitable returns a clause that says why a topic cannot be adopted, whatever its records.
func (p *planner) checkSuitable(c *candidate) error {
	switch {
	case p.req.Action == messages.TargetAdd && !slices.Contains(p.req.Adopt, c.Name):
		return errors.New("that needs a plan that an operator has confirmed; run kagami target add")
	case p.Denied[c.Name]:
		return errors.New("the user lacks permissions on it")
	case len(c.leaders) > int(c.Partitions):
		return fmt.Errorf("it has %d partitions on the target and %d on the source; add the missing ones on the source", len(c.leaders), c.Partitions)
	case c.own[config.RemoteStorageEnable] == "true":
		return errors.New("it uses tiered storage on the target, whose remote segments cannot be truncated; delete it there to have it copied whole")
	}
	brokers := p.View.Brokers()
	for _, leader := range c.leaders {
		now, _ := p.View.Partition(leader.TopicPartition)
		hosts := slices.DeleteFunc(slices.Clone(now.Replicas), func(id int32) bool { return id == p.Guest.BrokerID || slices.Contains(now.Removing, id) })
		switch at := slices.IndexFunc(hosts, func(id int32) bool { return brokers[id].Guest || kafka.IsDefaultGuestID(id) }); {
		case at >= 0:
			return fmt.Errorf("it is fed by the guest %d of another mirror; remove that target, or promote it if its Kagami is lost", hosts[at])
		case now.Leader < 0:
			return fmt.Errorf("its partition %d has no leader on the target; start one of the brokers %v", leader.Partition, hosts)
		}
	}
	return nil
}

// compareAll compares every partition of the candidates, and stores the results in them.
func (p *planner) compareAll(ctx context.Context, candidates []*candidate) error {
	var names []string
	var requests []messages.TopicPartition
	var owners []*candidate
	for _, c := range candidates {
		names, c.found = append(names, c.Name), make([]*feed.Adoption, len(c.leaders))
		c.counts = make([]feed.Counts, len(c.leaders))
		for _, leader := range c.leaders {
			requests, owners = append(requests, leader.TopicPartition), append(owners, c)
		}
	}
	groups, err := p.ReadGroups(ctx, names)
	if err != nil {
		return err
	}
	logs, errs := ReadLogs(ctx, p.Service, requests), make([]error, len(requests))
	parallel.For(len(requests), parallelAdoptions, func(i int) {
		err := logs[i].Err
		if err == nil || p.reversal != nil { // the new source may have partitions that this cluster lacks
			err = despitePurges(func() error { return p.compare(ctx, owners[i], requests[i].Partition, logs[i].Value, groups) })
		}
		if err != nil {
			errs[i] = fmt.Errorf("%s cannot be compared with the target: %w", requests[i], err)
		}
	})
	return cmp.Or(errs...)
}

// despitePurges repeats a comparison that failed because a Kafka cluster deleted records meanwhile. That happens all
// the time with Kafka Streams.
func despitePurges(compare func() error) (err error) {
	const attemptsMax = 10
	for range attemptsMax {
		if err = compare(); !errors.Is(err, kafka.ErrOutOfRange) {
			break
		}
	}
	return err
}

// compare compares one partition on the target with the new source's log in a reversal, and otherwise with the local
// log.
func (p *planner) compare(ctx context.Context, c *candidate, partition int32, local feed.LocalLog, groups []kafka.Group) error {
	a := feed.NewAdoption(c.LocalTopic, c.adopted, c.leaders[partition], feed.Log{LocalLog: local}, p.Clock.Now())
	c.found[partition] = a
	host, err := openHostLog(ctx, p.Cluster, a.Host)
	read := localReader(ctx, p.Service, a.Comparison)
	switch {
	case err != nil:
	case p.reversal != nil:
		read, err = p.reversal.openLog(ctx, a)
	case local.CompleteAt == 0 && host.Start < host.End:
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
	return err
}

// lose adds a loss. Unlike other findings, losses are never left out, because the operator accepts them all at once.
func (p *planner) lose(format string, args ...any) {
	p.report.Losses = append(p.report.Losses, fmt.Sprintf(format, args...))
}

// judge adds a compared topic to the plan.
func (p *planner) judge(c *candidate, isWritten bool) {
	sum := messages.PlannedAdoption{Name: c.Name}
	var related bool
	var older, replacedOlder int64 // records that only the target has, because the source's log starts later
	for i, a := range c.found {
		counts := c.counts[i]
		related = related || a.Related
		sum.Quarantined += counts.Own
		sum.ToSend += counts.ToSend
		sum.NewestAt = max(sum.NewestAt, counts.NewestAt)
		sum.Replaced = cmp.Or(sum.Replaced, a.Replaced)
		if a.Keeps() {
			sum.Kept += a.At - a.Start
			older += counts.Older
		} else {
			replacedOlder += counts.Older
		}
	}
	switch {
	case c.adopted.HandedOver && isWritten:
		p.Note("producers still write to %s on the target; they are locked out, and their records are quarantined too", c.Name)
	case c.adopted.HandedOver, c.wasFed:
	case sum.Quarantined > 0 && !related:
		p.Refuse("topic %s on the target has no batch in common with the source's; %s", c.Name, feed.NameConflictAdvice)
		return
	case isWritten:
		p.Refuse("producers are writing to %s on the target; stop them first, unless the applications are meant to run there", c.Name)
	case sum.Quarantined > 0:
		p.lose("up to %s of %s %s only on the target, and will move to the quarantine",
			plural.Count(sum.Quarantined, "record"), c.Name, plural.Word(sum.Quarantined, "is", "are"))
	}
	if replacedOlder > 0 {
		p.lose("up to %s of %s %s older than the source's, and will move from the target to the quarantine, because %s",
			plural.Count(replacedOlder, "record"), c.Name, plural.Word(replacedOlder, "is", "are"), sum.Replaced)
		c.olderLost += replacedOlder
	}
	p.judgeGivenUp(c, sum.Replaced)
	key := p.compareConfigs(c)
	if own := p.shorterLimit(c); own != "" && older > 0 {
		p.lose("up to %s of %s %s older than the source's, and a lower %s may delete %s; to prevent that, raise it on the source and on Kagami",
			plural.Count(older, "record"), c.Name, plural.Word(older, "is", "are"), own, plural.Word(older, "it", "them"))
		c.olderLost += older
	} else if key != "" && older > 0 {
		p.lose("up to %s of %s %s older than the source's, and the source's %s may delete %s",
			plural.Count(older, "record"), c.Name, plural.Word(older, "is", "are"), key, plural.Word(older, "it", "them"))
		c.olderLost += older
	}
	p.report.Adoptions = append(p.report.Adoptions, sum)
}

// sumOlderLosses adds the total of the losses that the adopted topics' counts lack, if several topics have some.
func (p *planner) sumOlderLosses(candidates []*candidate) {
	var records, topics int64
	for _, c := range candidates {
		if c.olderLost > 0 {
			records += c.olderLost
			topics++
		}
	}
	if topics > 1 {
		p.lose("in total, up to %d records in %d topics are older than the source's, and may leave the target", records, topics)
	}
}

// compareConfigs adds a note about the topic configs that change on the target. It returns the name of a changed config
// that makes the target delete more records, or "".
func (p *planner) compareConfigs(c *candidate) (deleting string) {
	before, after := config.TopicValues(c.own, p.Policy.Configs), config.TopicValues(c.finalConfigs(), p.Policy.Configs)
	var changes []string
	for _, key := range config.Topic().Names() {
		if before.String(key) == after.String(key) || strings.HasSuffix(key, ".replication.throttled.replicas") {
			continue
		}
		changes = append(changes, fmt.Sprintf("%s from %s to %s", key, before.String(key), after.String(key)))
		if guest.ConfigHarm(key, before, after.String(key)) == guest.DeletesRecords {
			deleting = key
		}
	}
	if len(changes) > 0 {
		p.Note("topic %s gets the source's configs, which changes %s", c.Name, strings.Join(changes, ", "))
	}
	return deleting
}

func (c *candidate) finalConfigs() map[string]string {
	configs := maps.Clone(c.Configs)
	maps.Copy(configs, c.adopted.Kept)
	return configs
}

// lockAdopted stores the adopted topics' own configs on the target, and then locks them. The feed cannot set the first
// lock itself, because it treats an unlocked topic as promoted.
func (p *planner) lockAdopted(ctx context.Context) error {
	for topics := range slices.Chunk(p.report.Adopted, requestItemsMax) {
		var originals []kafka.GroupOffset
		locks := feed.ConfigChanges{}
		for _, t := range topics {
			original := kafka.Original{
				Guest: p.Guest.BrokerID, Mirror: p.req.Mirror, Configs: t.Replaced, Retention: t.Retention, Unchanged: !p.partial[t.Name],
			}
			originals = append(originals, original.Offset(t.Name, t.TargetID))
			locks[t.Name] = map[string]*string{}
			for key, value := range messages.AdoptionLock() {
				locks[t.Name][key] = &value
			}
		}
		if err := p.Retry(ctx, func() error { return p.Cluster.Commit(ctx, messages.OriginalsGroup, originals) }); err != nil {
			return fmt.Errorf("store the topics' own configs on the target: %w", err)
		}
		if err := p.Controller.SetConfigs(ctx, locks, false); err != nil {
			return fmt.Errorf("lock the target's topics: %w", err)
		}
	}
	return nil
}
