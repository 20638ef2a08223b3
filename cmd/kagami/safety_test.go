package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/cluster/replica"
	"kagami/messages"
)

// site is a cluster whose mirror "m" is operated through kafka-cluster-mirrors.
type site struct {
	t       *testing.T
	node    *testNode
	dir     string
	address string
	options []string // further node settings
	mirrors *client.Client
	cl      *kgo.Client
	adm     *kadm.Client
}

func newSite(t *testing.T) *site {
	t.Helper()
	s := &site{t: t, dir: t.TempDir(), address: testAddress(t)}
	s.start()
	return s
}

func (s *site) start() {
	defaults := []string{"listeners=PLAINTEXT://" + s.address, adminACLs, "allow.everyone.if.no.acl.found=true"}
	s.node = startTestNode(s.t, s.dir, append(defaults, s.options...)...)
	s.mirrors, s.cl, s.adm = connectTo(s.t, s.address)
}

// mirroredSites returns a source with 20 records in partition 0 of topic t, and its complete copy.
func mirroredSites(t *testing.T) (a, b *site) {
	t.Helper()
	t.Parallel()
	a, b = newSite(t), newSite(t)
	topic(t, a.cl, "t", 2, 20, nil)
	b.create(a)
	b.ok("--start --topics t")
	b.awaitCopyOf(a)
	return a, b
}

func (s *site) create(source *site) {
	s.t.Helper()
	require.NoError(s.t, s.mirrors.CreateClusterMirror(s.t.Context(), "m", map[string]*string{"bootstrap.servers": &source.address}))
}

// tool requires an exit code and returns standard output followed by standard error.
func (s *site) tool(wantCode int, args string) string {
	s.t.Helper()
	code, out, errs := mirrorTool(s.t, s.node, strings.Fields(args)...)
	require.Equal(s.t, wantCode, code, "%s: %s%s", args, out, errs)
	return out + errs
}

func (s *site) ok(args string) string { s.t.Helper(); return s.tool(exitOK, args) }

func (s *site) awaitOutput(args, want string) {
	s.t.Helper()
	await(s.t, args+" shows "+want, func() error {
		if out := s.ok(args); !strings.Contains(out, want) {
			return errors.New(out)
		}
		return nil
	})
}

func (s *site) kagami(args ...string) (string, error) {
	var out bytes.Buffer
	if run(s.t.Context(), append(args, "--bootstrap-server", s.address), &out, &out) != exitOK {
		return "", errors.New(out.String())
	}
	return out.String(), nil
}

func (s *site) awaitCopyOf(source *site) {
	s.t.Helper()
	await(s.t, "the copy is complete", func() error {
		if _, err := cutRows(s.t, s.node); err != nil {
			return fmt.Errorf("%w: %s", err, s.ok("--describe --failed"))
		}
		if got, want := fmt.Sprint(contents(s.t, s.cl)), fmt.Sprint(contents(s.t, source.cl)); got != want {
			return fmt.Errorf("log ends are %s, want %s", got, want)
		}
		_, err := s.kagami("verify", "--mirror", "m", "--deep")
		return err
	})
}

// write produces to t with a new producer, which also proves that the topic is writable.
func (s *site) write(records int) {
	s.t.Helper()
	_, cl, _ := connectTo(s.t, s.address)
	produce(s.t, cl, "t", records)
}

func (s *site) deny(kind messages.ACLResourceType, name string, op kmsg.ACLOperation) {
	s.t.Helper()
	denied := right("ANONYMOUS", kind, name, messages.ACLOperation(op))
	denied.PermissionType = kmsg.ACLPermissionTypeDeny
	give(s.t, s.cl, right("ANONYMOUS", kind, name, messages.ACLOperation(kmsg.ACLOperationAll)), denied)
}

func (s *site) deleteACLs() {
	s.t.Helper()
	req := kmsg.NewPtrDeleteACLsRequest()
	req.Filters = []kmsg.DeleteACLsRequestFilter{{
		ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
		Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny,
	}}
	resp, err := req.RequestWith(s.t.Context(), s.cl)
	require.NoError(s.t, err)
	require.NoError(s.t, kerr.ErrorForCode(resp.Results[0].ErrorCode))
}

func (s *site) setMirrorVersion(level int16) {
	s.t.Helper()
	update := kmsg.UpdateFeaturesRequestFeatureUpdate{Feature: "mirror.version", MaxVersionLevel: level, UpgradeType: 1}
	if level == 0 {
		update.AllowDowngrade, update.UpgradeType = true, 3
	}
	req := kmsg.NewPtrUpdateFeaturesRequest()
	req.FeatureUpdates = append(req.FeatureUpdates, update)
	_, err := req.RequestWith(s.t.Context(), s.cl)
	require.NoError(s.t, err)
	require.EqualValues(s.t, level, s.node.Store.Image().MirrorVersion())
}

func (s *site) requireAudit(want string) {
	s.t.Helper()
	out, err := s.kagami("audit", "--mirror", "m")
	require.NoError(s.t, err)
	require.Contains(s.t, out, want)
}

func (s *site) deleteBelow(offset int64) {
	s.t.Helper()
	deleted, err := s.adm.DeleteRecords(s.t.Context(), kadm.OffsetsList{{Topic: "t", At: offset}}.Offsets())
	require.NoError(s.t, errors.Join(err, deleted.Error()))
}

func (s *site) awaitQuarantined(records int) {
	s.t.Helper()
	await(s.t, fmt.Sprint("at least ", records, " records are in quarantine"), func() error {
		out, err := s.kagami("quarantine", "export", "--topic", "t")
		if got := strings.Count(out, "\n"); err == nil && got < records {
			return fmt.Errorf("it has %d", got)
		}
		return err
	})
}

func (s *site) losePartition() {
	s.t.Helper()
	stopTestNode(s.t, s.node)
	require.DirExists(s.t, filepath.Join(s.dir, "t-0"))
	require.NoError(s.t, os.RemoveAll(filepath.Join(s.dir, "t-0")))
	s.start()
}

func TestStartAfterLocalWritesNeedsForce(t *testing.T) {
	a, b := mirroredSites(t)
	for range 2 { // the first --force must not carry over
		b.ok("--stop --topics t --wait")
		b.write(5)
		require.Contains(t, b.tool(exitFailed, "--start --topics t"), "would remove 5 record(s) from 1 partition(s)")
		require.Contains(t, b.tool(exitFailed, "--start --topics t --dry-run"), "clients wrote here after the failover")
		b.write(1)
		require.Contains(t, b.ok("--start --topics t --force"), "truncating 6 local record(s)")
		b.awaitCopyOf(a)
	}
	b.requireAudit("--force")

	// A start that passed its check before a client wrote is held.
	b.ok("--stop --topics t --wait")
	b.write(1)
	out := b.node.Controller.Submit(t.Context(), messages.Requester{}, messages.StartMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}}})
	require.NoError(t, errors.Join(out.Err, out.Items[0].Err))
	b.awaitOutput("--describe --failed", "held (local-records)")
	require.EqualValues(t, 22, end(t, b.adm, "t"))
	b.ok("--recover --topics t --force")
	b.awaitCopyOf(a)
}

func TestForceNeedsDeletePermission(t *testing.T) {
	_, b := mirroredSites(t)
	b.ok("--stop --topics t --wait")
	b.deny(messages.ACLTopic, "t", kmsg.ACLOperationDelete)
	require.Contains(t, b.tool(exitFailed, "--start --topics t --force"), "needs DELETE")
	require.Contains(t, b.tool(exitFailed, "--recover --topics t --force"), "needs DELETE")
	b.ok("--start --topics t")
}

func TestRestartAfterDrillRemovesOnlyStopMarkers(t *testing.T) {
	a, b := mirroredSites(t)
	b.ok("--stop --topics .* --wait")
	a.write(7)
	require.NotContains(t, b.ok("--start --topics t.*"), "truncating")
	b.awaitCopyOf(a)
	require.Regexp(t, `"cutRecords":1,"cutBytes":\d+,"cutFrom":20,`, b.ok("--describe --json"))

	// Discovery follows the start, and its refresh does not stop t again.
	topic(t, a.cl, "t2", 1, 1, nil)
	b.awaitOutput("--describe --json", `"topic":"t2"`)
	a.write(1)
	b.awaitCopyOf(a)
}

func TestRoundTripsNeedNoForce(t *testing.T) {
	t.Parallel()
	nodes := newTestNodes(t, []messages.NodeID{1, 2, 3})
	nodes.start(1, 2, 3)
	active, standby := newSite(t), &site{t: t, node: nodes.nodes[2], address: nodes.nodes[2].kafka()}
	standby.mirrors, standby.cl, standby.adm = nodes.connect(2)
	topic(t, active.cl, "t", 3, 20, nil)
	standby.create(active)
	active.create(standby)
	standby.ok("--start --topics .*")
	for round := range 4 {
		standby.awaitCopyOf(active)
		require.Contains(t, active.tool(exitFailed, "--start --topics t --force"), "mirror loop")
		standby.ok("--stop --topics .* --wait")
		active.write(3) // never mirrored
		// A partition that was empty at the failover has no last mirror epoch.
		_, cl, _ := connectTo(t, active.address)
		require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Partition: 1}).FirstErr())
		active, standby = standby, active
		active.write(5)
		require.Contains(t, active.tool(exitFailed, "--start --topics t"), "would remove 5 record(s)", "round %d", round)
		require.Contains(t, standby.ok("--start --topics .*"), "truncating 4 local record(s)", "round %d", round)
	}
	standby.awaitCopyOf(active)

	// Deleting the mirror must not make the other cluster's older stop look like the latest.
	standby.ok("--stop --topics .* --wait")
	standby.write(2)
	standby.ok("--delete")
	standby.create(active)
	require.Contains(t, standby.tool(exitFailed, "--start --topics t"), "would remove 2 record(s)")
}

func TestOppositeMirrorLeavesTheOriginalAlone(t *testing.T) {
	for name, tc := range map[string]struct {
		prepare func(b *site)
		refusal string
	}{
		"copy is stopped":  {prepare: func(b *site) { b.ok("--stop --topics t --wait") }},
		"mirror is hidden": {func(b *site) { b.deny(messages.ACLClusterMirror, "m", kmsg.ACLOperationDescribe) }, "mirror loop"},
		"mirror and topic configs are hidden": {func(b *site) {
			b.deny(messages.ACLClusterMirror, "m", kmsg.ACLOperationDescribe)
			b.deny(messages.ACLTopic, "t", kmsg.ACLOperationDescribeConfigs)
		}, "needs DESCRIBE_CONFIGS"},
		"mirroring is disabled": {func(b *site) { b.setMirrorVersion(0) }, "mirror loop"},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := mirroredSites(t)
			tc.prepare(b)
			a.write(10)
			require.NoError(t, a.mirrors.CreateClusterMirror(t.Context(), "m", map[string]*string{"bootstrap.servers": &b.address, "mirror.topics.include": new(".*")}))
			a.awaitOutput("--describe", "conflict in mirror m")
			if tc.refusal != "" {
				require.Contains(t, a.tool(exitFailed, "--start --topics t"), tc.refusal)
			}
			a.write(1)
			require.EqualValues(t, 31, end(t, a.adm, "t"))
			require.GreaterOrEqual(t, end(t, b.adm, "t"), int64(20))
		})
	}
}

func TestSourceDataLossHoldsTheCopy(t *testing.T) {
	a, b := mirroredSites(t)
	a.losePartition()
	b.awaitOutput("--describe --failed", "--recover --force --mirror m --topics t")
	stopTestNode(t, b.node)
	b.start()
	require.Contains(t, b.ok("--describe --json"), `"hold":"source-diverged"`)
	require.EqualValues(t, 20, end(t, b.adm, "t"))

	a.write(3)
	b.ok("--recover --topics t --force")
	b.awaitCopyOf(a)
	b.requireAudit("recover --force")

	// The earlier --force does not cover a second loss, and a held topic can fail over.
	a.losePartition()
	b.awaitOutput("--describe --failed", "held (source-diverged): the source")
	require.Contains(t, b.ok("--recover --topics t"), "held again")
	b.awaitOutput("--describe --failed", "held (source-diverged)")
	require.Contains(t, b.ok("--stop --topics t --wait"), "may lack records")
	require.Contains(t, b.tool(exitFailed, "--start --topics t"), "would remove 3 record(s)")
	b.write(1)
}

func TestStartSurvivesConnectionsThatASourceRestartClosed(t *testing.T) {
	a, b := mirroredSites(t)
	b.ok("--stop --topics t --wait")
	b.ok("--start --topics t --dry-run") // leaves an idle fetch connection
	stopTestNode(t, a.node)
	a.start()
	a.write(1)
	b.ok("--start --topics t")
}

func TestAbandonedFailbackDoesNotExcuseLaterWrites(t *testing.T) {
	for name, recreate := range map[string]bool{"original topic": false, "recreated topic": true} {
		t.Run(name, func(t *testing.T) {
			a, b := mirroredSites(t)
			b.ok("--stop --topics t --wait")
			if recreate {
				_, err := a.adm.DeleteTopic(t.Context(), "t")
				require.NoError(t, err)
			}
			a.create(b)
			b.deny(messages.ACLTopic, "t", kmsg.ACLOperationRead)
			a.ok("--start --topics t --force")
			if !recreate {
				a.awaitOutput("--describe --failed", "TOPIC_AUTHORIZATION_FAILED")
			}
			a.ok("--stop --topics t --wait")
			a.deleteACLs()
			b.deleteACLs()
			a.write(5)
			require.Contains(t, a.tool(exitFailed, "--start --topics t"), "would remove 5 record(s)")
		})
	}
}

func TestFailbackAfterTheUnmirroredTailExpired(t *testing.T) {
	a, b := mirroredSites(t)
	b.ok("--stop --topics t --wait")
	b.write(5)
	a.write(3)
	a.deleteBelow(23)
	a.create(b)
	a.ok("--start --topics t")
	a.awaitCopyOf(b)
}

func TestFailbackToALogThatStartsInsideABatch(t *testing.T) {
	a, b := mirroredSites(t)
	b.ok("--stop --topics t --wait")
	a.write(2)
	require.NoError(t, b.cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t"}, &kgo.Record{Topic: "t"}).FirstErr()) // offsets 21 and 22
	b.deleteBelow(22)
	a.create(b)
	a.ok("--start --topics t")
	a.awaitCopyOf(b)
	a.awaitQuarantined(22)
}

func TestOffsetsReusedAfterLocalDataLossAreQuarantinedAgain(t *testing.T) {
	a, b := mirroredSites(t)
	a.deleteBelow(20)
	b.awaitQuarantined(20)
	a.losePartition()
	b.ok("--stop --topics t --wait")
	b.losePartition()
	a.write(5)
	b.ok("--start --topics t")
	b.awaitCopyOf(a)
	a.deleteBelow(5)
	b.awaitQuarantined(25)
}

func TestFailbackQuarantinesHistoryThatOnlyTheOriginalRetains(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	topic(t, a.cl, "t", 1, 0, map[string]*string{"retention.ms": new("-1")})
	require.NoError(t, a.cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: []byte("history"), Timestamp: time.Now().AddDate(0, -1, 0)}).FirstErr())
	a.write(1)
	b.create(a)
	b.ok("--start --topics t")
	b.awaitCopyOf(a)
	b.ok("--stop --topics t --wait")
	_, err := b.adm.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "retention.ms", Value: new("86400000")}}, "t")
	require.NoError(t, err)
	a.create(b)
	a.ok("--start --topics t")
	await(t, "the shorter retention is copied", func() error {
		image := a.node.Store.Image()
		if got := image.Topic("t").Configs["retention.ms"]; got != "86400000" {
			return errors.New(got)
		}
		return a.node.Replicas.WaitApplied(t.Context(), image.Offset())
	})
	_, err = b.adm.DeleteRecords(t.Context(), kadm.Offsets{"t": {0: {Topic: "t", At: 1}}})
	require.NoError(t, err)
	await(t, "the old record is quarantined", func() error {
		if out, err := a.kagami("quarantine", "export", "--topic", "t"); !strings.Contains(out, "history") {
			return errors.Join(err, errors.New(out))
		}
		return nil
	})
}

func TestSuspendedReplicaIsNotCompacted(t *testing.T) {
	s := newSite(t)
	topic(t, s.cl, "t", 1, 1, map[string]*string{"cleanup.policy": new("compact")})
	local, err := s.node.Replicas.Get(messages.TopicPartition{Topic: "t"})
	require.NoError(t, err)
	offered := func() (found bool) {
		s.node.Replicas.Compacted(func(r *replica.Replica, _ replica.CompactionSettings) bool { found = r == local; return !found })
		return found
	}
	resume := local.SuspendCleanup()
	require.False(t, offered())
	resume()
	require.True(t, offered())
}
