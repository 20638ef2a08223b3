package cli

// This file has the part of kagami group reset that uses a mirror's history of restore points.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/cmd/internal/kafkacli"
	"kagami/fsm/protection"
	"kagami/messages"
)

// findMirror sets r.mirror if the cluster has exactly one.
func (r *groupReset) findMirror(ctx context.Context, c *client.Client) error {
	if r.mirror != "" {
		return nil
	}
	listed, err := c.ListClusterMirrors(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("list the mirrors, for which -b must be Kagami: %w", err)
	case len(listed) == 0:
		return client.ErrNoMirrors
	case len(listed) > 1:
		return errors.New("the cluster has several mirrors; select one with --mirror")
	}
	r.mirror = listed[0].Name
	return nil
}

// connectSource returns a client of the mirror's source, which the caller must close.
func (r *groupReset) connectSource(ctx context.Context, c *client.Client, conn *connection) (*kgo.Client, error) {
	if err := r.findMirror(ctx, c); err != nil {
		return nil, err
	}
	configs, _, err := kafkacli.StoredConfigs(ctx, c, r.mirror)
	if err != nil {
		return nil, err
	}
	return kafkacli.ConnectSource(ctx, configs, kafkacli.SourceOptions{
		Mirror: r.mirror, Bootstrap: conn.Bootstrap, CommandConfig: conn.CommandConfig, SourceConfig: r.sourceConfig,
		NoRelay: "--on-source",
	})
}

// planAsOf returns the changes that give the group on cl the offsets that it had at a restore point of kagami's mirror,
// and notes about them.
func (r *groupReset) planAsOf(
	ctx context.Context, kagami *client.Client, cl *kgo.Client, at messages.RewindTime,
) (changes []offsetChange, notes []string, _ error) {
	if err := r.findMirror(ctx, kagami); err != nil {
		return nil, nil, err
	}
	plan, err := kagami.PlanRewind(ctx, messages.RewindRequest{
		Action:     messages.RewindOffsets,
		Mirror:     r.mirror,
		RewindTime: at,
		Group:      r.group,
	})
	if err != nil {
		return nil, nil, err
	}
	r.pointAt = plan.At
	old, err := r.readOffsets(ctx, cl)
	if err != nil {
		return nil, nil, err
	}
	if notes, err = r.selectTopics(&plan, old); err != nil {
		return nil, nil, err
	}
	topics := slices.Sorted(maps.Keys(plan.Point.Topics))
	adm := kadm.NewClient(cl)
	if err := r.checkSameTopics(ctx, kagami, topics); err != nil {
		return nil, nil, err
	}
	starts, startErr := adm.ListStartOffsets(ctx, topics...)
	ends, endErr := adm.ListEndOffsets(ctx, topics...)
	if err := cmp.Or(startErr, endErr, starts.Error(), ends.Error()); err != nil {
		return nil, nil, fmt.Errorf("list the topics' offsets: %w", err)
	}
	for _, start := range starts.Offsets().Sorted() {
		c := offsetChange{
			Topic:     start.Topic,
			Partition: start.Partition,
			Old:       messages.NoOffset,
			New:       messages.NoOffset,
		}
		if o, ok := old.Lookup(c.Topic, c.Partition); ok {
			c.Old = o.At
		}
		for _, o := range plan.Point.Topics[c.Topic].Groups[r.group] {
			if o.Partition == c.Partition {
				c.New = o.Offset
				c.metadata = o.Metadata
			}
		}
		hasOffset := c.Old >= 0 || c.New >= 0
		isSelected := len(r.partitions) == 0 || slices.Contains(r.partitions, c.Partition)
		if !hasOffset || !isSelected {
			continue
		}
		if end := ends[c.Topic][c.Partition].Offset; c.New > end {
			return nil, nil, fmt.Errorf("the group had offset %d in %s-%d, which now ends at %d; "+
				"choose an earlier time", c.New, c.Topic, c.Partition, end)
		}
		if 0 <= c.New && c.New < start.At {
			notes = append(notes, fmt.Sprintf("%s-%d no longer has the offsets %d to %d, so the group skips them",
				c.Topic, c.Partition, c.New, start.At-1))
			c.New = start.At
		}
		changes = append(changes, c)
	}
	if len(changes) == 0 {
		return nil, nil, fmt.Errorf("group %s has no offset in the selected partitions, and had none at %s",
			r.group, formatMillis(plan.At))
	}
	return changes, notes, nil
}

// selectTopics leaves the topics in plan.Point whose offsets change, and returns notes about the group's other topics.
func (r *groupReset) selectTopics(plan *messages.RewindPlan, old kadm.OffsetResponses) (notes []string, _ error) {
	isSelected := func(topic string) bool { return len(r.topics) == 0 || slices.Contains(r.topics, topic) }
	for i, refusal := range plan.Refusals {
		if slices.ContainsFunc(refusal.Topics, isSelected) {
			return nil, fmt.Errorf("the group's offsets at %s are not known for %s; "+
				"choose another time, or other topics with --topic",
				formatMillis(plan.At), failover.DescribeNotes(plan.Refusals)[i])
		}
	}
	for _, topic := range slices.Concat(r.topics, old.Partitions().Topics()) {
		if _, known := plan.Point.Topics[topic]; !known && slices.Contains(r.topics, topic) {
			return nil, fmt.Errorf("mirror %s has no history of topic %s at %s", r.mirror, topic, formatMillis(plan.At))
		} else if !known && isSelected(topic) {
			notes = append(notes, fmt.Sprintf("the offsets in topic %s stay, because mirror %s has no history of it",
				topic, r.mirror))
		}
	}
	had := false
	maps.DeleteFunc(plan.Point.Topics, func(topic string, t messages.RestoreTopic) bool {
		had = had || len(t.Groups[r.group]) > 0
		return !isSelected(topic) || len(t.Groups[r.group])+len(old[topic]) == 0
	})
	// Deleting all offsets would be wrong for a group that the mirror leaves out.
	if !had || len(plan.Point.Topics) == 0 {
		return nil, fmt.Errorf("mirror %s had no offsets of group %s in the selected topics at %s; "+
			"check the name, the time and mirror.groups.include", r.mirror, r.group, formatMillis(plan.At))
	}
	return notes, nil
}

// checkSameTopics fails if the source has recreated one of the topics, whose offsets then mean other records.
func (r *groupReset) checkSameTopics(ctx context.Context, kagami *client.Client, topics []string) error {
	if !r.onSource {
		return nil
	}
	all, _ := messages.CompilePatterns([]string{".*"})
	listed, err := kagami.Status(ctx, r.mirror, all)
	if err != nil {
		return err
	}
	for _, f := range listed[0].Findings {
		if i := slices.IndexFunc(topics, f.Names); i >= 0 && f.Kind == protection.KindRecreated {
			return fmt.Errorf("the source has recreated topic %s, so the earlier offsets do not apply to it; "+
				"select other topics with --topic", topics[i])
		}
	}
	return nil
}
