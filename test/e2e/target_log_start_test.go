//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// awaitFirstSegmentGone waits until retention has deleted records of a topic on the first broker of a cluster.
func awaitFirstSegmentGone(t *testing.T, c *kafka.Cluster, topic string) {
	t.Helper()
	testkit.Await(t, "retention in "+topic, func() error {
		_, err := os.Stat(filepath.Join(c.LogDir(1), topic+"-0", fmt.Sprintf("%020d.log", 0)))
		if err == nil {
			return errors.New("the first segment exists")
		}
		return nil
	})
}

func TestStandbyThatLacksOlderRecordsIsAtRisk(t *testing.T) {
	t.Parallel()
	const (
		small, host, sized, aged = "head-small", "head-host", "head-sized", "head-aged"
		exclude                  = "mirror.topic.properties.exclude"
	)
	// Only C and Kagami apply retention, so A keeps records that have expired.
	a := kafka.Start(t, kafka.Options{
		Properties: settings("broker.session.timeout.ms=9000", "log.initial.task.delay.ms=86400000"),
	})
	c := kafka.Start(t, kafka.Options{
		ClusterID: kafka.OtherClusterID,
		Properties: settings("broker.session.timeout.ms=9000", "log.initial.task.delay.ms=0",
			"log.retention.check.interval.ms=1000"),
	})
	fix := newFixtureFor(t, a, NodeOptions{Properties: settings("log.retention.check.interval.ms=200")})
	for topic, limit := range map[string]string{
		small: "retention.ms=-1", host: "retention.ms=-1", sized: "retention.bytes=1100000", aged: "retention.ms=1000",
	} {
		fix.createTopic(topic, 1, 1, "segment.bytes=1048576", limit)
		fix.produceToSource(topic, Records{Count: 2000, Size: 2000, Random: true})
	}
	fix.createMirror("m")
	toC := fix.addTarget(c, "head-")
	awaitFirstSegmentGone(t, c, sized)
	awaitFirstSegmentGone(t, c, aged)
	lowered := map[string]*string{"retention.bytes": new("1")}
	shrinkCopy := func() {
		fix.alterMirror("m", map[string]string{exclude: "retention.bytes"})
		fix.alterTopic(fix.b, small, lowered)
		awaitFirstSegmentGone(t, c, small)
		toC.awaitStatus("topic " + small + ": the copy lacks older records")
	}
	shrinkOnHost := func() {
		require.NoError(t, fix.node.Kill9())
		toC.onTarget.alterTopic(toC.onTarget.a, host, lowered)
		awaitFirstSegmentGone(t, c, host)
		require.NoError(t, fix.node.Start(fix.ctx))
		toC.awaitStatus("topic " + host + ": a broker of the target lacks older records")
	}

	shrinkOnHost()
	shrinkCopy()
	t.Log(toC.kagami(1, "check"))
	require.Regexp(t, `aged .*equal\n.*host .*broker 1 lacks older.*\n.*sized .*equal\n.*small .*on the source only`,
		toC.kagami(1, "verify"))
	require.Contains(t, toC.kagami(1, "switchover", "--yes"), "lacks older records")

	fix.alterMirror("m", map[string]string{exclude: "mirror.name"})
	toC.kagami(0, "retire", "--yes", "--quarantine", "--topics", small)
	_, err := toC.onTarget.a.Admin.DeleteTopic(fix.ctx, host)
	require.NoError(t, err)
	toC.awaitFed(c.IDs(), small, host)
	toC.awaitProtected()
	toC.kagami(0, "verify")

	shrinkOnHost()
	shrinkCopy()
	toC.kagami(0, "waive", "records-missing")
	toC.awaitProtected()
	toC.kagami(0, "waive", "--revoke", "records-missing")
	require.Contains(t, toC.kagami(0, "failover", "--yes"), "lacks older records")

	// The small retention would reach A. Once it is raised, A keeps its older records.
	settingsOfA := "--target-config=" + fix.writeMirrorConfig("bootstrap.servers="+a.Bootstrap())
	for _, side := range []*Side{toC.onTarget.a, fix.b} {
		require.Regexp(t, `(?s)Losses.*of `+small+` are older.*a lower retention.bytes`,
			toC.kagami(1, "reverse", "--yes", settingsOfA))
		fix.alterTopic(side, small, map[string]*string{"retention.bytes": new("-1")})
	}
	toC.kagami(0, "reverse", "--yes", settingsOfA)
	toA := toC.reversed()
	toA.awaitOutput("", 0, "waive", "early-removal:"+host) // Kagami's copy follows the start of C's log
	toA.awaitProtected()
	toA.awaitSameBytes(host)
	toA.kagami(0, "switchover", "--yes", "--quiet-period", "2s")
	for tp, log := range fix.snapshotLogs(fix.a, small, host) {
		require.Zero(t, log.Start, tp)
	}
}
