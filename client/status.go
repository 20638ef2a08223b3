package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/fsm/cycle"
	"kagami/fsm/protection"
	"kagami/internal/plural"
	"kagami/messages"
)

// ErrNoMirrors means that the cluster has no mirror that the user may describe.
var ErrNoMirrors = errors.New("the cluster has no mirror that this user may describe; " +
	"create one with kagami server --mirror-from, kagami apply or kagami mirror create")

// Exposure says what a topic or a mirror would lose if its source failed now. The lag and the RPO
// leave out partitions that have already failed over. Those of a mirror also leave out the topics that the source has
// deleted, unless it has no others.
type Exposure struct {
	Status protection.Level `json:"status"`
	Reason string           `json:"reason,omitempty"` // why the status is "catching up" or "at risk"
	// Lag is the number of records that the copy lacks. It is -1 unless the source has recently
	// confirmed the lag of every partition. LastKnownLag is the sum of each partition's most recent
	// lag, however old that figure is.
	Lag          int64 `json:"lag"`
	LastKnownLag int64 `json:"lastKnownLag"`
	// RPOMillis is the time since the copy was last known to be complete, or -1 if unknown.
	RPOMillis int64 `json:"rpoMs"`
	// MissingAfter is that time by the cluster's clock: the source's later writes may be missing. It is zero if
	// unknown.
	MissingAfter time.Time `json:"missingAfter,omitzero"`
	Partitions   int       `json:"partitions"`
}

// IsHealthy reports whether the topics are protected and both figures are current, so that RPOMillis alone
// describes the loss.
func (e Exposure) IsHealthy() bool {
	return e.Status == protection.Protected && e.Lag >= 0 && e.RPOMillis >= 0
}

// TopicStatus is the status of one mirror topic.
type TopicStatus struct {
	Name string `json:"topic"`
	// State says where the topic's writes belong. It is empty while the mirror's coordinator does not respond.
	State cycle.State `json:"state,omitempty"`
	// DeletedAt is when the source deleted the topic, if the figures of the mirror leave it out for that reason.
	DeletedAt time.Time `json:"deletedAt,omitzero"`
	Exposure
}

// MirrorStatus is the status of the selected topics of one mirror.
type MirrorStatus struct {
	Name   string `json:"mirror"`
	Source string `json:"source"` // the source's bootstrap.servers
	// SourceKind says how topics return to the source. It is empty if that is unknown.
	SourceKind protection.SourceKind `json:"sourceKind,omitempty"`
	Exposure
	Situation        protection.Situation `json:"situation"`
	OffsetsAgeMillis int64                `json:"groupOffsetsAgeMs"` // time since group offsets were last copied, or -1
	// Findings are the risks and notes that concern the selected topics or the whole mirror.
	Findings []protection.Finding `json:"findings"`
	Topics   []TopicStatus        `json:"topics"` // sorted by name
	// Points has the consistent points of the selected topics. They can name other topics too.
	Points []protection.Point `json:"consistentPoints,omitempty"`
	// PointsUnknown means that topics may have a point that Points lacks, because the mirror's coordinator is changing.
	PointsUnknown bool `json:"consistentPointsUnknown,omitempty"`
	// OtherTopics counts the mirror's topics that were not selected. The status says nothing about them.
	OtherTopics int `json:"otherTopics,omitempty"`
	// DiskWarnings describes the disks of this cluster that have reached a reserve.
	DiskWarnings []string `json:"diskWarnings,omitempty"`
	// NodeWarnings describes the nodes of this cluster that are sick or down.
	NodeWarnings []string `json:"nodeWarnings,omitempty"`

	// Target is set if the mirror feeds an Apache Kafka cluster, or has last done so.
	Target *protection.Target `json:"target,omitempty"`
	// Return is set while selected topics return from this cluster to Apache Kafka, and until they are mirrored again.
	Return *protection.Return `json:"return,omitempty"`

	SourceClusterID string               `json:"sourceClusterId"`
	Details         []DescribedPartition `json:"-"` // sorted by topic and partition
	// Suspended has the partitions of the other topics that are paused or held.
	Suspended []DescribedPartition `json:"-"`
	// Cycle has the positions of the selected topics, or is nil while the mirror's coordinator does not respond.
	Cycle cycle.Positions `json:"-"`

	view protection.View
}

// Advise sets m.Situation, with commands that use conn. [Client.Status] uses the client's seed brokers and no config
// file.
func (m *MirrorStatus) Advise(conn protection.Connection) { m.Situation = m.view.Situation(conn) }

// AddReturning adds the topics of no mirror that m's return has to m.Topics, which otherwise has only those that a
// failover can move. Each has its state, the status "failed over", and no partitions.
func (m *MirrorStatus) AddReturning() {
	if m.Return == nil {
		return
	}
	stopped := Exposure{Status: protection.FailedOver, Lag: -1, RPOMillis: -1}
	for _, name := range m.Return.Topics {
		i, isListed := slices.BinarySearchFunc(m.Topics, name, func(t TopicStatus, name string) int {
			return strings.Compare(t.Name, name)
		})
		if p, isSelected := m.Cycle[name]; isSelected && !isListed {
			m.Topics = slices.Insert(m.Topics, i, TopicStatus{Name: name, State: p.State, Exposure: stopped})
		}
	}
}

// HasPendingChecks reports whether findings may be missing, because the mirror's coordinator has not run all checks
// yet.
func (m MirrorStatus) HasPendingChecks() bool {
	return m.view.Report != nil && len(m.view.Report.Pending) > 0
}

// IsSuspended reports whether the partition is paused or held, so that waiting does not make it catch up.
func (p DescribedPartition) IsSuspended() bool {
	return p.State == messages.StatePaused.String() || p.Hold != ""
}

// DeletedAt returns [protection.Partition].DeletedAt as a time, which is zero unless the topic has been deleted.
func (p DescribedPartition) DeletedAt() time.Time {
	if !p.Protection.IsDeleted() {
		return time.Time{}
	}
	return time.UnixMilli(p.Protection.DeletedAt).UTC()
}

// Uncounted returns the sorted topics of m that have been stopped and no longer count against the mirror's protection,
// for example because they are retired. It returns none while the mirror's coordinator does not respond.
func (m MirrorStatus) Uncounted() (names []string) {
	counted := map[string]bool{}
	for _, f := range m.Findings {
		for _, topic := range f.Topics {
			counted[topic] = counted[topic] || f.Kind == protection.KindStopped ||
				f.Kind == protection.KindTargetPending
		}
	}
	for _, t := range m.Topics {
		if t.Status == protection.FailedOver && !counted[t.Name] && m.view.Report != nil {
			names = append(names, t.Name)
		}
	}
	return names
}

// RollsBack counts, by selected topic, the committed records that a failover would make unreadable. It omits the topics
// with none, and is -1 for a topic whose count is not known.
func (m MirrorStatus) RollsBack() map[string]int64 {
	all := map[string]int64{}
	selected := map[string]int64{}
	for _, p := range m.Points {
		maps.Copy(all, p.RollsBack)
	}
	for _, p := range m.Details {
		if m.PointsUnknown && p.Protection.Transactional && p.Protection.Level != protection.FailedOver {
			selected[p.Topic] = -1
		} else if all[p.Topic] != 0 {
			selected[p.Topic] = all[p.Topic]
		}
	}
	return selected
}

// Status works out what the named mirror, or each mirror if name is empty, would lose if its source
// failed now. It includes only the topics that match the patterns in topics; see
// [messages.CompilePatterns]. It fails with [ErrNoMirrors] if there is no mirror.
func (c *Client) Status(ctx context.Context, name string, topics *messages.Patterns) ([]MirrorStatus, error) {
	return c.StatusAfterStops(ctx, name, topics, 0)
}

// StatusAfterStops is like [Client.Status], but first waits as [DescribeOptions].AwaitStops says.
func (c *Client) StatusAfterStops(
	ctx context.Context, name string, topics *messages.Patterns, wait time.Duration,
) ([]MirrorStatus, error) {
	listed, err := c.ListClusterMirrors(ctx)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, l := range listed {
		names = append(names, l.Name)
	}
	switch {
	case len(names) == 0:
		return nil, ErrNoMirrors
	case name != "" && !slices.Contains(names, name):
		return nil, fmt.Errorf("no mirror %q that this user may describe; the mirrors are: %s",
			name, strings.Join(names, ", "))
	case name != "":
		names = []string{name}
	}
	d, err := c.DescribeClusterMirrors(ctx, names, DescribeOptions{IncludeStarting: true, AwaitStops: wait})
	if err != nil {
		return nil, err
	}
	c.recountTopics(ctx, listed, d.Mirrors)
	var out []MirrorStatus
	for _, l := range listed {
		if m := d.Mirrors[l.Name]; m != nil && m.Err != nil {
			return nil, fmt.Errorf("describe mirror %s: %w", l.Name, m.Err)
		} else if m != nil {
			out = append(out, summarize(l, m, topics))
		}
	}
	if len(out) != len(names) {
		return nil, errors.New("the response lacks a mirror; repeat the command")
	}
	unused := UnusedPattern(out, topics)
	seeds, _ := c.kgo.OptValue(kgo.SeedBrokers).([]string)
	for i := range out {
		m := &out[i]
		if unused != "" && m.Status != protection.AtRisk {
			m.view.Summary.Risk = fmt.Sprintf("no mirrored topic matches %q", unused)
			m.Status = protection.AtRisk
			m.Reason = m.view.Summary.Risk
		}
		m.Advise(protection.Connection{Bootstrap: messages.FormatList(seeds)})
	}
	return out, nil
}

// recountTopics lowers the topic counts of the mirrors that have lost topics between the list and their description.
func (c *Client) recountTopics(ctx context.Context, listed []ListedMirror, described map[string]*DescribedMirror) {
	for i, l := range listed {
		d := described[l.Name]
		if d == nil {
			continue
		}
		reported := map[string]bool{}
		for _, p := range d.Partitions {
			reported[p.Topic] = true
		}
		if len(reported) >= int(l.TopicCount) {
			continue
		}
		again, _ := c.ListClusterMirrors(ctx) // without an answer, the topics count as unreported
		if at := slices.IndexFunc(again, func(m ListedMirror) bool { return m.Name == l.Name }); at >= 0 {
			listed[i].TopicCount = min(l.TopicCount, again[at].TopicCount)
		}
	}
}

// UnusedPattern returns one of the patterns that matches no topic of the mirrors, or "" if each
// pattern matches a topic. Such a pattern is a typo, or names a topic that is not mirrored.
func UnusedPattern(mirrors []MirrorStatus, topics *messages.Patterns) string {
	for _, item := range topics.Items() {
		one, _ := messages.CompilePatterns([]string{item}) // compiled before, as part of topics
		hasMatch := func(m MirrorStatus) bool {
			returns := m.Return != nil && slices.ContainsFunc(m.Return.Topics, one.Match)
			return returns || slices.ContainsFunc(m.Topics, func(t TopicStatus) bool { return one.Match(t.Name) })
		}
		if !slices.ContainsFunc(mirrors, hasMatch) {
			return item
		}
	}
	return ""
}

func summarize(l ListedMirror, d *DescribedMirror, topics *messages.Patterns) MirrorStatus {
	m := MirrorStatus{
		Name:             l.Name,
		Source:           l.SourceBootstrap,
		SourceClusterID:  l.SourceClusterID,
		OffsetsAgeMillis: -1,
		DiskWarnings:     d.DiskWarnings,
		Topics:           []TopicStatus{},
		Findings:         []protection.Finding{},
	}
	m.NodeWarnings = d.NodeWarnings
	m.view = protection.View{Mirror: l.Name, Source: l.SourceBootstrap, States: map[string]int{}}
	report := d.Report
	if !slices.Contains(topics.Items(), ".*") { // a selection drops the risks whose topics are hidden from the user
		report = report.Select(topics.Match)
		m.view.Selection = messages.FormatList(topics.Items())
	}
	if report != nil {
		m.OffsetsAgeMillis = millis(report.ExactOffsetsAge())
		m.Findings = append(m.Findings, report.Findings...)
		m.SourceKind = report.Source
		m.Points = report.Points
		m.Target = report.Target
		m.Cycle = report.Cycle
		m.Return = report.Return
	}
	m.Findings = append(m.Findings, findReplaced(d.Partitions, topics)...)
	var total protection.Summary
	var lastKnownLag, deletedLag int64
	reported := 0
	m.Details = slices.Grow(m.Details, len(d.Partitions))
	for rest := d.Partitions; len(rest) > 0; reported++ {
		n := 1
		for n < len(rest) && rest[n].Topic == rest[0].Topic {
			n++
		}
		if partitions := rest[:n]; topics.Match(partitions[0].Topic) {
			var sum protection.Summary
			var lag int64
			for _, p := range partitions {
				sum.Add(messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}, p.Protection)
				m.view.States[p.State]++
				if p.Protection.Level != protection.FailedOver {
					lag += max(0, p.SeenLag)
				}
			}
			total.Merge(sum)
			sum.AddTopic(report, partitions[0].Topic)
			name := partitions[0].Topic
			m.Topics = append(m.Topics, TopicStatus{
				Name:      name,
				State:     m.Cycle[name].State,
				Exposure:  exposure(sum, lag),
				DeletedAt: partitions[0].DeletedAt(),
			})
			m.Details = append(m.Details, partitions...)
			if sum.HasOnlyDeleted() {
				deletedLag += lag
			} else {
				lastKnownLag += lag
			}
		} else {
			m.Suspended = append(m.Suspended, slices.DeleteFunc(slices.Clone(partitions),
				func(p DescribedPartition) bool { return !p.IsSuspended() })...)
		}
		rest = rest[n:]
	}
	m.OtherTopics = reported - len(m.Topics)
	if missing := int(l.TopicCount) - reported; missing > 0 {
		total.Merge(protection.Summary{
			Risk:    "no node reported " + plural.Count(missing, "topic"),
			Figures: protection.Figures{UnknownLags: 1, UnknownRPOs: 1},
		})
	}
	if total.HasOnlyDeleted() {
		lastKnownLag = deletedLag
	}
	total.AddMirror(report)
	m.PointsUnknown = total.Transactional && (report == nil || report.PointsUnknown)
	m.Exposure = exposure(total, lastKnownLag)
	m.view.Summary = total
	m.view.Report = report
	return m
}

// findReplaced returns findings, because an outage of the source would hide the partitions' own reasons.
func findReplaced(partitions []DescribedPartition, topics *messages.Patterns) (found []protection.Finding) {
	for _, replacement := range []protection.Replacement{protection.ReplacedLog, protection.RecopiedLog} {
		f := replacement.Finding()
		for _, p := range partitions {
			applies := p.Protection.Level != protection.FailedOver && p.Protection.Replacement == replacement
			if applies && topics.Match(p.Topic) && !f.Names(p.Topic) {
				f.Topics = append(f.Topics, p.Topic)
			}
		}
		if len(f.Topics) > 0 {
			found = append(found, f)
		}
	}
	return found
}

func exposure(s protection.Summary, lastKnownLag int64) Exposure {
	e := Exposure{Lag: s.Lag(), LastKnownLag: lastKnownLag, RPOMillis: millis(s.RPO()), Partitions: s.Partitions}
	e.Status, e.Reason = s.Level()
	if e.RPOMillis >= 0 && s.CompleteAt > 0 {
		e.MissingAfter = time.UnixMilli(s.CompleteAt).UTC()
	}
	return e
}

// millis converts d to milliseconds. A negative duration means unknown and becomes -1.
func millis(d time.Duration) int64 {
	if d < 0 {
		return -1
	}
	return d.Milliseconds()
}
