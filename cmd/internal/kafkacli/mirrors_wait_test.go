package kafkacli

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/plural"
	"kagami/messages/wire"
)

// serveStates scripts the responses to DescribeClusterMirrors. Each element of polls gives the
// partition states of topic "big" for one response, and the last element repeats. Responses also
// contain a second topic, which --wait must ignore.
func (d *fakeDestination) serveStates(polls ...[]string) {
	n := 0
	d.Handle(wire.KeyDescribeClusterMirrors, func(int32, kmsg.Request) kmsg.Response {
		now := polls[min(n, len(polls)-1)]
		n++
		m := wire.NewDescribeClusterMirrorsResponseDescribedMirror()
		m.MirrorName = "m"
		big := wire.DescribeClusterMirrorsResponseTopicPartitions{TopicName: "big"}
		for i, s := range now {
			big.Partitions = append(big.Partitions, describedPartition(int32(i), -1, -1, -1, s))
		}
		other := wire.DescribeClusterMirrorsResponseTopicPartitions{
			TopicName: "other", Partitions: []part{describedPartition(0, 1, 1, 0, "MIRRORING")},
		}
		m.Topics = []wire.DescribeClusterMirrorsResponseTopicPartitions{big, other}
		resp := wire.NewPtrDescribeClusterMirrorsResponse()
		resp.Mirrors = append(resp.Mirrors, m)
		return resp
	})
}

func TestStopWithWaitPollsUntilStoppedOrFailed(t *testing.T) {
	b := newFakeDestination(t)
	b.acceptTopics(nil, nil)
	const m, g, s, f = "MIRRORING", "STOPPING", "STOPPED", "FAILED"
	b.serveStates([]string{m, m, f}, []string{m, m, f}, []string{g, s, f}, []string{g, s, f}, []string{s, s, g},
		[]string{s, s, s})
	code, out, errs := b.runMirrors(t, "--stop", "--mirror", "m", "--topics", "big", "--wait")
	require.Zero(t, code, errs)
	require.Equal(t, "Stopped mirroring for 1 topic(s) in mirror m: [big]\n", out)
	require.Equal(t, incompleteWarning(3)+"STOPPED 0 / 3\nSTOPPED 1 / 3\nSTOPPED 2 / 3\nSTOPPED 3 / 3\n", errs)

	b.serveStates([]string{m, m, f}, []string{s, s, f})
	code, _, errs = b.runMirrors(t, "--stop", "--mirror", "m", "--topics", "big", "--wait")
	require.Equal(t, 1, code)
	require.Contains(t, errs, "STOPPED 2 / 3\n1 partition is FAILED, such as big-2; --describe --failed shows why")

	b.serveStates([]string{m, m, f}) // Without --wait, the tool does not poll.
	code, _, errs = b.runMirrors(t, "--stop", "--mirror", "m", "--topics", "big")
	require.Zero(t, code)
	require.Equal(t, incompleteWarning(3), errs)
}

func TestStopWaitsForManyPartitions(t *testing.T) {
	b := newFakeDestination(t)
	b.acceptTopics(nil, nil)
	const n = 10_000
	var polls [][]string
	for done := 0; done <= n; done += n / 4 {
		states := make([]string, n)
		for i := range states {
			states[i] = "STOPPING"
			if i < done {
				states[i] = "STOPPED"
			}
		}
		polls = append(polls, states, states)
	}
	b.serveStates(polls...)
	code, _, errs := b.runMirrors(t, "--stop", "--mirror", "m", "--topics", "big", "--wait")
	require.Zero(t, code, errs)
	want := ""
	for done := 0; done <= n; done += n / 4 {
		want += fmt.Sprintf("STOPPED %d / %d\n", done, n)
	}
	require.Equal(t, incompleteWarning(10000)+want, errs)
}

func TestStartWithWaitPollsUntilMirroring(t *testing.T) {
	b := newFakeDestination(t)
	b.serveConfigs(map[string]*string{"bootstrap.servers": new("a:1")})
	b.source.topics = sourceTopics("big")
	b.acceptTopics(nil, nil)
	b.serveStates([]string{"LOG_TRUNCATION"}, []string{"MIRRORING"})
	code, out, errs := b.runMirrors(t, "--start", "--mirror", "m", "--topics", "big", "--wait")
	require.Zero(t, code, errs)
	require.Contains(t, out, "Started 1 mirror topic(s)")
	require.Equal(t, "MIRRORING 0 / 1\nMIRRORING 1 / 1\n", errs)
}

func TestStopReportsTheAgeOfGroupOffsets(t *testing.T) {
	b := newFakeDestination(t)
	b.serveDescribe(sampleMirrors)
	b.Handle(wire.KeyStopMirrorTopics, func(int32, kmsg.Request) kmsg.Response {
		resp := wire.NewPtrStopMirrorTopicsResponse()
		resp.Topics = []wire.StopMirrorTopicsResponseTopicResult{
			{Name: "a", FinalOffsetSync: true, OffsetsAgeMs: 12}, {Name: "b", OffsetsAgeMs: 90_000},
			{Name: "c", OffsetsAgeMs: -1},
		}
		return resp
	})
	code, _, errs := b.runMirrors(t, "--stop", "--topics", ".*", "--mirror", "my-mirror")
	require.Zero(t, code, errs)
	require.Contains(t, errs, "Group offsets of 1 topic were copied at the stop; they are 12ms old.")
	require.Contains(t, errs, "[b] could be copied at the stop; they are 1m30s old.")
	require.Contains(t, errs, "[c] could be copied at the stop; their age is unknown.")
}

func incompleteWarning(partitions int) string {
	return "Warning: " + plural.Count(partitions, "partition") +
		" had a non-zero or unknown lag and may lack records of the source; --describe shows the last known lag.\n"
}
