package target

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// addCopies adds what only the feed of the return t knows to a report.
func addCopies(report *messages.TargetReport, status feed.ReturnStatus, seen observations, t *metadata.Target) {
	report.Ready = status.Ready
	report.Verified = status.Verified
	if seen.doubt != "" && t.Feeds() && t.Step() == messages.ReturnCopying {
		report.Ready = false
		report.Problem = cmp.Or(report.Problem, seen.doubt)
	}

	for i := range report.Partitions {
		row := &report.Partitions[i]
		c, known := status.Copies[messages.TopicPartition{Topic: row.Topic, Partition: row.Partition}]
		if !known {
			row.Copied = messages.NoOffset
			continue
		}
		row.Copied = c.Copied
		row.Failed = status.Failed && c.Failure != nil
		if problem := cmp.Or(c.Failure, c.Problem); problem != nil {
			row.Problem = kraft.Explain(problem)
		}
	}
}

// addStoredPartitions completes the report of the return t, even if no feed has contributed to it.
func addStoredPartitions(report *messages.TargetReport, image *metadata.Image, t *metadata.Target) {
	state := feed.PartitionWaiting
	if t.Return.Left {
		state = feed.PartitionLeft
	}
	if len(report.Partitions) == 0 {
		partitions := slices.AppendSeq(partitionsOf(image.TopicsOf(t)), maps.Keys(t.Partitions))
		slices.SortFunc(partitions, messages.TopicPartition.Compare)
		for _, tp := range slices.Compact(partitions) {
			report.Partitions = append(report.Partitions, messages.TargetProgress{
				Topic:     tp.Topic,
				Partition: tp.Partition,
				State:     string(state),
				LocalEnd:  messages.NoOffset,
				Copied:    messages.NoOffset,
				Limit:     messages.NoOffset,
			})
		}
	}

	for i, row := range report.Partitions {
		report.Partitions[i].Stored = t.Partition(messages.TopicPartition{Topic: row.Topic, Partition: row.Partition})
	}
}

// addReturn adds a mirror's return to a report, with what would stall its switchover or harm the applications.
func (ts *Targets) addReturn(r *protection.Report, image *metadata.Image, mirror string, now time.Time) {
	r.Return = ts.describeReturn(image, mirror, now)
	if r.Return == nil {
		return
	}

	t := image.Return(mirror)
	if h := ts.heardOf(t, now); t.Feeds() && h.err == nil {
		for _, f := range h.Findings {
			f.Topics = slices.Clone(f.Topics)
			f.Groups = slices.Sorted(slices.Values(f.Groups))
			f.For = slices.Clone(r.Return.Topics)
			r.Findings = append(r.Findings, f)
		}
	}
}

// describeReturn returns [protection.Report].Return.
func (ts *Targets) describeReturn(image *metadata.Image, mirror string, now time.Time) *protection.Return {
	t := image.Return(mirror)
	if t == nil {
		return nil
	}

	r := &protection.Return{
		Address:   t.Address,
		ClusterID: t.ClusterID,
		Phase:     t.Phase,
		Step:      t.Step(),
		ToSource:  t.IsSource(image.Mirror(mirror)),
	}
	for _, local := range image.TopicsOf(t) {
		if t.Runs() || t.HasReturned(local) {
			r.Topics = append(r.Topics, local.Name)
		}
	}

	switch h := ts.heardOf(t, now); {
	case len(r.Topics) == 0:
		return nil
	case !t.Runs():
	case h.err == nil:
		r.Problem = h.Problem
		r.Ready = h.Return.Ready && t.Feeds()
		r.Failed = h.Return.Failed
	case now.Sub(h.at) >= feed.StalledAfter:
		r.Problem = h.err.Error()
	}
	return r
}
