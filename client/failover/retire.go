package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/client"
	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/clock"
	"kagami/messages"
)

// Retire makes the topics that match o.Topics no longer count against the mirror's protection, and
// returns their names. It affects only topics that are stopped, deleted on the source or not mirrored,
// and fails with [ErrNoTopics] if there is none. It returns no names if all are retired already. Of the options, it
// uses Mirror, Topics and Confirm.
func Retire(ctx context.Context, dst *client.Client, o Options) ([]string, error) {
	m, err := readSelected(ctx, dst, o)
	if err != nil {
		return nil, err
	}
	copies := topicsWhere(m, func(t client.TopicStatus) bool {
		return cycle.Decide(positionOf(m, t), cycle.Retire).Accepts()
	})
	var others []string
	for _, f := range m.Findings {
		isStoppedOrDeleted := f.Kind == protection.KindStopped || f.Kind == protection.KindDeleted
		if f.Risk && f.Kind.Retirable() && !isStoppedOrDeleted {
			others = append(others, f.Topics...)
		}
	}
	if len(copies)+len(others) == 0 {
		return nil, newError(ErrNoTopics, nil, "no topic of mirror %s that matches %q is stopped, deleted on the "+
			"source or left out, so nothing was changed; to stop a topic, use kagami switchover or kagami "+
			"failover", m.Name, messages.FormatList(o.Topics))
	}
	isNew := func(topic string) bool { return !m.Cycle[topic].Has(cycle.Retired) }
	if len(others) == 0 && !slices.ContainsFunc(copies, isNew) {
		return nil, nil
	}
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(copies, others))))
	if o.Confirm != nil {
		if err := o.Confirm(Plan{Status: m, Topics: all}); err != nil {
			return nil, err
		}
	}
	results, err := dst.RetireMirrorTopics(ctx, m.Name, copies, protection.ExactPatterns(others)...)
	if err = errors.Join(err, results.Err()); err != nil {
		return nil, fmt.Errorf("retire topics: %w", err)
	}
	return all, nil
}

// Quarantine moves the copies of the topics that match o.Topics, and that the source has deleted or recreated, to the
// quarantine and deletes them. It does the same with those that have a [protection.KindRecordsMissing] risk.
// The mirror then copies the source's new topics with those names. Quarantine waits for the
// deletion, returns the names, and fails with [ErrNoTopics] if there is none. It refuses a stopped copy to which
// clients have written. Of the options, it uses Mirror, Topics and Confirm.
func Quarantine(ctx context.Context, dst *client.Client, o Options) ([]string, error) {
	m, err := readSelected(ctx, dst, o)
	if err != nil {
		return nil, err
	}
	incomplete := findIncomplete(m)
	topics := slices.Clone(incomplete)
	if outage, found := protection.FindOutage(m.Findings); found && len(topics) > 0 {
		return nil, fmt.Errorf("nothing was changed, because the records could not be copied again: %s", outage)
	}
	for _, f := range m.Findings {
		if f.Kind == protection.KindDeleted || f.Kind == protection.KindRecreated {
			topics = append(topics, f.Topics...)
		}
	}
	for _, p := range m.Details {
		if p.Hold == messages.HoldTopicMismatch {
			topics = append(topics, p.Topic)
		}
	}
	if topics = slices.Compact(slices.Sorted(slices.Values(topics))); len(topics) == 0 {
		return nil, newError(ErrNoTopics, nil, "the status reports no topic of mirror %s that matches %q as deleted "+
			"or recreated on the source, or as lacking records, so nothing was changed",
			m.Name, messages.FormatList(o.Topics))
	}
	for _, p := range m.Details {
		if p.Stop != nil && p.LogEnd > p.Stop.LocalWritesFrom && slices.Contains(topics, p.Topic) {
			return nil, fmt.Errorf("nothing was changed, because clients have written to topic %s here since it was "+
				"stopped; leave it out with --topics, or delete it with kagami topic delete", p.Topic)
		}
	}
	if o.Confirm != nil {
		if err := o.Confirm(Plan{Status: m, Topics: topics}); err != nil {
			return nil, err
		}
	}
	adm := kadm.NewClient(dst.Kgo())
	uncached := kadm.WithAuthorizedOps(ctx)
	old, err := adm.ListTopics(uncached, topics...)
	if err != nil {
		return nil, fmt.Errorf("describe the topics: %w", err)
	}
	results, err := dst.QuarantineMirrorTopics(ctx, m.Name, topics)
	if err = errors.Join(err, results.Err()); err != nil {
		return nil, fmt.Errorf("move topics to the quarantine: %w", err)
	}
	for {
		now, err := adm.ListTopics(uncached, topics...)
		remains := func(topic string) bool {
			return now.Has(topic) && now[topic].ID == old[topic].ID && !slices.Contains(incomplete, topic)
		}
		if err == nil && !slices.ContainsFunc(topics, remains) && areReplaced(ctx, dst, o, incomplete) {
			return topics, nil
		}
		if (clock.Wall{}).Sleep(ctx, pollInterval) != nil {
			return nil, fmt.Errorf("%w; the topics are removed once they have been deleted on the mirror's target, "+
				"and kagami status says what delays that", context.Cause(ctx))
		}
	}
}

// findIncomplete returns the topics that lack records which the source still has, unless that is waived.
func findIncomplete(m client.MirrorStatus) (topics []string) {
	for _, f := range m.Findings {
		if f.Kind == protection.KindRecordsMissing && f.Risk {
			topics = append(topics, f.Topics...)
		}
	}
	return topics
}

// areReplaced reports whether the incomplete copies are gone. Their IDs do not tell, because the new copies get the
// same.
func areReplaced(ctx context.Context, dst *client.Client, o Options, incomplete []string) bool {
	if len(incomplete) == 0 {
		return true
	}
	m, err := readSelected(ctx, dst, o)
	return err == nil && m.Situation.Name != protection.StatusUnknown &&
		!slices.ContainsFunc(findIncomplete(m), func(topic string) bool { return slices.Contains(incomplete, topic) })
}

// readSelected returns the status of the topics that o selects.
func readSelected(ctx context.Context, dst *client.Client, o Options) (client.MirrorStatus, error) {
	patterns, err := messages.CompilePatterns(o.Topics)
	if err = cmp.Or(err, cycle.RetireTopics.Check(o.given(), nil)); err != nil {
		return client.MirrorStatus{}, err
	}
	return readMirror(ctx, dst, o.Mirror, patterns)
}

// readMirror returns the status of the named mirror, or of the only one if name is empty.
func readMirror(
	ctx context.Context, dst *client.Client, name string, patterns *messages.Patterns,
) (client.MirrorStatus, error) {
	return onlyMirror(dst.Status(ctx, name, patterns))
}

func onlyMirror(mirrors []client.MirrorStatus, err error) (client.MirrorStatus, error) {
	if err != nil {
		return client.MirrorStatus{}, err
	}
	if len(mirrors) > 1 {
		return client.MirrorStatus{}, fmt.Errorf("the cluster has %d mirrors, such as %s; choose one with --mirror",
			len(mirrors), mirrors[0].Name)
	}
	return mirrors[0], nil
}
