// Package rebuild creates a single-node data directory from the surviving directories of a cluster
// whose journal is lost. See docs/how-to/recover-a-cluster.md.
//
// [NewPlan] reads every surviving log and chooses the best copy of each, and [Plan.Write] copies
// those into a new directory. The package never changes the survivors' data and does not read
// JetStream's files.
package rebuild

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"kagami/cluster/checkpoint"
	"kagami/internal/plural"
	"kagami/messages"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// Plan describes what a rebuild will copy and what is known to be missing.
type Plan struct {
	// Node is the ID of the rebuilt node. It defaults to the ID of the first survivor.
	Node messages.NodeID

	survivors  []*survivor
	metadata   choice
	partitions []choice
	warnings   []string
}

// survivor is a data directory of the lost cluster.
type survivor struct {
	persistence.Meta
	dir         string
	logs        map[messages.TopicPartition]*persistence.OfflineLog
	checkpoints map[messages.PartitionKey]checkpoint.Record
}

// NewPlan verifies the logs in the given data directories, whose nodes must be stopped.
func NewPlan(ctx context.Context, dirs []string) (*Plan, error) {
	p := &Plan{}
	for _, dir := range dirs {
		if err := p.addSurvivor(dir); err != nil {
			return nil, err
		}
	}
	p.metadata = p.choose(persistence.Info{
		TopicPartition: messages.TopicPartition{Topic: messages.ClusterMetadataTopic},
		Key:            messages.PartitionKey{TopicID: messages.MetadataTopicID},
	}, messages.NoEpoch, (*logCopy).replayMetadata)
	if best := p.metadata.best; best.image == nil || best.image.ClusterID() == "" {
		return nil, errors.Join(errors.New("no directory has readable cluster metadata: "+
			"add another node's directory or a backup"), best.damage)
	}
	p.Node = p.survivors[0].NodeID
	for _, t := range p.image().Topics() {
		for i := range int32(len(t.Partitions)) {
			info := persistence.Info{
				TopicPartition: messages.TopicPartition{Topic: t.Name, Partition: i},
				Key:            t.Key(i),
			}
			p.partitions = append(p.partitions, p.choose(info, t.Partitions[i].LeaderEpoch, func(c *logCopy) {
				c.verify(func([]byte) error { return ctx.Err() })
			}))
		}
	}
	for _, s := range p.survivors {
		for _, l := range s.logs {
			p.warn("%s is not copied, because its partition is not in the surviving metadata. "+
				"The topic was deleted, or its creation was lost.", l.Dir)
		}
	}
	slices.Sort(p.warnings)
	return p, context.Cause(ctx)
}

func (p *Plan) image() *metadata.Image { return p.metadata.best.image }

func (p *Plan) warn(format string, args ...any) {
	p.warnings = append(p.warnings, fmt.Sprintf(format, args...))
}

func (p *Plan) addSurvivor(dir string) error {
	meta, ok, err := persistence.ReadMeta(persistence.OSFS{}, dir)
	switch {
	case err != nil:
		return fmt.Errorf("read %s: %w", dir, err)
	case !ok:
		return fmt.Errorf("%s is not a data directory: it has no meta.properties", dir)
	case len(p.survivors) > 0 && meta.ClusterID != p.survivors[0].ClusterID:
		return fmt.Errorf("%s has cluster ID %s, but %s has %s: give only directories of one cluster",
			dir, meta.ClusterID, p.survivors[0].dir, p.survivors[0].ClusterID)
	}
	if err := persistence.CheckStopped(dir); err != nil {
		return fmt.Errorf("stop all nodes first: %w", err)
	}
	s := &survivor{Meta: meta, dir: dir, logs: map[messages.TopicPartition]*persistence.OfflineLog{}}
	if s.checkpoints, err = checkpoint.Read(persistence.OSFS{}, dir); err != nil {
		p.warn("The checkpoints of node %d are unreadable, so its logs are judged by their content alone: %v",
			s.NodeID, err)
	}
	logs, err := persistence.ListOfflineLogs(dir)
	if err != nil {
		p.warn("Some logs of node %d are unreadable: %v", s.NodeID, err)
	}
	for _, l := range logs {
		s.logs[l.TopicPartition] = l
		if len(l.Unlisted) > 0 {
			p.warn("%s has segments that its manifest does not list, and that are not used: %s.",
				l.Dir, strings.Join(l.Unlisted, ", "))
		}
	}
	p.survivors = append(p.survivors, s)
	return nil
}

// replayMetadata verifies a copy of the metadata log and builds the metadata image from it. It
// starts from a snapshot in place of the deleted start of the log. If it then hits a damaged
// record, it continues from a later snapshot if there is one.
func (c *logCopy) replayMetadata() {
	for from := c.start; ; from = c.end + 1 {
		snapshot, err := metadata.ImageBefore(persistence.OSFS{}, c.log.Dir, from)
		if err != nil {
			if c.image == nil {
				c.end = 0
				c.damage = err
			}
			return
		}
		c.snapshot = snapshot
		c.image = snapshot
		c.start = snapshot.Offset() + 1
		c.verify(func(b []byte) error {
			step, err := c.image.Replay(b)
			if err == nil {
				c.image = step.Delta.New
			}
			return err
		})
	}
}

// String returns the plan as text for the operator.
func (p *Plan) String() string {
	var out strings.Builder
	fmt.Fprintf(&out, "Cluster %s: %s and %s, rebuilt as node %d\n\n",
		p.image().ClusterID(), plural.Count(len(p.image().Topics()), "topic"),
		plural.Count(len(p.image().Mirrors()), "mirror"), p.Node)
	table := tabwriter.NewWriter(&out, 0, 4, 2, ' ', 0)
	_, _ = fmt.Fprintln(table, "PARTITION\tFROM-NODE\tSTART\tEND\tBYTES\tSTATUS")
	var bytes, affected int64
	for _, c := range append([]choice{p.metadata}, p.partitions...) {
		from := "-"
		size := c.best.bytes
		loss := c.loss()
		if c.best.log != nil {
			from = fmt.Sprint(c.best.node)
		}
		if c.head != nil {
			from = fmt.Sprintf("%d,%s", c.head.node, from)
			size = size + c.head.bytes
		}
		bytes += size
		if loss != "" {
			affected++
		}
		_, _ = fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%d\t%s\n",
			c.TopicPartition, from, c.start(), c.best.end, size, cmp.Or(loss, "intact"))
	}
	_ = table.Flush() // writing to a strings.Builder cannot fail
	fmt.Fprintf(&out, "\n%d bytes to copy. %s not intact.\n",
		bytes, plural.Phrase(affected, "partition is", "partitions are"))
	fmt.Fprintln(&out, "Writes that reached none of these logs are lost too, and cannot be listed.")
	for _, n := range p.image().Nodes() {
		if !slices.ContainsFunc(p.survivors, func(s *survivor) bool { return s.NodeID == n.ID }) {
			fmt.Fprintf(&out, "Warning: The directory of node %d was not given. It may have newer records.\n", n.ID)
		}
	}
	for _, w := range p.warnings {
		fmt.Fprintln(&out, "Warning:", w)
	}
	return out.String()
}
