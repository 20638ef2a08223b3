package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// truncation describes the records that a start removes from a partition, as predicted by
// --dry-run or reported by --describe.
type truncation struct{ offset, records, bytes int64 }

func dryRun(t *testing.T, n *nodetest.Node) map[string]truncation {
	t.Helper()
	code, out, errs := runMirrorsTool(t, n, "--start", "--topics", "t", "--dry-run")
	require.Equal(t, exitOK, code, out+errs)
	rows := map[string]truncation{}
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) > 5 && f[0] == "t" {
			var nums [3]int64
			for i := range nums {
				var err error
				nums[i], err = strconv.ParseInt(f[3+i], 10, 64)
				require.NoError(t, err, line)
			}
			rows["t-"+f[1]] = truncation{nums[0], nums[1], nums[2]}
		}
	}
	require.Contains(t, out, "Dry run: nothing was changed.")
	t.Log(out)
	return rows
}

func describedTruncations(t *testing.T, n *nodetest.Node) (map[string]truncation, error) {
	t.Helper()
	code, out, errs := runMirrorsTool(t, n, "--describe", "--json")
	require.Equal(t, exitOK, code, errs)
	var described []struct {
		Topic                         string
		Partition                     int32
		State                         string
		Lag                           int64
		CutRecords, CutBytes, CutFrom int64
	}
	require.NoError(t, json.Unmarshal([]byte(out), &described))
	rows := map[string]truncation{}
	for _, d := range described {
		if d.State != "MIRRORING" || d.Lag != 0 {
			return nil, fmt.Errorf("%s-%d is %s, lag %d", d.Topic, d.Partition, d.State, d.Lag)
		}
		rows[fmt.Sprintf("%s-%d", d.Topic, d.Partition)] = truncation{d.CutFrom, d.CutRecords, d.CutBytes}
	}
	return rows, nil
}

// endOffsets returns the end offsets of topic t by partition.
func endOffsets(t *testing.T, cl *kgo.Client) map[string]string {
	t.Helper()
	out := map[string]string{}
	ends, err := kadm.NewClient(cl).ListEndOffsets(t.Context(), "t")
	require.NoError(t, err)
	ends.Each(func(o kadm.ListedOffset) { out[fmt.Sprintf("t-%d", o.Partition)] = fmt.Sprint(o.Offset) })
	return out
}

// failOver stops mirroring topic t and waits until it is writable.
func failOver(t *testing.T, adm *client.Client) {
	t.Helper()
	nodetest.StopTopics(t, adm, "t")
	testkit.Await(t, "t is stopped", func() error {
		d, err := adm.DescribeClusterMirrors(t.Context(), []string{"m"}, client.DescribeOptions{})
		require.NoError(t, err)
		for _, p := range d.Mirrors["m"].Partitions {
			if p.Topic == "t" && p.State != "STOPPED" {
				return errors.New(p.State)
			}
		}
		return nil
	})
}

// A dry run of a failback changes nothing and predicts exactly what the real --start truncates.
// The original source has records that were never mirrored. They are either in the last leader
// epoch that both clusters share, or in a later epoch that each cluster used for different
// records.
func TestDryRunPredictsTruncation(t *testing.T) {
	t.Parallel()
	for _, epochReused := range []bool{false, true} {
		t.Run(fmt.Sprintf("epoch_reused=%t", epochReused), func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				p := nodetest.StartPair(t)
				failOver(t, p.Mirrors)
				// These records are not mirrored, but belong to a leader epoch that both clusters have.
				nodetest.Produce(t, p.SrcClient, "t", 7)
				if epochReused {
					d, err := p.Mirrors.DescribeClusterMirrors(t.Context(), []string{"m"}, client.DescribeOptions{})
					require.NoError(t, err)
					matchLeaderEpochs(t, p.Src, d.Mirrors["m"].Partitions)
					nodetest.Produce(t, p.SrcClient, "t", 5)
				}
				nodetest.Produce(t, p.DstClient, "t", 3)

				back, _, _ := nodetest.Connect(t, p.Src.Kafka())
				bootstrap := p.Dst.Kafka()
				require.NoError(t,
					back.CreateClusterMirror(t.Context(), "m", map[string]*string{"bootstrap.servers": &bootstrap}))
				testkit.Await(t, "the source's id is learned", func() error {
					if m := p.Src.Store.Image().Mirror("m"); m == nil || m.Configs["mirror.source.cluster.id"] == "" {
						return errors.New("not yet")
					}
					return nil
				})
				changes := func() string {
					ends, err := kadm.NewClient(p.SrcClient).ListEndOffsets(t.Context(), messages.MirrorStateTopic, "t")
					require.NoError(t, err)
					all := []string{fmt.Sprint(p.Src.Store.Image().Offset())}
					for _, o := range ends.Offsets().Sorted() {
						all = append(all, fmt.Sprintf("%s-%d ends at %d", o.Topic, o.Partition, o.At))
					}
					return strings.Join(all, "\n")
				}
				awaitEventsCopied(t, p.Src)
				before := changes()
				planned := dryRun(t, p.Src)
				require.Equal(t, planned, dryRun(t, p.Src))
				require.Equal(t, before, changes(), "the dry run has written something")
				want := int64(7)
				if epochReused {
					want += 5
				}
				require.Equal(t, want, planned["t-0"].records+planned["t-1"].records)

				code, out, errs := runMirrorsTool(t, p.Src, "--start", "--topics", "t")
				require.Equal(t, exitOK, code, out+errs)
				var got map[string]truncation
				testkit.Await(t, "the copy is complete", func() (err error) {
					if got, err = describedTruncations(t, p.Src); err == nil &&
						fmt.Sprint(endOffsets(t, p.SrcClient)) != fmt.Sprint(endOffsets(t, p.DstClient)) {
						err = errors.New("the logs differ")
					}
					return err
				})
				for tp, plan := range planned {
					if plan.records == 0 {
						plan = truncation{} // --describe omits the truncation fields if no records were removed
					}
					require.Equal(t, plan, got[tp], tp)
				}
			})
		})
	}
}

// matchLeaderEpochs raises the leader epochs of topic t on node n to the epochs in like, which
// describes another cluster's partitions.
func matchLeaderEpochs(t *testing.T, n *nodetest.Node, like []client.DescribedPartition) {
	t.Helper()
	topic := n.Store.Image().Topic("t")
	var cmd messages.BumpLeaderEpochs
	for _, p := range like {
		if p.Topic == "t" {
			cmd.Bumps = append(cmd.Bumps, messages.EpochBump{
				TopicID: topic.ID, Partition: p.Partition, MinLeaderEpoch: p.LeaderEpoch - 1,
			})
		}
	}
	out := n.Controller.Submit(t.Context(), messages.Requester{Principal: "User:test"}, cmd)
	require.NoError(t, out.Err)
	for _, i := range out.Items {
		require.NoError(t, i.Err)
	}
	for _, p := range like {
		if p.Topic == "t" {
			require.Equal(t, p.LeaderEpoch, n.Store.Image().Topic("t").Partitions[p.Partition].LeaderEpoch)
		}
	}
}

// While the source is down, a dry run of --start reports why the outcome is unknown, and a dry run
// of --stop reports the age of its lag figures.
func TestDryRunReportsUncertaintyWhileSourceIsDown(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		failOver(t, p.Mirrors)
		nodetest.Stop(t, p.Src)
		code, out, errs := runMirrorsTool(t, p.Dst, "--start", "--topics", "t", "--dry-run")
		require.Equal(t, exitFailed, code)
		require.Equal(t, 1, strings.Count(out, "unknown: "), out)
		require.Contains(t, out, "the log is empty", "partition 1 has nothing to lose")
		require.Contains(t, out, p.Src.Kafka(), "why")
		require.Contains(t, errs, "could not be determined for 1 partition")
		code, out, errs = runMirrorsTool(t, p.Dst, "--stop", "--topics", "c", "--dry-run")
		require.Equal(t, exitOK, code, errs)
		require.Contains(t, out, "Would lose 0 records, based on source offsets that are up to ")
		require.Regexp(t, `(?m)^c +0 +MIRRORING +0 +\d+m?s +0 *$`, out)
	})
}
