//go:build integration

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

const (
	roundsTopic      = "rounds"
	roundsPartitions = 3
	rounds           = 5
)

// cluster is one of two single-node clusters that alternate as the source.
type cluster struct {
	node *Node
	side *Side
	adm  *client.Client
	seen int // number of audit lines already checked
}

// truncation describes the data that a truncation removed.
type truncation struct{ Records, Bytes, From, To int64 }

// failback is the state of TestRepeatedFailbacksConvergeAndReportTruncations.
type failback struct {
	t       *testing.T
	ctx     context.Context
	created map[*cluster]bool
	written int
	kept    []string // record values that both clusters must hold at the end of the test
	lost    []string // record values that were never mirrored, which a failback must truncate
}

// Two clusters repeatedly fail over to each other and accept conflicting writes each time. After
// every failback their logs must be identical, and both --describe and `kagami audit` must report
// exactly what was truncated. The initial data includes open transactions from a stub source.
func TestRepeatedFailbacksConvergeAndReportTruncations(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	f := &failback{t: t, ctx: ctx, created: map[*cluster]bool{}}
	source := f.startCluster("A")
	dest := f.startCluster("B")
	f.seedTopic(source)
	f.expectKept(f.write(source, 30))
	f.startMirroring(source, dest)
	for round := range rounds {
		f.expectKept(f.write(source, 30))
		f.awaitCaughtUp(source, dest)
		common := f.offsetRanges(source)
		f.stop(dest)

		// Both clusters accept writes, first in their current leader epochs. Both are then bumped
		// to the same epoch and accept more writes, so that one epoch holds different records on
		// each cluster.
		f.expectLost(f.write(source, 7+round))
		f.expectKept(f.write(dest, 11+round))
		epoch := f.bumpEpochs(source, dest)
		f.expectLost(f.write(source, 9))
		f.expectKept(f.write(dest, 13))

		want := f.measureDivergentSuffix(source, common, epoch)
		f.measureDivergentSuffix(dest, common, epoch)
		before := f.describeMirror(source)
		f.startMirroring(dest, source)
		f.checkReportedTruncations(round, source, before, want)
		source, dest = dest, source
	}
	f.verifyValues(source)
	f.verifyValues(dest)
	f.stop(dest)
	require.NoError(t, dest.side.checkNoOpenTransaction(ctx, roundsTopic))
}

func (f *failback) startCluster(name string) *cluster {
	f.t.Helper()
	c := &cluster{node: StartNode(f.t, NodeOptions{})}
	var err error
	c.side, err = NewSide(name, c.node.Bootstrap())
	require.NoError(f.t, err)
	f.t.Cleanup(c.side.Close)
	c.adm, err = c.node.Admin()
	require.NoError(f.t, err)
	f.t.Cleanup(c.adm.Close)
	return c
}

// seedTopic creates the topic on cluster c by mirroring it from a stub source and stopping it.
// Each partition has a committed, an aborted and an open transaction.
func (f *failback) seedTopic(c *cluster) {
	f.t.Helper()
	origin, err := stub.Start(stub.Options{ClusterID: "origin"})
	require.NoError(f.t, err)
	defer func() { require.NoError(f.t, origin.Close()) }()
	id := messages.NewTopicID()
	origin.Update(func(s *stub.State) {
		for n, p := range s.NewTopic(roundsTopic, id, roundsPartitions).Partitions {
			// Write three transactions: the first is committed, the second aborted and the third
			// left open.
			for pid := range int64(3) {
				f.written++
				value := fmt.Sprintf("record %d", f.written)
				f.expectKept([]string{value})
				p.Put(stub.Build(stub.Spec{
					Base: p.End(), Epoch: int32(n), Producer: true, ProducerID: pid, Transactional: true,
					Records: []stub.Record{{Value: []byte(value)}},
				}))
				if pid < 2 {
					p.Put(stub.EndMarker(p.End(), int32(n), pid, 0, pid == 0))
				}
			}
			p.Epoch = int32(n)
		}
	})
	require.NoError(f.t,
		c.adm.CreateClusterMirror(f.ctx, "origin", map[string]*string{"bootstrap.servers": new(origin.Address())}))
	topics := []string{roundsTopic}
	res, err := c.adm.StartMirrorTopics(f.ctx, "origin", topics, client.StartOptions{
		TopicMetadata: map[string]client.TopicMetadata{roundsTopic: {ID: id, Partitions: roundsPartitions}},
	})
	require.NoError(f.t, err)
	require.NoError(f.t, res.Err())
	require.NoError(f.t, testkit.Poll(f.ctx, func() error {
		ends, err := c.side.TopicEnds(f.ctx, roundsTopic)
		for p, e := range ends {
			if e.End != 5 {
				return fmt.Errorf("%s-%d: %v", roundsTopic, p, e)
			}
		}
		return err
	}))
	require.Error(f.t, c.side.checkNoOpenTransaction(f.ctx, roundsTopic), "a transaction is open")
	res, err = c.adm.StopMirrorTopics(f.ctx, "origin", topics)
	require.NoError(f.t, err)
	require.NoError(f.t, res.Err())
	require.NoError(f.t, AwaitStates(f.ctx, c.adm, "origin", topics, roundsPartitions, "STOPPED"))
	require.NoError(f.t, c.side.checkNoOpenTransaction(f.ctx, roundsTopic))
}

// write spreads n unique records over the partitions and returns their values.
func (f *failback) write(c *cluster, n int) []string {
	f.t.Helper()
	cl, err := newProducer(c.node.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(f.t, err)
	defer cl.Close()
	var values []string
	var records []*kgo.Record
	for range n {
		f.written++
		values = append(values, fmt.Sprintf("record %d", f.written))
		records = append(records, &kgo.Record{
			Topic: roundsTopic, Partition: int32(f.written % roundsPartitions), Value: []byte(values[len(values)-1]),
		})
	}
	require.NoError(f.t, cl.ProduceSync(f.ctx, records...).FirstErr())
	return values
}

func (f *failback) expectKept(values []string) { f.kept = append(f.kept, values...) }
func (f *failback) expectLost(values []string) { f.lost = append(f.lost, values...) }

// startMirroring starts mirroring and waits until both logs are identical.
func (f *failback) startMirroring(from, to *cluster) {
	f.t.Helper()
	if !f.created[to] {
		f.created[to] = true
		require.NoError(f.t,
			to.adm.CreateClusterMirror(f.ctx, "m", map[string]*string{"bootstrap.servers": new(from.node.Bootstrap())}))
	}
	detail, err := from.side.Topic(f.ctx, roundsTopic)
	require.NoError(f.t, err)
	res, err := to.adm.StartMirrorTopics(f.ctx, "m", []string{roundsTopic},
		client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{
			roundsTopic: {ID: messages.TopicID(detail.ID), Partitions: roundsPartitions},
		}})
	require.NoError(f.t, err)
	require.NoError(f.t, res.Err())
	f.awaitCaughtUp(from, to)
}

func (f *failback) awaitCaughtUp(from, to *cluster) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.ctx, testkit.Timeout)
	defer cancel()
	require.NoError(f.t, AwaitStates(ctx, to.adm, "m", []string{roundsTopic}, roundsPartitions, "MIRRORING"))
	require.NoError(f.t, AwaitConverged(ctx, from.side, to.side, roundsTopic))
}

func (f *failback) stop(c *cluster) {
	f.t.Helper()
	res, err := c.adm.StopMirrorTopics(f.ctx, "m", []string{roundsTopic})
	require.NoError(f.t, err)
	require.NoError(f.t, res.Err())
	require.NoError(f.t, AwaitStates(f.ctx, c.adm, "m", []string{roundsTopic}, roundsPartitions, "STOPPED"))
}

func (f *failback) offsetRanges(c *cluster) map[int32]Ends {
	f.t.Helper()
	ends, err := c.side.TopicEnds(f.ctx, roundsTopic)
	require.NoError(f.t, err)
	return ends
}

// bumpEpochs raises the topic's leader epoch to the same new value on all the given clusters, and
// returns that value.
func (f *failback) bumpEpochs(cs ...*cluster) int32 {
	f.t.Helper()
	highest := int32(0)
	for _, c := range cs {
		for _, p := range f.describeTopic(c).Partitions {
			highest = max(highest, p.LeaderEpoch)
		}
	}
	for _, c := range cs {
		req := wire.NewPtrBumpLeaderEpochsRequest()
		rt := wire.NewBumpLeaderEpochsRequestTopicBump()
		rt.TopicID = messages.TopicID(f.describeTopic(c).ID)
		for p := range int32(roundsPartitions) {
			rp := wire.NewBumpLeaderEpochsRequestPartitionBump()
			rp.PartitionIndex = p
			rp.MinLeaderEpoch = highest + 4
			rt.Partitions = append(rt.Partitions, rp)
		}
		req.Topics = append(req.Topics, rt)
		versions := kversion.Stable()
		wire.RaiseMaxVersions(versions)
		cl := testkit.Client(f.t, c.node.Bootstrap(), kgo.MaxVersions(versions))
		raw, err := cl.Request(f.ctx, req)
		cl.Close()
		require.NoError(f.t, err)
		require.Zero(f.t, raw.(*wire.BumpLeaderEpochsResponse).ErrorCode)
		require.NoError(f.t, testkit.Poll(f.ctx, func() error {
			for _, p := range f.describeTopic(c).Partitions {
				if p.LeaderEpoch != highest+5 {
					return fmt.Errorf("%s-%d has epoch %d, want %d", roundsTopic, p.Partition, p.LeaderEpoch, highest+5)
				}
			}
			return nil
		}))
	}
	return highest + 5
}

// describeTopic looks up the topic with a new client to avoid cached metadata.
func (f *failback) describeTopic(c *cluster) kadm.TopicDetail {
	f.t.Helper()
	s, err := NewSide(c.side.Name, c.node.Bootstrap())
	require.NoError(f.t, err)
	defer s.Close()
	d, err := s.Topic(f.ctx, roundsTopic)
	require.NoError(f.t, err)
	return d
}

// measureDivergentSuffix returns, for each partition, the record count, size and offset range of
// what cluster c has written since its log had the end offsets in common. At least one of those
// batches must have the given leader epoch.
func (f *failback) measureDivergentSuffix(c *cluster, common map[int32]Ends, epoch int32) map[int32]truncation {
	f.t.Helper()
	out := map[int32]truncation{}
	ends := f.offsetRanges(c)
	detail := f.describeTopic(c)
	some := false
	for p, e := range ends {
		batches, err := c.side.Batches(f.ctx, detail, p, common[p].End, e.End)
		require.NoError(f.t, err)
		x := truncation{From: common[p].End, To: e.End}
		for _, b := range batches {
			x.Records += int64(b.Count)
			x.Bytes += int64(b.Size)
			some = some || b.Epoch == epoch
		}
		out[p] = x
	}
	require.True(f.t, some, "%s wrote in epoch %d", c.side.Name, epoch)
	return out
}

// describeRow is a row of the output of --describe --json.
type describeRow struct {
	Partition int32
	State     string
	truncation
}

// UnmarshalJSON decodes a row, copying the Cut* fields into the embedded truncation.
func (r *describeRow) UnmarshalJSON(b []byte) error {
	var row struct {
		Partition                            int32
		State                                string
		CutRecords, CutBytes, CutFrom, CutTo int64
	}
	if err := json.Unmarshal(b, &row); err != nil {
		return err
	}
	*r = describeRow{row.Partition, row.State, truncation{row.CutRecords, row.CutBytes, row.CutFrom, row.CutTo}}
	return nil
}

// describeMirror returns the output of --describe --json by partition.
func (f *failback) describeMirror(c *cluster) map[int32]describeRow {
	f.t.Helper()
	out := map[int32]describeRow{}
	if !f.created[c] {
		return out
	}
	res, err := c.node.Mirrors(f.ctx, "--describe", "--mirror", "m", "--json")
	require.NoError(f.t, err)
	require.Zero(f.t, res.Code, res.Stderr)
	dec := json.NewDecoder(strings.NewReader(res.Stdout))
	if strings.HasPrefix(strings.TrimSpace(res.Stdout), "[") {
		_, err = dec.Token()
		require.NoError(f.t, err)
	}
	for dec.More() {
		var row describeRow
		require.NoError(f.t, dec.Decode(&row), res.Stdout)
		out[row.Partition] = row
	}
	return out
}

// newAuditedTruncations returns, by partition, the truncations that have appeared in `kagami
// audit` since the previous call.
func (f *failback) newAuditedTruncations(c *cluster) map[int32][]truncation {
	f.t.Helper()
	res, err := Run(f.ctx, "kagami", "audit", "--bootstrap-server", c.node.Bootstrap(), "--mirror", "m",
		"--events", "--json")
	require.NoError(f.t, err)
	require.Zero(f.t, res.Code, res.Stderr)
	out := map[int32][]truncation{}
	n := 0
	for dec := json.NewDecoder(strings.NewReader(res.Stdout)); dec.More(); n++ {
		var row struct {
			Partition int32
			Cut       *truncation
		}
		require.NoError(f.t, dec.Decode(&row))
		if row.Cut != nil && n >= c.seen {
			out[row.Partition] = append(out[row.Partition], *row.Cut)
		}
	}
	c.seen = n
	return out
}

// checkReportedTruncations checks that --describe and `kagami audit` on cluster c both report the
// truncations in want. --describe prints running totals, so before must hold its earlier output.
func (f *failback) checkReportedTruncations(
	round int, c *cluster, before map[int32]describeRow, want map[int32]truncation,
) {
	f.t.Helper()
	for p, w := range want {
		require.NoError(f.t, testkit.Poll(f.ctx, func() error {
			// Poll, because the node reports a truncation only after applying it.
			now := f.describeMirror(c)[p]
			got := truncation{now.Records - before[p].Records, now.Bytes - before[p].Bytes, now.From, w.To}
			if got != w {
				return fmt.Errorf("round %d: describe of %s-%d: truncated %+v, want %+v", round, c.side.Name, p, got, w)
			}
			return nil
		}))
	}
	reported := f.newAuditedTruncations(c)
	for p, w := range want {
		var got truncation
		for i, x := range reported[p] {
			if i == 0 {
				got.To = x.To
			} else {
				require.Equal(f.t, reported[p][i-1].From, x.To, "truncations must be contiguous")
			}
			got.Records = got.Records + x.Records
			got.Bytes = got.Bytes + x.Bytes
			got.From = x.From
		}
		require.Equal(f.t, w, got, "round %d: audit of %s-%d", round, c.side.Name, p)
		f.t.Logf("round %d: %s-%d lost %d records, %d bytes, offsets %d to %d, in %d truncations",
			round, c.side.Name, p, w.Records, w.Bytes, w.From, w.To, len(reported[p]))
	}
}

// verifyValues verifies that cluster c stores each value in f.kept once and none of the values in
// f.lost.
func (f *failback) verifyValues(c *cluster) {
	f.t.Helper()
	count := map[string]int{}
	for p, e := range f.offsetRanges(c) {
		starts := map[string]map[int32]kgo.Offset{roundsTopic: {p: kgo.NewOffset().AtStart()}}
		cl := testkit.Client(f.t, c.node.Bootstrap(), kgo.ConsumePartitions(starts), kgo.KeepControlRecords())
		for at := int64(0); at < e.End; {
			fetches := cl.PollFetches(f.ctx)
			require.NoError(f.t, fetches.Err())
			fetches.EachRecord(func(r *kgo.Record) {
				at = r.Offset + 1
				count[string(r.Value)]++
			})
		}
		cl.Close()
	}
	for _, v := range f.kept {
		require.Equal(f.t, 1, count[v], "%s on %s", v, c.side.Name)
	}
	for _, v := range f.lost {
		require.Zero(f.t, count[v], "%s on %s", v, c.side.Name)
	}
}
