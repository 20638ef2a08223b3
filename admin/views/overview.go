package views

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// tallyRequest asks a node for a summary (tally) of the partitions that it leads. The node returns
// one tally per topic in Topics or, if Topics is empty, one per mirror.
type tallyRequest struct{ Topics []string }

// tally sums up the partitions of a topic or a mirror.
type tally struct {
	Summary        protection.Summary
	States         map[string]int // number of partitions by state; the key "" counts those that no node reported
	Records, Bytes int64
	Size           int64         // bytes of the leaders' logs
	Failover       failoverTally // only for a mirror
	Links          linkTally     `json:",omitzero"` // likewise
	// Report is the part of the coordinator's report that concerns the topic or the mirror.
	Report     *protection.Report
	OffsetsAge time.Duration // time since group offsets were last copied, or -1
}

// tallies holds tallies by the name of their topic or mirror.
type tallies map[string]*tally

func (ts tallies) get(name string) *tally {
	if ts[name] == nil {
		ts[name] = &tally{States: map[string]int{}, OffsetsAge: -1}
	}
	return ts[name]
}

func (ts tallies) merge(other tallies) {
	for name, o := range other {
		t := ts.get(name)
		t.Summary.Merge(o.Summary)
		for state, n := range o.States {
			t.States[state] += n
		}
		t.Records = t.Records + o.Records
		t.Bytes = t.Bytes + o.Bytes
		t.Size = t.Size + o.Size
		t.Links.merge(o.Links)
		t.Failover.Loss.Merge(o.Failover.Loss)
		t.Failover.Written += o.Failover.Written
		t.Report = cmp.Or(o.Report, t.Report)
		t.OffsetsAge = max(t.OffsetsAge, o.OffsetsAge)
	}
}

// each calls f for each topic in r.Topics, with the topic's name. If r.Topics is empty, it calls f
// for every mirror topic, with the name of the topic's mirror.
func (r tallyRequest) each(image *metadata.Image, f func(name string, t *metadata.Topic)) {
	for _, name := range r.Topics {
		if t := image.Topic(name); t != nil {
			f(name, t)
		}
	}
	if len(r.Topics) > 0 {
		return
	}
	for _, t := range image.Topics() {
		if t.Mirror != "" {
			f(t.Mirror, t)
		}
	}
}

func (s share) tallies(r tallyRequest) tallies {
	out := tallies{}
	// Declare tp outside the loop. Summary.Add makes it escape to the heap, which would otherwise
	// cost one allocation per partition.
	var tp messages.TopicPartition
	failedOver := map[*metadata.Topic]bool{}
	for _, m := range s.image.Mirrors() {
		if len(r.Topics) > 0 {
			break
		}
		for _, topic := range failedOverTopics(s.image, m.Name) {
			failedOver[topic] = true
		}
	}
	r.each(s.image, func(name string, topic *metadata.Topic) {
		t := out.get(name)
		for i := range topic.Partitions {
			if !s.covers(topic.Partitions[i].Leader) {
				continue
			}
			tp = messages.TopicPartition{Topic: topic.Name, Partition: int32(i)}
			p := s.describe(tp)
			t.Summary.Add(&tp, p.Protection)
			t.States[p.State]++
			if len(r.Topics) == 0 {
				t.Links.add(topic, &p)
			}
			if p.Protection.Level != protection.FailedOver {
				t.Records += p.EndOffset - p.StartOffset
			}
			t.Bytes = t.Bytes + p.Bytes
			t.Size = t.Size + p.Size
			if p.Progress.StoppedAt != 0 && failedOver[topic] {
				t.Failover.Loss.Add(p.Progress, p.Protection.IsDeleted())
				t.Failover.Written += max(0, p.EndOffset-p.Progress.LocalWritesFrom)
			}
		}
	})
	return out
}

func (c *Console) localTallies(r tallyRequest) tallies {
	s := c.localShare()
	out := s.tallies(r)
	if len(r.Topics) > 0 {
		reports := map[string]*protection.Report{}
		r.each(s.image, func(name string, t *metadata.Topic) {
			if _, read := reports[t.Mirror]; !read {
				reports[t.Mirror] = c.cfg.Local.Report(t.Mirror).Select(func(topic string) bool {
					return slices.Contains(r.Topics, topic)
				})
			}
			out.get(name).Report = reports[t.Mirror]
			out.get(name).OffsetsAge = c.cfg.Local.TopicOffsetsAge(t.Mirror, name)
		})
		return out
	}
	for _, m := range s.image.Mirrors() {
		if report := c.cfg.Local.Report(m.Name); report != nil {
			out.get(m.Name).Report = report
			out.get(m.Name).OffsetsAge = report.ExactOffsetsAge()
		}
	}
	return out
}

// Status is the protection of one mirror across all nodes.
type Status struct {
	Summary protection.Summary // includes the report
	Report  *protection.Report // nil if the mirror's coordinator did not respond
}

// Statuses returns the status of each mirror in image by name, as the overview shows it.
func (c *Console) Statuses(ctx context.Context, image *metadata.Image) map[string]Status {
	out := map[string]Status{}
	if len(image.Mirrors()) == 0 {
		return out
	}
	all, _ := c.mirrorTallies(ctx, image)
	for _, m := range image.Mirrors() {
		out[m.Name] = Status{all[m.Name].Summary, all[m.Name].Report}
	}
	return out
}

// mirrorTallies returns the complete tally of each mirror, and the nodes that did not respond.
func (c *Console) mirrorTallies(ctx context.Context, image *metadata.Image) (tallies, []messages.NodeID) {
	all, unreachable := c.clusterTallies(ctx, image, tallyRequest{})
	for _, m := range image.Mirrors() {
		t := all.get(m.Name)
		t.Summary.AddMirror(t.Report)
	}
	return all, unreachable
}

// findingRow is a risk or a note.
type findingRow struct {
	Kind protection.Kind `json:"kind"`
	Risk bool            `json:"risk"`
	Text string          `json:"text"`
}

// completeCommands gives the commands in the row's messages the connection and the mirror.
func (row *mirrorRow) completeCommands(conn protection.Connection) {
	row.Reason = conn.Complete(row.Reason, row.Name)
	row.Situation.Sentence = conn.Complete(row.Situation.Sentence, row.Name)
	for i, f := range row.Findings {
		row.Findings[i].Text = conn.Complete(f.Text, row.Name)
	}
}

func (row *mirrorRow) addFindings(r *protection.Report) {
	if r == nil {
		return
	}
	for _, f := range r.Findings {
		row.Findings = append(row.Findings, findingRow{f.Kind, f.Risk, f.String()})
	}
	row.Retire = protection.RetirePatterns(r.Findings)
	row.SourceKind = r.Source
	row.Target = newTargetRow(r.Target)
}

// label turns a string into the fmt.Stringer that [protection.Summary.Add] takes as a partition
// name.
type label string

func (l label) String() string { return string(l) }

// clusterTallies merges the tallies of all nodes, and also returns the nodes that did not respond.
func (c *Console) clusterTallies(
	ctx context.Context, image *metadata.Image, r tallyRequest,
) (tallies, []messages.NodeID) {
	g := gather(ctx, c, talliesCall, image, r)
	out := unreportedShare(image, g.nodes).tallies(r)
	for _, response := range g.responses {
		out.merge(response)
	}
	// During a leader change the nodes' metadata differs, so no node may have reported a partition.
	// Compare with the expected partition counts, and add the missing partitions as unreported.
	want := map[string]int{}
	r.each(image, func(name string, t *metadata.Topic) { want[name] += len(t.Partitions) })
	for name, n := range want {
		for t := out.get(name); t.Summary.Partitions < n; {
			t.Summary.Add(label("a partition that is changing its leader"), protection.Unreported())
			t.States[""]++
		}
	}
	return out, g.unreachable
}

// summaryRow holds the fields that topics and mirrors have in common.
type summaryRow struct {
	verdict
	Partitions       int            `json:"partitions"`
	States           map[string]int `json:"states"`
	OffsetsAgeMillis int64          `json:"offsetsAgeMs"`
	Size             int64          `json:"size"` // bytes of one replica; -1 if any partition did not report
}

func (t *tally) row() summaryRow {
	level, reason := t.Summary.Level()
	row := summaryRow{
		verdict{level, reason, t.Summary.Lag(), millis(t.Summary.RPO())}, t.Summary.Partitions, t.States,
		millis(t.OffsetsAge), t.Size,
	}
	if t.States[""] > 0 {
		row.Size = -1
	}
	return row
}

type mirrorRow struct {
	summaryRow
	Name       string                `json:"name"`
	Source     string                `json:"source"`
	Situation  protection.Situation  `json:"situation"`
	SourceKind protection.SourceKind `json:"sourceKind,omitempty"`
	Findings   []findingRow          `json:"findings"`
	// The topics for "kagami retire", if that resolves a risk.
	Retire string                   `json:"retire,omitempty"`
	Topics int                      `json:"topics"`
	Levels map[protection.Level]int `json:"levels"` // number of partitions by protection level
	// Records is the sum of end offset minus start offset over the partitions that have not failed
	// over.
	Records int64 `json:"records"`
	Bytes   int64 `json:"bytes"` // total bytes mirrored; -1 if any partition did not report

	Failover  *failoverRow `json:"failover,omitempty"`
	ReturnsTo string       `json:"returnsTo,omitempty"` // the target of a running return
	Target    *targetRow   `json:"target,omitempty"`
	Chart     []point      `json:"chart,omitempty"`
	Diagram   diagram      `json:"diagram"`

	tally *tally
}

// targetRow names a mirror's target. The mirror's figures and findings describe it.
type targetRow struct {
	Address string `json:"address"`
	Fed     bool   `json:"fed"`
}

// newTargetRow returns nil if t is nil or has been removed.
func newTargetRow(t *protection.Target) *targetRow {
	if t == nil || t.Phase == messages.TargetRemoved {
		return nil
	}
	return &targetRow{Address: t.Address, Fed: t.Fed()}
}

type overview struct {
	TimeMillis int64           `json:"timeMs"`
	ClusterID  string          `json:"clusterId"`
	Node       messages.NodeID `json:"node"`
	Version    string          `json:"version"`
	// Bootstrap address for the command lines that the console suggests.
	Bootstrap string `json:"bootstrap"`
	// True if clients need TLS or SASL settings to connect to Bootstrap.
	Secured     bool              `json:"secured"`
	NotReady    string            `json:"notReady"`
	Disks       []string          `json:"disks,omitempty"` // describes the disks that have reached a reserve
	Nodes       []string          `json:"nodes,omitempty"` // describes the nodes that are sick or down
	Unreachable []messages.NodeID `json:"unreachable"`
	Mirrors     []mirrorRow       `json:"mirrors"`
}

// overview returns the status of all mirrors, with their charts if chartRange is set.
func (c *Console) overview(ctx context.Context, chartRange string) (overview, error) {
	span, err := parseRange(chartRange)
	if err != nil {
		return overview{}, err
	}
	image := c.cfg.Metadata.Image()
	o := overview{ClusterID: image.ClusterID(), Node: c.cfg.Node, Version: c.cfg.Version}
	conn := c.connection(image)
	o.Bootstrap = conn.Bootstrap
	o.Secured = conn.Secured
	if err := c.cfg.Ready(ctx); err != nil {
		o.NotReady = err.Error()
	}
	if c.cfg.DiskWarnings != nil {
		o.Disks = c.cfg.DiskWarnings()
	}
	if c.cfg.NodeWarnings != nil {
		o.Nodes = c.cfg.NodeWarnings()
	}
	o.Mirrors, o.Unreachable = c.sampleMirrors(ctx, image)
	o.TimeMillis = c.cfg.Clock.Now().UnixMilli()
	for i, m := range o.Mirrors {
		if span > 0 {
			o.Mirrors[i].Chart = c.charts.since(m.Name, o.TimeMillis-span.Milliseconds())
		}
		if back := image.Return(m.Name); back.Runs() {
			o.Mirrors[i].ReturnsTo = back.Address
		}
		o.Mirrors[i].Diagram = newDiagram(image, &o.Mirrors[i], o.Bootstrap)
	}
	return o, nil
}

// connection returns how the commands that the console suggests reach this node.
func (c *Console) connection(image *metadata.Image) (conn protection.Connection) {
	n := image.Node(c.cfg.Node)
	if n == nil || len(n.Endpoints) == 0 {
		return conn
	}
	e := n.Endpoints[0]
	conn.Bootstrap = net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
	conn.Secured = e.Protocol != "PLAINTEXT"
	return conn
}

// sampleMirrors returns the status of all mirrors and the nodes that did not respond, and adds a sample to the charts.
func (c *Console) sampleMirrors(ctx context.Context, image *metadata.Image) ([]mirrorRow, []messages.NodeID) {
	now := c.cfg.Clock.Now().UnixMilli()
	rows := []mirrorRow{}
	all, unreachable := c.mirrorTallies(ctx, image)
	for _, m := range image.Mirrors() {
		t := all.get(m.Name)
		s := &t.Summary
		if t.States[""] > 0 {
			t.Bytes = -1
		}
		view := protection.View{
			Mirror:  m.Name,
			Source:  m.Configs[config.BootstrapServers],
			Summary: *s,
			States:  t.States,
			Report:  t.Report,
		}
		rows = append(rows, mirrorRow{
			summaryRow: t.row(), Name: m.Name, Source: view.Source, Situation: view.Situation(c.connection(image)),
			Findings: []findingRow{},
			Topics:   len(image.TopicsOfMirror(m.Name)), Records: t.Records, Bytes: t.Bytes,
			Failover: newFailoverRow(image, m.Name, t.Failover),
			tally:    t,
			Levels: map[protection.Level]int{
				protection.AtRisk: s.AtRisk, protection.CatchingUp: s.CatchingUp, protection.FailedOver: s.FailedOver,
				protection.Protected: s.Partitions - s.AtRisk - s.CatchingUp - s.FailedOver,
			},
		})
		rows[len(rows)-1].addFindings(t.Report)
		rows[len(rows)-1].completeCommands(c.connection(image))
	}
	if ctx.Err() == nil { // otherwise the values are unknown only because the caller has left
		c.charts.record(now, rows, c.SampleInterval())
	}
	return rows, unreachable
}

type topicRow struct {
	summaryRow
	Topic   string `json:"topic"`
	Mirror  string `json:"mirror"`
	Desired string `json:"desired"`
}

var topicList = list[topicRow]{
	name: func(t topicRow) (string, int32) { return t.Topic, 0 },
	columns: map[string]func(topicRow) sortKey{
		"mirror":     func(t topicRow) sortKey { return sortKey{Text: t.Mirror} },
		"partitions": func(t topicRow) sortKey { return number(t.Partitions) },
		"status":     func(t topicRow) sortKey { return severity(t.Level) },
		"size":       func(t topicRow) sortKey { return number(t.Size) },
		"lag":        func(t topicRow) sortKey { return measured(t.Lag) },
		"rpo":        func(t topicRow) sortKey { return measured(t.RPOMillis) },
		"offsets":    func(t topicRow) sortKey { return measured(t.OffsetsAgeMillis) },
	},
}

// measuredTopicsMax is the number of topics that can be sorted by a value that their leaders measure. A topic
// spans nodes, so that takes every node's tally of every topic.
const measuredTopicsMax = 2000

func (c *Console) topics(ctx context.Context, f filter, sort, after string) (page[topicRow], error) {
	o, err := topicList.parse(sort, after)
	if err != nil {
		return page[topicRow]{}, err
	}
	image := c.cfg.Metadata.Image()
	var rows []topicRow
	for _, t := range image.Topics() {
		if f.selects(t) {
			rows = append(rows, topicRow{
				summaryRow{Partitions: len(t.Partitions)}, t.Name, t.Mirror, t.Desired.String(),
			})
		}
	}
	var warnings []string
	if !slices.Contains([]string{byName, "mirror", "partitions"}, o.Column) {
		if len(rows) <= measuredTopicsMax {
			c.fillTopics(ctx, image, rows)
			return topicList.page(o, rows), nil
		}
		o = order{Column: byName, After: o.After}
		warnings = []string{
			fmt.Sprintf("This list is sorted by name, because it has more than %d topics. Narrow it with the search, "+
				"or sort the partitions instead.", measuredTopicsMax),
		}
	}
	p := topicList.page(o, rows)
	c.fillTopics(ctx, image, p.Rows)
	p.Warnings = warnings
	return p, nil
}

// fillTopics sets the summaries of rows. It requests a page at a time, so that the responses stay small.
func (c *Console) fillTopics(ctx context.Context, image *metadata.Image, rows []topicRow) {
	var wg sync.WaitGroup
	for chunk := range slices.Chunk(rows, pageSize) {
		wg.Go(func() {
			var r tallyRequest
			for _, row := range chunk {
				r.Topics = append(r.Topics, row.Topic)
			}
			all, _ := c.clusterTallies(ctx, image, r)
			for i := range chunk {
				t := all.get(chunk[i].Topic)
				t.Summary.AddTopic(t.Report, chunk[i].Topic)
				chunk[i].summaryRow = t.row()
			}
		})
	}
	wg.Wait()
}
