//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/kafka/wan"
	"kagami/test/testkit"
)

// The controllers have deleted the start of the metadata log, so the guest must load a snapshot.
func TestReturnFaultsOnThreeBrokersOfKafka39(t *testing.T) {
	requireFaultSuite(t)
	target := startFaultTargetOf(t, kafka.V39, patientController, "metadata.log.segment.ms=2000",
		"metadata.max.retention.bytes=1")
	t.Run("round trip", func(t *testing.T) {
		w := newRoundTrip(newFixtureFor(t, target, NodeOptions{}), "m")
		w.diverge()
		for _, id := range target.IDs() {
			testkit.Await(t, "the deletion of the first metadata segment", func() error {
				if _, err := os.Stat(filepath.Join(target.LogDir(id), metadataDir,
					"00000000000000000000.log")); !errors.Is(err, os.ErrNotExist) {
					return fmt.Errorf("controller %d still has it", id)
				}
				return nil
			})
		}
		w.beginWayBack(acceptAnyRisk)
		w.endWayBack()
	})
	t.Run("throttle and rolling restart", func(t *testing.T) {
		w := newFaultyReturn(t, target, nil)
		// Each of the three hosts may get one response for three partitions before the throttle applies.
		const throttle, burst, goal = 2 * slowCopy, 3 * 3 * 16384, 700_000
		began := time.Now()
		copied := 0
		w.begin(throttle)
		w.awaitPartialCopy()
		testkit.Await(t, "part of the copy", func() error {
			copied = 0
			for tp := range w.want {
				for _, host := range target.IDs() {
					copied += len(w.hostLog(int32(host), tp)) - len(w.original[tp].batches)
				}
			}
			if copied < goal {
				return fmt.Errorf("%d bytes are copied", copied)
			}
			return nil
		})
		require.LessOrEqual(t, float64(copied), burst+throttle*time.Since(began).Seconds(), "bytes on all hosts")
		w.rollHosts()
		w.unthrottle()
		w.finish()
	})
}

func TestReturnFaultsOfUnusualTargets(t *testing.T) {
	requireFaultSuite(t)
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	link, err := wan.NewLink(proc.Addr(ports[0]), 500*time.Millisecond, 0)
	require.NoError(t, err)
	t.Cleanup(link.Close)
	target := kafka.Start(t, kafka.Options{
		Listeners: []string{"REMOTE://" + proc.Addr(ports[0])}, Advertised: map[string]string{"REMOTE": link.Addr()},
		Properties: settings(append(tieredStorage(t, t.TempDir()),
			"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,REMOTE:PLAINTEXT")...),
	})
	// failedOver returns a node whose mirror and topic both have the given name.
	failedOver := func(t *testing.T, name string, configs ...string) *fixture {
		t.Helper()
		w := newFixtureFor(t, target, NodeOptions{})
		w.createTopic(name, 1, 1, configs...)
		w.produceToSource(name, Records{Count: 10})
		w.createMirror(name)
		w.start(name, name)
		w.failOver(name, name)
		return w
	}

	t.Run("tiered storage", func(t *testing.T) {
		const name = "tiered"
		w := failedOver(t, name, "remote.storage.enable=true")
		awaitRestored := w.rememberTargetSettings(name)
		w.requireRefusals(w.runJSON(1, name, "reverse --yes", acceptAnyRisk),
			"topic tiered cannot be adopted, because it uses tiered storage")
		awaitRestored()
	})

	// The broker stops fetching the partition, because a batch does not fit into a segment.
	t.Run("failed append", func(t *testing.T) {
		t.Parallel()
		const name = "small-segments"
		w := failedOver(t, name, "segment.bytes=1048576", "max.message.bytes=4000000")
		raiseSegmentSize := func(side *Side) {
			res, err := side.Admin.AlterTopicConfigs(w.ctx,
				[]kadm.AlterConfig{{Name: "segment.bytes", Value: new("100000000")}}, name)
			require.NoError(t, errors.Join(err, res[0].Err))
		}
		w.startReturn(name, acceptAnyRisk)
		raiseSegmentSize(w.b) // The plan would have raised it on the target too.
		require.NoError(t, Produce(w.ctx, w.bootstrap(), name, Records{Count: 1, Size: 2 << 20, Random: true},
			kgo.ProducerBatchMaxBytes(3<<20)))
		testkit.Await(t, "a problem in the status", func() error {
			report, err := w.adm.Target(w.ctx, messages.TargetRequest{
				Action: messages.TargetStatus, Return: true, Mirror: name,
			})
			if err == nil && !strings.Contains(report.Problem, "does not fetch") {
				err = fmt.Errorf("%+v", report)
			}
			return err
		})
		w.abortReturn(name)
		logs := w.snapshotLogs(w.b, name)
		w.startReturn(name, acceptAnyRisk)
		w.finishReturn(name)
		w.requireReturned(logs)
	})

	// Reading all partitions back once takes longer than a finish normally lets the verification lag.
	t.Run("many busy partitions on a slow link", func(t *testing.T) {
		t.Parallel()
		const name, partitions = "busy", 100
		w := newFixtureFor(t, target, NodeOptions{})
		w.createMirror(name)
		w.createLocalTopic(name, partitions, 1)
		load, err := StartLoad(w.bootstrap(), LoadOptions{
			Topics: []string{name}, Pause: time.Second, Burst: partitions,
			Client: []kgo.Opt{kgo.RecordPartitioner(kgo.RoundRobinPartitioner())},
		})
		require.NoError(t, err)
		t.Cleanup(func() { _ = load.Stop() })
		w.startReturn(name, "--topics", name, "--replication-factor", "1", acceptAnyRisk,
			w.targetConfig("bootstrap.servers="+link.Addr()))
		w.switchOverAtOnce(name)
		require.Error(t, load.Stop(), "Kagami must reject writes after the return")
		require.NoError(t, AwaitEnds(w.ctx, w.a, w.b, name))
	})
}
