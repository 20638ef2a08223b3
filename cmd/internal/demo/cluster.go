package demo

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"kagami/client"
	"kagami/internal/ports"
	"kagami/messages"
	"kagami/messages/batch"
)

// destinationAddrs returns the bootstrap servers of the destination cluster.
func (d *demo) destinationAddrs() string {
	var all []string
	for _, n := range d.b {
		all = append(all, n.kafka)
	}
	return strings.Join(all, ",")
}

// startDestination starts the destination's nodes concurrently, because each one waits for a
// quorum.
func (d *demo) startDestination(ctx context.Context) error {
	var peers []string
	for i := range d.Nodes {
		name := "B"
		if d.Nodes > 1 {
			name = fmt.Sprintf("B%d", i+1)
		}
		n, err := newNodeProcess(name, d.dir)
		if err != nil {
			return err
		}
		d.b = append(d.b, n)
		route, err := ports.FreeAddr()
		if err != nil {
			return err
		}
		peers = append(peers, fmt.Sprintf("%d@%s", i+1, route))
	}
	var g errgroup.Group
	for i, n := range d.b {
		if d.Nodes > 1 {
			n.settings = []string{fmt.Sprintf("node.id=%d", i+1), "cluster.peers=" + strings.Join(peers, ",")}
		}
		g.Go(func() error { return n.start(ctx) })
	}
	return g.Wait()
}

// watchMirroring prints the mirror's progress for one phase of the demo. If the destination has
// several nodes, it kills a partition leader halfway through and restarts that node at the end.
func (d *demo) watchMirroring(ctx context.Context) error {
	if err := waitFor(ctx, time.Minute, d.allPartitionsAdvanced(ctx)); err != nil {
		return fmt.Errorf("wait for mirroring to begin: %w", err)
	}
	if d.Nodes == 1 {
		d.printProgress(ctx, d.Phase)
		return nil
	}
	d.printProgress(ctx, d.Phase/2)
	details, err := d.clientB.admin.ListTopics(ctx, d.topics[0])
	if err != nil {
		return fmt.Errorf("look for a leader on B: %w", err)
	}
	leader := int(details[d.topics[0]].Partitions[0].Leader)
	if leader < 1 || leader > len(d.b) {
		return fmt.Errorf("%s-0 has no leader on B", d.topics[0])
	}
	began := time.Now()
	d.b[leader-1].kill()
	d.logf("   Killed B%d (kill -9), the leader of %s-0.", leader, d.topics[0])
	if err := waitFor(ctx, time.Minute, d.allPartitionsAdvanced(ctx)); err != nil {
		return fmt.Errorf("wait for mirroring to resume without B%d: %w", leader, err)
	}
	d.logf("   All partitions are mirroring again on the remaining nodes, %d ms after the kill.",
		time.Since(began).Milliseconds())
	d.printProgress(ctx, d.Phase/2)
	if err := d.b[leader-1].start(ctx); err != nil {
		return err
	}
	d.logf("   B%d has restarted and is catching up.", leader)
	return nil
}

// allPartitionsAdvanced returns a waitFor check that succeeds once every partition has advanced since the
// check first saw it MIRRORING.
func (d *demo) allPartitionsAdvanced(ctx context.Context) func() (bool, string, error) {
	first := map[messages.TopicPartition]int64{}
	return func() (bool, string, error) {
		desc, err := d.clientB.mirrors.DescribeClusterMirrors(ctx, []string{mirrorName}, client.DescribeOptions{})
		if err != nil || desc.Mirrors[mirrorName] == nil {
			// Keep polling, because the request may have gone to the killed node.
			return false, fmt.Sprint("no response: ", err), nil
		}
		moved := len(desc.Mirrors[mirrorName].Partitions) > 0
		for _, p := range desc.Mirrors[mirrorName].Partitions {
			tp := messages.TopicPartition{Topic: p.Topic, Partition: p.Partition}
			began, seen := first[tp]
			if !seen && p.State == messages.StateMirroring.String() && p.DestinationOffset >= 0 {
				first[tp] = p.DestinationOffset
			}
			moved = moved && seen && p.DestinationOffset > began
		}
		return moved, fmt.Sprintf("%d partitions are mirroring", len(first)), nil
	}
}

// compareReplicas verifies that all replicas of each destination partition hold the same batches
// on disk, starting at the highest of their log start offsets.
func (d *demo) compareReplicas(ctx context.Context) error {
	if d.Nodes == 1 {
		return nil
	}
	var count int
	err := waitFor(ctx, time.Minute, func() (bool, string, error) {
		var reason error
		count, reason = d.checkReplicasEqual(ctx)
		return reason == nil, fmt.Sprint(reason), nil
	})
	if err != nil {
		return fmt.Errorf("compare the replicas on B: %w", err)
	}
	d.logf("   The files of all %d replicas on B hold the same batches, byte for byte.", count)
	return nil
}

var errReplicasDiffer = errors.New("replicas differ")

func (d *demo) checkReplicasEqual(ctx context.Context) (count int, err error) {
	details, err := d.clientB.admin.ListTopics(ctx, d.topics...)
	if err != nil {
		return 0, err
	}
	for _, topic := range d.topics {
		for p, detail := range details[topic].Partitions {
			dirName := fmt.Sprintf("%s-%d", topic, p)
			var logs [][]batchDigest
			start := int64(0)
			for _, id := range detail.Replicas {
				log, err := readBatchDigests(filepath.Join(d.b[id-1].dataDir(), dirName))
				if err != nil {
					return 0, err
				}
				if len(log) > 0 {
					start = max(start, log[0].base)
				}
				logs = append(logs, log)
			}
			if len(logs) < 3 {
				return 0, fmt.Errorf("%w: %s has replicas on %v only", errReplicasDiffer, dirName, detail.Replicas)
			}
			for i, log := range logs {
				logs[i] = slices.DeleteFunc(log, func(b batchDigest) bool { return b.base < start })
				if !slices.Equal(logs[i], logs[0]) {
					return 0, fmt.Errorf("%w: %s on B%d and B%d",
						errReplicasDiffer, dirName, detail.Replicas[0], detail.Replicas[i])
				}
				count++
			}
		}
	}
	return count, nil
}

type batchDigest struct {
	base int64
	sum  [sha256.Size]byte
}

// readBatchDigests returns a digest of each batch in a partition's segments. It skips a partly written
// last batch.
func readBatchDigests(dir string) ([]batchDigest, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		return nil, err
	}
	slices.Sort(files)
	var out []batchDigest
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for len(b) > 0 {
			h, raw, rest, err := batch.Next(b)
			if err != nil {
				break
			}
			out = append(out, batchDigest{base: h.BaseOffset, sum: sha256.Sum256(raw)})
			b = rest
		}
	}
	return out, nil
}
