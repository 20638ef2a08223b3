//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// migratingGroup is a consumer group that moves from the source to the destination. It is not
// safe for concurrent use.
type migratingGroup struct {
	name      string
	opts      []kgo.Opt
	read      map[int32]int64 // next offset to consume, by partition
	committed map[int32]int64 // commits that the source acknowledged
	seen      map[int32]map[int64]bool
	err       error
}

// consume consumes from the source until ctx ends. It skips every third commit, so that the group's
// position runs ahead of its committed offset.
func (g *migratingGroup) consume(ctx context.Context, bootstrap string) {
	cl, err := testkit.NewClient(bootstrap, append([]kgo.Opt{
		kgo.ConsumerGroup(g.name), kgo.ConsumeTopics("cutover"), kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		// This timeout keeps LeaveGroup from blocking for long once the source is dead.
		kgo.RetryTimeout(2 * time.Second),
	}, g.opts...)...)
	if err != nil {
		g.err = err
		return
	}
	defer cl.Close()
	for n := 0; ctx.Err() == nil; n++ {
		records := cl.PollRecords(ctx, 200).Records()
		for _, r := range records {
			g.markConsumed(r)
		}
		if n%3 == 2 || len(records) == 0 || cl.CommitRecords(ctx, records...) != nil {
			continue
		}
		for _, r := range records {
			g.committed[r.Partition] = max(g.committed[r.Partition], r.Offset+1)
		}
	}
}

func (g *migratingGroup) markConsumed(r *kgo.Record) {
	g.read[r.Partition] = max(g.read[r.Partition], r.Offset+1)
	if g.seen[r.Partition] == nil {
		g.seen[r.Partition] = map[int64]bool{}
	}
	g.seen[r.Partition][r.Offset] = true
}

// resumeOnDestination consumes from the destination up to the given end offsets. It returns the
// first offset consumed from each partition and the number of records that the group had already
// consumed.
func (g *migratingGroup) resumeOnDestination(
	ctx context.Context, bootstrap string, ends map[int32]int64,
) (first map[int32]int64, repeated int, err error) {
	cl, err := testkit.NewClient(bootstrap, append([]kgo.Opt{
		kgo.ConsumerGroup(g.name), kgo.ConsumeTopics("cutover"), kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
	}, g.opts...)...)
	if err != nil {
		return nil, 0, err
	}
	defer cl.CloseAllowingRebalance()
	// A group that has committed the end of a partition receives nothing from it.
	committed, err := kadm.NewClient(cl).FetchOffsets(ctx, g.name)
	if err != nil {
		return nil, 0, err
	}
	first = map[int32]int64{}
	at := map[int32]int64{}
	committed.Each(func(o kadm.OffsetResponse) {
		if o.At >= ends[o.Partition] {
			first[o.Partition] = o.At
			at[o.Partition] = o.At
		}
	})
	done := func() bool {
		for p, end := range ends {
			if at[p] < end {
				return false
			}
		}
		return true
	}
	for !done() {
		f := cl.PollFetches(ctx)
		if err := errors.Join(ctx.Err(), f.Err()); err != nil {
			return first, repeated, fmt.Errorf("group %s on B, at %v of %v: %w", g.name, at, ends, err)
		}
		f.EachRecord(func(r *kgo.Record) {
			if _, ok := first[r.Partition]; !ok {
				first[r.Partition] = r.Offset
			}
			at[r.Partition] = r.Offset + 1
			if g.seen[r.Partition][r.Offset] {
				repeated++
			}
			g.markConsumed(r)
		})
	}
	return first, repeated, nil
}

// Twenty groups of both protocols are consuming when the source dies. After the failover, each
// resumes at or before its last commit and skips no records.
func TestGroupsResumeAfterSourceDies(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	source := kafka.Start(t, kafka.Options{})
	w := newFixtureFor(t, source, NodeOptions{
		Properties: fastRebalanceProperties(map[string]string{"mirror.metadata.refresh.interval.ms": "1000"}),
	})
	w.createTopic("cutover", 4, 1)
	w.createMirror("m")
	w.start("m", "cutover")
	load, err := StartLoad(source.Bootstrap(), LoadOptions{
		Topics: []string{"cutover"}, Size: 50, Pause: 5 * time.Millisecond,
		Client: []kgo.Opt{kgo.DisableIdempotentWrite(), kgo.RecordRetries(2)},
	})
	require.NoError(t, err)
	working, dead := context.WithCancel(w.ctx)
	defer dead()
	var running sync.WaitGroup
	var all []*migratingGroup
	for i := range 20 {
		g := &migratingGroup{
			name: fmt.Sprintf("group-%02d", i), read: map[int32]int64{}, committed: map[int32]int64{},
			seen: map[int32]map[int64]bool{},
		}
		if i%2 == 1 {
			g.opts = []kgo.Opt{kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer())}
		}
		all = append(all, g)
		running.Go(func() { g.consume(working, source.Bootstrap()) })
	}
	// Wait until every group's offsets have been synced at least once.
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		for _, g := range all {
			got, err := fetchCommittedOffsets(w.ctx, w.b, g.name)
			if err != nil || len(got) == 0 {
				return fmt.Errorf("group %s has no offsets on B: %w", g.name, errors.Join(err, errNothingYet))
			}
		}
		return nil
	}))
	at := load.Acked()
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		if load.Acked() < at+2000 {
			return fmt.Errorf("%d records written: %w", load.Acked(), errNothingYet)
		}
		return nil
	}))
	require.NoError(t, source.Kill(1))
	t.Logf("killed the source after %d records", load.Acked())
	dead()
	running.Wait()
	t.Log("stopped the groups on the source")
	_ = load.Stop() // Ignore the error. The last writes fail, because the source is dead.
	w.stop("m", "cutover")
	topicEnds, err := w.b.TopicEnds(w.ctx, "cutover")
	require.NoError(t, err)
	ends := map[int32]int64{}
	written := int64(0)
	for p, e := range topicEnds {
		ends[p] = e.End
		written += e.End
	}
	total := 0
	most := 0
	for _, g := range all {
		require.NoError(t, g.err)
		first, repeated, err := g.resumeOnDestination(w.ctx, w.node.Bootstrap(), ends)
		require.NoError(t, err)
		for p, end := range ends {
			if c, ok := g.committed[p]; ok {
				require.LessOrEqual(t, first[p], c, "group %s resumed past its last commit on partition %d", g.name, p)
			}
			require.LessOrEqual(t, first[p], g.read[p], "group %s skipped records of partition %d", g.name, p)
			for o := range end {
				require.True(t, g.seen[p][o], "group %s never read %d of partition %d", g.name, o, p)
			}
		}
		total = total + repeated
		most = max(most, repeated)
	}
	t.Logf("%d offsets on B; %d groups read %d records a second time, one at most %d", written, len(all), total, most)
}

var errNothingYet = errors.New("nothing yet")
