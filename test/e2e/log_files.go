package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

// segmentFiles returns the segment files of a partition directory in offset order.
func (n *Node) segmentFiles(dirName string) ([]string, error) {
	files, err := filepath.Glob(filepath.Join(n.DataDir(), dirName, "*.log"))
	if err != nil {
		return nil, fmt.Errorf("list segments: %w", err)
	}
	slices.Sort(files)
	return files, nil
}

// eachBatch calls f for each batch in a partition directory. The node may be running.
func (n *Node) eachBatch(dirName string, f func(b Batch, raw []byte) error) error {
	files, err := n.segmentFiles(dirName)
	if err != nil {
		return err
	}
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if errors.Is(err, os.ErrNotExist) {
			continue // Retention has just deleted the segment.
		}
		if err != nil {
			return fmt.Errorf("read segment: %w", err)
		}
		for len(raw) >= headerSize && !allZero(raw[:headerSize]) { // Segments may be preallocated with zeros.
			batches, err := splitBatches(raw)
			if err != nil {
				return fmt.Errorf("read segment %s: %w", file, err)
			}
			if len(batches) == 0 {
				break // The last batch is still being written.
			}
			for _, b := range batches {
				if err := f(b, raw[:b.Size]); err != nil {
					return fmt.Errorf("read segment %s: %w", file, err)
				}
				raw = raw[b.Size:]
			}
		}
	}
	return nil
}

func allZero(b []byte) bool { return !slices.ContainsFunc(b, func(c byte) bool { return c != 0 }) }

// FileBatches returns the batches in a partition directory. It fails if offsets or epochs go
// backwards.
func (n *Node) FileBatches(dirName string) ([]Batch, error) {
	var out []Batch
	err := n.eachBatch(dirName, func(b Batch, _ []byte) error {
		if len(out) > 0 && (b.Base <= out[len(out)-1].Last || b.Epoch < out[len(out)-1].Epoch) {
			return fmt.Errorf("%v after %v", b, out[len(out)-1])
		}
		out = append(out, b)
		return nil
	})
	return out, err
}

// batchesFrom drops the batches that end before offset.
func batchesFrom(batches []Batch, offset int64) []Batch {
	i := slices.IndexFunc(batches, func(b Batch) bool { return b.Last >= offset })
	if i < 0 {
		return nil
	}
	return batches[i:]
}

// CompareReplicas returns an error unless all replicas of a topic store the same batches, from the
// highest log start offset among them to the leader's log end offset. If want is positive, each
// partition must also have that many replicas.
func (c *Cluster) CompareReplicas(ctx context.Context, side *Side, topic string, want int) error {
	detail, err := side.Topic(ctx, topic)
	if err != nil {
		return err
	}
	ends, err := side.TopicEnds(ctx, topic)
	if err != nil {
		return err
	}
	for p, e := range ends {
		dirName := fmt.Sprintf("%s-%d", topic, p)
		replicas := detail.Partitions[p].Replicas
		if want > 0 && len(replicas) != want {
			return fmt.Errorf("%s has replicas %v, want %d", dirName, replicas, want)
		}
		logs := map[int32][]Batch{}
		start := e.Start
		for _, id := range replicas {
			if logs[id], err = c.nodes[int(id)].FileBatches(dirName); err != nil {
				return fmt.Errorf("node %d: %w", id, err)
			}
			if len(logs[id]) > 0 && e.Start < e.End {
				start = max(start, logs[id][0].Base)
			}
		}
		first := batchesFrom(logs[replicas[0]], start)
		for _, id := range replicas {
			log := batchesFrom(logs[id], start)
			if err := sameBatches(first, log); err != nil {
				return fmt.Errorf("%s: nodes %d and %d: %w", dirName, replicas[0], id, err)
			}
			end := start
			if len(log) > 0 {
				end = log[len(log)-1].Last + 1
			}
			if end != e.End {
				return fmt.Errorf("%s: the log of node %d ends at %d, its leader %d says %d",
					dirName, id, end, detail.Partitions[p].Leader, e.End)
			}
		}
	}
	return nil
}

func sameBatches(a, b []Batch) error {
	for i := range max(len(a), len(b)) {
		switch {
		case i >= len(a):
			return fmt.Errorf("only the second has %v", b[i])
		case i >= len(b):
			return fmt.Errorf("only the first has %v", a[i])
		case a[i] != b[i]:
			return fmt.Errorf("batch %d: %v and %v", i, a[i], b[i])
		}
	}
	return nil
}

// AwaitReplicas waits until all replicas of the topics store the same batches. If want is positive,
// it also waits until each partition has that many replicas.
func (c *Cluster) AwaitReplicas(ctx context.Context, side *Side, want int, topics ...string) error {
	for _, topic := range topics {
		if err := testkit.Poll(ctx, func() error { return c.CompareReplicas(ctx, side, topic, want) }); err != nil {
			return err
		}
	}
	return nil
}

const metadataDir = "__cluster_metadata-0"

// CheckLeadership replays the node's metadata log and verifies that each leader epoch of a
// partition has one leader, and that leader and controller epochs never decrease. It returns
// the number of (partition, epoch) pairs.
func (n *Node) CheckLeadership() (int, error) {
	type leadership struct {
		key   messages.PartitionKey
		epoch int32
	}
	owners := map[leadership]messages.NodeID{}
	last := map[messages.PartitionKey]int32{}
	img := metadata.EmptyImage()
	claim := int32(-1)
	err := n.eachBatch(metadataDir, func(b Batch, raw []byte) error {
		step, err := img.Replay(raw)
		if err != nil {
			return err
		}
		img = step.Delta.New
		if img.ControllerEpoch() < claim {
			return fmt.Errorf("batch %v: controller epoch %d after %d", b, img.ControllerEpoch(), claim)
		}
		claim = img.ControllerEpoch()
		for name := range step.Delta.Topics {
			t := img.Topic(name)
			if t == nil {
				continue
			}
			for i, p := range t.Partitions {
				key := t.Key(int32(i))
				if before, known := last[key]; known && p.LeaderEpoch < before {
					return fmt.Errorf("batch %v: %s-%d goes from leader epoch %d to %d",
						b, name, i, before, p.LeaderEpoch)
				}
				last[key] = p.LeaderEpoch
				at := leadership{key, p.LeaderEpoch}
				if owner, known := owners[at]; known && owner != p.Leader {
					return fmt.Errorf("batch %v: %s-%d epoch %d belongs to node %d and to node %d",
						b, name, i, p.LeaderEpoch, owner, p.Leader)
				}
				owners[at] = p.Leader
			}
		}
		return nil
	})
	return len(owners), err
}

// CompareMetadata returns an error if the given nodes' metadata logs differ at an offset that both
// contain.
func (c *Cluster) CompareMetadata(ids ...int) error {
	first, err := c.nodes[ids[0]].FileBatches(metadataDir)
	if err != nil {
		return err
	}
	for _, id := range ids[1:] {
		log, err := c.nodes[id].FileBatches(metadataDir)
		if err != nil {
			return err
		}
		if len(log) == 0 || len(first) == 0 {
			return fmt.Errorf("nodes %d and %d have %d and %d batches of metadata", ids[0], id, len(first), len(log))
		}
		start := max(first[0].Base, log[0].Base)
		a := batchesFrom(first, start)
		b := batchesFrom(log, start)
		short := min(len(a), len(b))
		if err := sameBatches(a[:short], b[:short]); err != nil {
			return fmt.Errorf("metadata of nodes %d and %d: %w", ids[0], id, err)
		}
	}
	return nil
}
