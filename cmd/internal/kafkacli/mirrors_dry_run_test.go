package kafkacli

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
	"kagami/messages/wire/wiretest"
)

// destLog holds the offsets of one partition on the fake destination.
type destLog struct {
	start, stable, end int64
}

// serveLogs makes the destination serve ListOffsets from the given logs.
func (d *fakeDestination) serveLogs(logs map[string][]destLog) {
	for topic, ps := range logs {
		d.SetTopic(topic, wiretest.Topic{Leaders: make([]int32, len(ps))})
	}
	d.Handle(2, func(_ int32, kreq kmsg.Request) kmsg.Response {
		req := kreq.(*kmsg.ListOffsetsRequest)
		resp := kmsg.NewPtrListOffsetsResponse()
		for _, t := range req.Topics {
			rt := kmsg.NewListOffsetsResponseTopic()
			rt.Topic = t.Topic
			for _, p := range t.Partitions {
				l := logs[t.Topic][p.Partition]
				rp := kmsg.NewListOffsetsResponseTopicPartition()
				rp.Partition = p.Partition
				rp.Offset = l.end
				if p.Timestamp == -2 {
					rp.Offset = l.start
				} else if req.IsolationLevel == 1 {
					rp.Offset = l.stable
				}
				rt.Partitions = append(rt.Partitions, rp)
			}
			resp.Topics = append(resp.Topics, rt)
		}
		return resp
	})
}

// servePlan sets the response to PlanMirrorStart.
func (d *fakeDestination) servePlan(resp wire.PlanMirrorStartResponse) {
	d.Handle(wire.KeyPlanMirrorStart, func(int32, kmsg.Request) kmsg.Response { return &resp })
}

func TestDryRunStartPrintsPlannedTruncations(t *testing.T) {
	b := newFakeDestination(t)
	// The cluster hides the password (nil), and a dry run must work without it.
	b.serveConfigs(map[string]*string{"bootstrap.servers": new("a:1"), "sasl.jaas.config": nil})
	type planned = wire.PlanMirrorStartResponsePlannedPartition
	topics := []wire.PlanMirrorStartResponsePlannedTopic{
		{TopicName: "old", Partitions: []planned{
			{
				PartitionIndex: 1, LogEnd: 50, CutTo: 0, Records: 40, Bytes: 4000,
				Reason: "no last mirror epoch on the source: all is copied again",
			},
			{
				PartitionIndex: 0, LogEnd: 100, CutTo: 90, Records: 10, Bytes: 700,
				Reason: "last mirror epoch 5; diverging inside epoch 5, which ends at 90 on the source",
			},
		}},
		{TopicName: "new", Partitions: []planned{{LogEnd: -1, Reason: "new partition, nothing to truncate"}}},
	}
	b.servePlan(wire.PlanMirrorStartResponse{Topics: topics})
	code, out, errs := b.runMirrors(t, "--start", "--mirror", "m", "--topics", "new,old", "--exclude", "x", "--dry-run")
	require.Zero(t, code, errs)
	require.Empty(t,
		cmp.Diff(
			`TOPIC                                    PARTITION  LOG-END          TRUNCATE-TO      RECORDS      BYTES          REASON
new                                      0          -                0                0            0              new partition, nothing to truncate
old                                      0          100              90               10           700            last mirror epoch 5; diverging inside epoch 5, which ends at 90 on the source
old                                      1          50               0                40           4000           no last mirror epoch on the source: all is copied again
Would truncate 50 records, 4700 bytes in 2 partitions.
Dry run: nothing was changed.
`,
			trimLineEnds(out),
		))
	require.Empty(t, b.Requests(wire.KeyStartMirrorTopics))
	requested := b.Requests(wire.KeyPlanMirrorStart)[0].(*wire.PlanMirrorStartRequest)
	require.Equal(t, []string{"new", "old"}, requested.IncludePatterns)
	require.Equal(t, []string{"x"}, requested.ExcludePatterns)

	topics[0].Partitions[0] = planned{
		PartitionIndex: 1, LogEnd: 50, CutTo: -1, Records: -1, Bytes: -1, Reason: "dial a:1:\nrefused", Unknown: true,
	}
	b.servePlan(wire.PlanMirrorStartResponse{Topics: topics})
	code, out, errs = b.runMirrors(t, "--start", "--mirror", "m", "--topics", "new,old", "--dry-run")
	require.Equal(t, 1, code)
	require.Contains(t, out, "old                                      1          50               -                "+
		"-            -              unknown: dial a:1: refused\n")
	require.Contains(t, out, "Would truncate 10 records, 700 bytes in 1 partition.\nDry run: nothing was changed.\n")
	require.Equal(t, "the truncation could not be determined for 1 partition and 0 nodes\n", errs)

	b.servePlan(wire.PlanMirrorStartResponse{
		Topics: []wire.PlanMirrorStartResponsePlannedTopic{{
			TopicName: "t", Partitions: []planned{{Reason: "loop", Refused: true}},
		}},
	})
	code, out, errs = b.runMirrors(t, "--start", "--mirror", "m", "--topics", "t", "--dry-run")
	require.Equal(t, 1, code)
	require.Contains(t, out, "refused: loop")
	require.Equal(t, "the start would be refused for 1 partition\n", errs)

	b.servePlan(wire.PlanMirrorStartResponse{})
	code, out, _ = b.runMirrors(t, "--start", "--mirror", "m", "--topics", "nothing", "--dry-run")
	require.Zero(t, code)
	require.Equal(t, "No matching topics found yet.\nDry run: nothing was changed.\n", out)

	b.servePlan(wire.PlanMirrorStartResponse{ErrorCode: 7, ErrorMessage: new("the source is unreachable")})
	code, out, errs = b.runMirrors(t, "--start", "--mirror", "m", "--topics", "nothing", "--dry-run")
	require.Equal(t, 1, code)
	require.Empty(t, out)
	require.Equal(t, "mirror m: the source is unreachable\n", errs)
}

func TestDryRunStopPrintsLagAndOpenTransactions(t *testing.T) {
	b := newFakeDestination(t)
	b.servePlan(wire.PlanMirrorStartResponse{})
	b.serveLogs(map[string][]destLog{
		"foo": {{stable: 50, end: 66}, {stable: 84, end: 84}, {stable: 90, end: 90}}, "bar": {{}, {}, {}},
	})
	known := describedPartition(0, 7, 5, 2, "LOG_TRUNCATION")
	known.OpenTransactions = 4
	failed := describedPartition(1, -1, -1, -1, "FAILED") // The source has been down for two hours.
	failed.OpenTransactions = 0
	failed.LogEnd = 100
	failed.SeenSourceOffset = 130
	failed.SeenSourceAgeMs = 7_200_400
	stopped := describedPartition(2, -1, -1, -1, "STOPPED")
	stopped.LogEnd = 10
	stopped.SeenSourceOffset = 20
	stopped.SeenSourceAgeMs = 5
	// This partition has no last known source offset, so its lag is unknown.
	paused := describedPartition(3, -1, -1, -1, "PAUSED")
	paused.LogEnd = 10
	mirrors := map[string]map[string][]part{"my-mirror": {
		"foo": sampleMirrors["my-mirror"]["foo"], "bar": {known, failed, stopped, paused},
	}}
	b.serveDescribe(mirrors)
	code, out, errs := b.runMirrors(t, "--stop", "--mirror", "my-mirror", "--topics", ".*", "--dry-run")
	require.Zero(t, code, errs)
	require.Empty(t,
		cmp.Diff(
			`TOPIC                                    PARTITION  STATE          LAG              AGE        OPEN-TRANSACTIONS
bar                                      0          LOG_TRUNCATION 2                -          4
bar                                      1          FAILED         30               2h0m0s     0
bar                                      2          STOPPED        -                -          none
bar                                      3          PAUSED         -                -          -
foo                                      0          MIRRORING      3                -          from offset 50
foo                                      1          MIRRORING      10               -          none
foo                                      2          MIRRORING      4                -          none
Would lose 49 records, based on source offsets that are up to 2h0m0s old.
The lag of 1 partition is unknown: the source has never responded.
Dry run: nothing was changed.
`,
			trimLineEnds(out),
		))
	require.Empty(t, b.Requests(wire.KeyStopMirrorTopics))
}
