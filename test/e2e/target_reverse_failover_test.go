//go:build integration

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

func TestFailoverDuringAReversalUsesTheReplacedLogs(t *testing.T) {
	t.Parallel()
	const in, out, progress, group = "lost-in", "lost-out", "lost-connect-offsets", "lost-app"
	single := settings("broker.session.timeout.ms=9000", "auto.create.topics.enable=false")
	a := kafka.Start(t, kafka.Options{Properties: single})
	c := kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID, Properties: single})
	program, err := FaultServer()
	require.NoError(t, err)
	fix := newClusterFixtureFor(t, a, StartCluster(t, ClusterOptions{Program: program, Env: func(dir string) []string {
		return []string{"KAGAMI_FAULT_HOLD=" + duringRefill + "=" + filepath.Join(dir, "*")}
	}}))
	fix.createTopic(in, 1, 1)
	fix.createTopic(out, 1, 1, "cleanup.policy=compact")
	fix.createTopic(progress, 1, 1, "cleanup.policy=compact")
	fix.produceToSource(in, Records{Count: 200})
	fix.produceToSource(out, Records{Count: 1500, Size: 5000, Random: true})
	fix.produceToSource(progress, Records{Count: 10})
	fix.commitOffset(fix.a, group, in, 150)
	fix.createMirror("m")
	toC := fix.addTarget(c, "lost-")
	toA := toC.reversed()
	toC.kagami(0, "failover", "--yes")

	// The application goes on working on C. Its input is copied, and its results are not.
	for _, topic := range []string{in, out, progress} {
		toA.produceToSource(topic, Records{Count: 100, From: 5000})
	}
	toA.commitOffset(toA.a, group, in, fix.endOffset(toA.a, in, 0))
	fix.setBrokerConfig("mirror.replication.throttled.rate", new("1000"))
	fix.alterTopic(fix.b, out, map[string]*string{"mirror.replication.throttled.replicas": new("*")})
	toC.kagami(0, "reverse", "--yes", "--target-config="+fix.writeMirrorConfig("bootstrap.servers="+a.Bootstrap()))
	toA.awaitSameBytes(in)
	toA.awaitStatus("until it has been copied again")
	require.NoError(t, c.Stop(1))
	require.Less(t, fix.endOffset(fix.b, out, 0), int64(1500))
	preview := toA.kagami(0, "failover", "--to", "kagami", "--dry-run")
	t.Log(preview)
	require.Contains(t, preview, "has not been copied again")

	// The leader crashes after the first append of the restoration.
	leader := fix.nodeWithRole("leader", "m", out)
	pipe := filepath.Join(fix.nodes.Node(leader).dir, duringRefill)
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	stopped := make(chan string, 1)
	go func() {
		others := fix.nodes.BootstrapOf(fix.nodes.Others(leader)...)
		res, err := Run(fix.ctx, "kagami", "failover", "--to", "kagami", "--yes", "--bootstrap-server", others)
		stopped <- fmt.Sprint(res.Stdout, res.Stderr, err)
	}()
	var held *os.File
	testkit.Await(t, "the restoration", func() (err error) {
		held, err = os.OpenFile(pipe, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return err
	})
	require.NoError(t, fix.nodes.Node(leader).Kill9())
	require.NoError(t, held.Close())
	report := <-stopped
	t.Log(report)
	require.NotContains(t, report, "Also lost")
	require.NoError(t, fix.nodes.Start(fix.ctx, leader))

	fix.awaitState("m", "STOPPED", in, out, progress)
	for topic, want := range map[string]int{in: 300, out: 1500, progress: 10} {
		got := len(fix.readAll(topic, kgo.ReadCommitted()))
		require.Equal(t, want, got, topic)
	}
	var offsets kadm.OffsetResponses
	testkit.Await(t, "a response", func() (err error) { // the client may still have a connection to the killed process
		offsets, err = fix.b.Admin.FetchOffsets(fix.ctx, group)
		return err
	})
	require.EqualValues(t, 150, offsets[in][0].At)
	require.NoError(t, fix.nodes.AwaitReplicas(fix.ctx, fix.b, 3, in, out, progress))
}
