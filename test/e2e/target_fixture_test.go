//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// fedTarget is a mirror of the fixture's source with a target. In onTarget, a is the target.
type fedTarget struct {
	*fixture
	mirror   string
	onTarget *fixture
	settings string // the option --target-config
}

func startTargetCluster(t *testing.T, version kafka.Version) *kafka.Cluster {
	t.Helper()
	return kafka.Start(t, kafka.Options{
		Version: version, Brokers: 3, ClusterID: kafka.OtherClusterID,
		Properties: settings("min.insync.replicas=2", "broker.session.timeout.ms=9000",
			"auto.create.topics.enable=false"),
	})
}

// forTarget returns the fixture for feeding c from a mirror.
func (fix *fixture) forTarget(mirror string, c *kafka.Cluster) *fedTarget {
	w := &fedTarget{
		fixture: fix, mirror: mirror,
		onTarget: &fixture{t: fix.t, ctx: fix.ctx, source: c, a: connectSide(fix.t, "C", c.Bootstrap()), b: fix.b},
	}
	w.settings = "--target-config=" + fix.writeMirrorConfig("bootstrap.servers="+c.Bootstrap())
	return w
}

// addTarget lets the mirror m copy all topics whose names begin with prefix, and waits until c has them.
func (fix *fixture) addTarget(c *kafka.Cluster, prefix string, args ...string) *fedTarget {
	fix.t.Helper()
	w := fix.forTarget("m", c)
	w.kagami(0, "mirror", "start", "--topics", prefix+".*")
	w.awaitProtected()
	w.kagami(0, append([]string{"target", "add", "--yes", w.settings}, args...)...)
	w.awaitProtected()
	return w
}

// kagami runs a command on the mirror, requires an exit code and returns all output.
func (w *fedTarget) kagami(code int, args ...string) string {
	w.t.Helper()
	res, err := Run(w.ctx, "kagami", append(args, "--bootstrap-server", w.bootstrap(), "--mirror", w.mirror)...)
	require.NoError(w.t, err)
	require.Equal(w.t, code, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	return res.Stdout + res.Stderr
}

// onC runs a command against the target, requires an exit code and returns all output.
func (w *fedTarget) onC(code int, args ...string) string {
	w.t.Helper()
	res, err := Run(w.ctx, "kagami", append(args, "--bootstrap-server", w.onTarget.source.Bootstrap())...)
	require.NoError(w.t, err)
	require.Equal(w.t, code, res.Code, "%v: %s%s", args, res.Stdout, res.Stderr)
	return res.Stdout + res.Stderr
}

// awaitOutput repeats a command on the mirror until it has an exit code and prints text.
func (w *fedTarget) awaitOutput(text string, code int, args ...string) {
	w.t.Helper()
	testkit.Await(w.t, text, func() error {
		res, err := Run(w.ctx, "kagami", append(args, "--bootstrap-server", w.bootstrap(), "--mirror", w.mirror)...)
		if err == nil && (res.Code != code || !strings.Contains(res.Stdout+res.Stderr, text)) {
			err = errors.New(res.Stdout + res.Stderr)
		}
		return err
	})
}

// promote runs kagami target promote with a bootstrap server that is down, requires an exit code and returns all
// output.
func (w *fedTarget) promote(code int, args ...string) string {
	w.t.Helper()
	settings := w.writeMirrorConfig("bootstrap.servers=127.0.0.1:1," + w.onTarget.source.Bootstrap())
	res, err := Run(w.ctx, "kagami",
		append([]string{"target", "promote", "--yes", "--target-config", settings}, args...)...)
	require.NoError(w.t, err)
	require.Equal(w.t, code, res.Code, res.Stdout+res.Stderr)
	return res.Stdout + res.Stderr
}

func (w *fedTarget) awaitProtected() {
	w.t.Helper()
	w.kagami(0, "status", "--wait", testkit.Timeout.String())
}

func (w *fedTarget) awaitStatus(text string) {
	w.t.Helper()
	testkit.Await(w.t, "the status "+text, func() error {
		res, err := Run(w.ctx, "kagami", "status", "--bootstrap-server", w.bootstrap())
		if err == nil && !strings.Contains(res.Stdout, text) {
			err = errors.New(res.Stdout + res.Stderr)
		}
		return err
	})
}

// awaitFed waits until Kagami and then the given brokers of the target have the source's records.
func (w *fedTarget) awaitFed(brokers []int, topics ...string) {
	w.t.Helper()
	testkit.Await(w.t, "mirrored records", func() error { return AwaitEnds(w.ctx, w.a, w.b, topics...) })
	w.awaitCopies(brokers, topics...)
}

// awaitCopies waits until the segment files of the given brokers of the target have exactly Kagami's batches.
func (w *fedTarget) awaitCopies(brokers []int, topics ...string) {
	w.t.Helper()
	for tp, want := range w.snapshotLogs(w.b, topics...) {
		all := Ends{want.Start, 1 << 62}
		for _, id := range brokers {
			testkit.Await(w.t, fmt.Sprintf("%s on broker %d", tp, id), func() error {
				files, err := readLog(filepath.Join(w.onTarget.source.LogDir(id), tp.String()))
				originals := rawBatches(want.batches, all)
				copies := rawBatches(files, all)
				if err == nil && len(originals) != len(copies) {
					err = fmt.Errorf("%d of %d batches", len(copies), len(originals))
				}
				for i := 0; err == nil && i < len(copies); i++ {
					err = compareCopy(originals[i], copies[i])
				}
				return err
			})
		}
	}
}

// awaitPartitions waits until every partition of a topic on the target meets a condition.
func (w *fedTarget) awaitPartitions(topic, what string, holds func(kadm.PartitionDetail) bool) {
	w.t.Helper()
	testkit.Await(w.t, what, func() error {
		ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
		defer cancel()
		detail, err := w.onTarget.a.Topic(ctx, topic)
		for _, p := range detail.Partitions {
			if !holds(p) {
				return fmt.Errorf("%+v", p)
			}
		}
		return err
	})
}

func isHost(id int32) bool { return id >= 1 && id <= 3 }

func (w *fedTarget) awaitHostLeads(topic string) {
	w.t.Helper()
	w.awaitPartitions(topic, "a leader among the target's brokers", func(p kadm.PartitionDetail) bool {
		return isHost(p.Leader)
	})
}

func (w *fedTarget) awaitGroupOffset(group, topic string, want int64) {
	w.t.Helper()
	testkit.Await(w.t, "the offset of "+group+" on the target", func() error {
		offsets, err := w.onTarget.a.Admin.FetchOffsets(w.ctx, group)
		if o, ok := offsets.Lookup(topic, 0); err == nil && (!ok || o.At != want) {
			err = fmt.Errorf("it is %d", o.At)
		}
		return err
	})
}

func (w *fedTarget) awaitOverride(topic, key, want string) {
	w.t.Helper()
	testkit.Await(w.t, key+" on the target", func() error {
		overrides, err := topicOverrides(w.ctx, w.onTarget.a, topic)
		if err == nil && overrides[key] != want {
			err = fmt.Errorf("the overrides are %v", overrides)
		}
		return err
	})
}

// write appends one record with acks=all to partition 0 of the target, and returns its offset.
func (w *fedTarget) write(topic string, opts ...kgo.Opt) (int64, error) {
	cl := testkit.Client(w.t, w.onTarget.source.Bootstrap(),
		append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	defer cl.Close()
	r, err := cl.ProduceSync(w.ctx, &kgo.Record{Topic: topic, Key: []byte("k")}).First()
	return r.Offset, err
}

const transactedValue = "of an application"

// transact runs a transaction of one record on the target, and aborts it if the record is rejected.
func (w *fedTarget) transact(topic string) error {
	cl := testkit.Client(w.t, w.onTarget.source.Bootstrap(), kgo.TransactionalID("early-"+topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer cl.Close()
	require.NoError(w.t, cl.BeginTransaction())
	err := cl.ProduceSync(w.ctx, &kgo.Record{Topic: topic, Key: []byte("k"), Value: []byte(transactedValue)}).FirstErr()
	return errors.Join(err, cl.EndTransaction(w.ctx, err == nil))
}

func (w *fedTarget) requireNoTrace(topics ...string) {
	w.t.Helper()
	testkit.Await(w.t, "a target without the guest", func() error {
		lines, err := w.onTarget.targetSettings(topics...)
		all := strings.Join(lines, "\n")
		hasGuest := !strings.HasSuffix(all, fmt.Sprint("brokers ", w.onTarget.source.IDs()))
		hasLock := strings.Contains(all, "gzip") || strings.Contains(all, "min.insync")
		if err == nil && (hasGuest || hasLock) {
			err = errors.New(all)
		}
		return err
	})
	groups, err := w.onTarget.a.Admin.ListGroups(w.ctx)
	require.NoError(w.t, err)
	require.NotContains(w.t, groups.Groups(), "__kagami_target")
}
