//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
)

// crashPair is two single-node clusters, A and B. A test fails a topic over from A to B and back
// while one of them crashes.
type crashPair struct {
	a, b      *crashNode
	snapshots []crashSnapshot
}

// Failover and failback survive a crash of either cluster. Mirrored records are kept, records that
// were never mirrored are truncated, and both logs end up identical.
func TestFailoverAndFailbackSurviveCrashes(t *testing.T) {
	for i, side := range []string{"A", "B"} {
		t.Run(side, func(t *testing.T) {
			list := filepath.Join(t.TempDir(), "points")
			var envs [2][][]string
			envs[i] = [][]string{{"KAGAMI_FAULT_LIST=" + list}}
			base, err := runPair(t, envs[0], envs[1])
			require.NoError(t, err)
			require.NoError(t, base.compareWithBaseline(base))
			b, err := os.ReadFile(list)
			require.NoError(t, err)
			cases := chooseCases(strings.Fields(string(b)), 6, os.Getenv("KAGAMI_CRASHPOINTS"))
			missed := runCases(t, cases, func(c crashCase) (int, error) {
				var envs [2][][]string
				envs[i] = c.envs()
				p, err := runPair(t, envs[0], envs[1])
				if err == nil {
					err = p.compareWithBaseline(base)
				}
				if p == nil {
					return 0, err
				}
				return p.a.crashes + p.b.crashes, err
			})
			require.LessOrEqual(t, len(missed), max(2, len(cases)/3),
				"too many fault points of the baseline were not reached")
		})
	}
}

// runPair runs the failover and failback once. envsA and envsB hold the extra environment
// variables for each successive process of the two nodes.
func runPair(t *testing.T, envsA, envsB [][]string) (p *crashPair, err error) {
	t.Helper()
	ctx, cancel := crashContext(t)
	defer cancel()
	a, err := newCrashNode(ctx, crashNodeOptions{dir: t.TempDir(), envs: envsA})
	if err != nil {
		return nil, err
	}
	b, err := newCrashNode(ctx, crashNodeOptions{dir: t.TempDir(), envs: envsB})
	if err != nil {
		return nil, errors.Join(err, a.close())
	}
	p = &crashPair{a: a, b: b}
	err = p.run()
	err = errors.Join(err, a.close(), b.close())
	if err != nil {
		err = fmt.Errorf("%w\n--- A:\n%s\n--- B:\n%s", err, a.node.process.Tail(60), b.node.process.Tail(60))
	}
	return p, err
}

func (p *crashPair) run() error {
	a := p.a
	b := p.b
	id, err := a.createTopic()
	if err != nil {
		return err
	}
	follow := func(n, from *crashNode) func() error {
		return func() error { return p.startMirroring(n, from, id) }
	}
	for _, s := range []crashStep{
		{"first writes", func() error { return a.write("a 1", "a 2", "a 3") }},
		{"B mirrors", func() error { return errors.Join(b.createMirror(a.node.Bootstrap()), follow(b, a)()) }},
		{"a write that B gets", func() error { return errors.Join(a.write("a 4"), p.awaitCaughtUp(b, a)) }},
		{"failover to B", func() error { return p.stop("failover to B", b) }},
		{
			"writes on both sides", func() error {
				return errors.Join(b.write("b 1", "b 2"), a.write("lost 1", "lost 2"))
			},
		},
		{"failback to A", func() error { return errors.Join(a.createMirror(b.node.Bootstrap()), follow(a, b)()) }},
		{"A is read-only", a.checkReadOnly},
		{"a write that A gets", func() error { return errors.Join(b.write("b 3"), p.awaitCaughtUp(a, b)) }},
		{"failover to A", func() error { return p.stop("failover to A", a) }},
		{"write on A", func() error { return a.write("a 5") }},
		{"B mirrors again", follow(b, a)},
		{"a last write", func() error { return errors.Join(a.write("a 6"), p.awaitCaughtUp(b, a)) }},
		{"B is read-only", b.checkReadOnly},
		{"epochs", p.checkLeaderEpochs},
		{"audit of A", a.checkAudit},
		{"audit of B", b.checkAudit},
	} {
		if err := s.do(); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	return nil
}

// createTopic creates the topic as a regular topic and returns its id.
func (n *crashNode) createTopic() (id messages.TopicID, err error) {
	err = n.retry("create topic", func(ctx context.Context) error {
		req := kmsg.NewPtrCreateTopicsRequest()
		req.TimeoutMillis = int32(crashTryTimeout.Milliseconds())
		t := kmsg.NewCreateTopicsRequestTopic()
		t.Topic = crashTopic
		t.NumPartitions = 1
		t.ReplicationFactor = 1
		req.Topics = append(req.Topics, t)
		resp, err := req.RequestWith(ctx, n.cl)
		if err != nil {
			return err
		}
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	}, kerr.TopicAlreadyExists)
	if err != nil {
		return id, err
	}
	err = n.retry("topic id", func(ctx context.Context) error {
		req := kmsg.NewPtrMetadataRequest()
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = new(crashTopic)
		req.Topics = append(req.Topics, t)
		resp, err := req.RequestWith(ctx, n.cl)
		if err != nil {
			return err
		}
		id = resp.Topics[0].TopicID
		return kerr.ErrorForCode(resp.Topics[0].ErrorCode)
	})
	return id, err
}

// write produces each value as the first record of an idempotent producer, whose producer id consists of the
// value's first and last byte. With the same id, it would be a retry.
func (n *crashNode) write(values ...string) error {
	for _, v := range values {
		if err := n.produce(v, int64(v[0])<<8|int64(v[len(v)-1]), 0); err != nil {
			return err
		}
	}
	return nil
}

// startMirroring starts mirroring the topic on node n and waits until n has caught up with its
// source.
func (p *crashPair) startMirroring(n, from *crashNode, id messages.TopicID) error {
	if err := n.startTopic(id, 1, false); err != nil {
		return err
	}
	if err := p.awaitCaughtUp(n, from); err != nil {
		return err
	}
	d, err := n.awaitState("MIRRORING")
	p.snapshots = append(p.snapshots, crashSnapshot{"start", d})
	return err
}

// awaitCaughtUp waits until n has caught up with its source.
func (p *crashPair) awaitCaughtUp(n, from *crashNode) error {
	return n.retry("catch up", func(ctx context.Context) error {
		end, err := from.listOffset(ctx, -1)
		if err != nil {
			return err
		}
		got, err := Partitions(ctx, n.adm, crashMirror)
		if err == nil &&
			(len(got) != 1 || got[0].State != "MIRRORING" || got[0].DestinationOffset != end || got[0].Lag != 0) {
			err = fmt.Errorf("it is %+v, the source ends at %d", got, end)
		}
		return err
	})
}

func (p *crashPair) stop(name string, n *crashNode) error {
	d, err := n.stopTopic()
	p.snapshots = append(p.snapshots, crashSnapshot{name, d})
	return err
}

// checkLeaderEpochs checks that the leader epoch on B, the destination, is not below that on A.
func (p *crashPair) checkLeaderEpochs() error {
	return p.b.retry("epochs", func(context.Context) error {
		a, err := p.a.leaderEpoch()
		if err != nil {
			return err
		}
		b, err := p.b.leaderEpoch()
		if err == nil && b < a {
			err = fmt.Errorf("B's leader epoch %d is below A's %d", b, a)
		}
		return err
	})
}

// pairLog is the expected final content of both logs.
var pairLog = []string{
	"a 1", "a 2", "a 3", "a 4", "MIRROR_PID_RESET", "b 1", "b 2", "b 3", "MIRROR_PID_RESET", "a 5", "a 6",
}

// compareWithBaseline returns an error if this run's logs or reported partition states differ from
// those of base, a run without crashes. The last mirror epochs may differ within a margin, because
// every crash bumps the leader epoch.
func (p *crashPair) compareWithBaseline(base *crashPair) error {
	var errs []error
	check := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	crashes := int32(p.a.crashes + p.b.crashes)
	check(len(p.snapshots) == len(base.snapshots), "%d snapshots, want %d", len(p.snapshots), len(base.snapshots))
	for i := range min(len(p.snapshots), len(base.snapshots)) {
		want := base.snapshots[i]
		got := p.snapshots[i]
		low := want.LastMirrorEpoch
		high := want.LastMirrorEpoch
		if low >= 0 {
			low = low - 1
			high = high + (2+stopEpochGap)*crashes + 20
		}
		check(got.LastMirrorEpoch >= low && got.LastMirrorEpoch <= high,
			"snapshot %d: last mirror epoch %d, baseline %d", i, got.LastMirrorEpoch, want.LastMirrorEpoch)
		want.LastMirrorEpoch, got.LastMirrorEpoch = 0, 0
		check(want.summary() == got.summary(), "snapshot %d\nbaseline: %s\ncrashed:  %s",
			i, want.summary(), got.summary())
	}
	var logs [2][]byte
	for i, n := range []*crashNode{p.a, p.b} {
		name := [...]string{"A", "B"}[i]
		lastMirrorEpochs := [...][]int{{1}, {1}}[i]
		states, _, err := readMirrorStates(n.node.DataDir())
		check(err == nil && slices.Equal(lastMirrorEpochs, epochRecordsPerStop(states)),
			"last mirror epoch records per stop of %s: %v, states %v, %v",
			name, epochRecordsPerStop(states), states, err)
		if logs[i], err = readLog(filepath.Join(n.node.DataDir(), crashTopic+"-0")); err != nil {
			return errors.Join(append(errs, err)...)
		}
		values, offsets, err := logValues(logs[i])
		check(err == nil && slices.Equal(values, pairLog), "log of %s: %v\n%s", name, err, cmp.Diff(pairLog, values))
		for _, a := range n.acked {
			if !strings.HasPrefix(a.value, "lost") {
				check(offsets[a.value] == a.offset, "%q is at %d on %s, acknowledged at %d",
					a.value, offsets[a.value], name, a.offset)
			}
		}
	}
	check(string(logs[0]) == string(logs[1]), "the logs differ: %d bytes on A, %d on B", len(logs[0]), len(logs[1]))
	if len(errs) > 0 {
		errs = append(errs, fmt.Errorf("%d crashes of A, %d of B\n--- A:\n%s\n--- B:\n%s",
			p.a.crashes, p.b.crashes, p.a.node.process.Tail(60), p.b.node.process.Tail(60)))
	}
	return errors.Join(errs...)
}

// logValues returns a log's record values and control record types in order, and the offset of
// each value.
func logValues(log []byte) (values []string, offsets map[string]int64, err error) {
	offsets = map[string]int64{}
	for len(log) > 0 {
		h, raw, rest, err := batch.Next(log)
		if err == nil {
			err = batch.CheckCRC(raw)
		}
		if err != nil {
			return values, offsets, err
		}
		log = rest
		if h.IsControl() {
			c, err := batch.ParseControl(raw)
			if err != nil {
				return values, offsets, err
			}
			values = append(values, c.Type.String())
			continue
		}
		for r, err := range batch.Records(raw) {
			if err != nil {
				return values, offsets, err
			}
			values = append(values, string(r.Value))
			offsets[string(r.Value)] = r.Offset
		}
	}
	return values, offsets, nil
}
