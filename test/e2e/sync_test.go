//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/test/testkit"
)

// alterTopic sets topic configs on the given cluster. A nil value deletes the config.
func (fix *fixture) alterTopic(side *Side, topic string, configs map[string]*string) {
	fix.t.Helper()
	var changes []kadm.AlterConfig
	for k, v := range configs {
		op := kadm.SetConfig
		if v == nil {
			op = kadm.DeleteConfig
		}
		changes = append(changes, kadm.AlterConfig{Op: op, Name: k, Value: v})
	}
	res, err := side.Admin.AlterTopicConfigs(fix.ctx, changes, topic)
	require.NoError(fix.t, err)
	for _, r := range res {
		require.NoError(fix.t, r.Err)
	}
}

// topicOverrides returns a topic's dynamic configs, except mirror.name.
func topicOverrides(ctx context.Context, side *Side, topic string) (map[string]string, error) {
	rc, err := side.Admin.DescribeTopicConfigs(ctx, topic)
	if err != nil {
		return nil, err
	}
	r, err := rc.On(topic, nil)
	if err = errors.Join(err, r.Err); err != nil {
		return nil, err
	}
	out := map[string]string{}
	for _, c := range r.Configs {
		if c.Source.String() == "DYNAMIC_TOPIC_CONFIG" && c.Value != nil && c.Key != "mirror.name" {
			out[c.Key] = *c.Value
		}
	}
	return out, nil
}

// awaitOverrides waits until the destination's dynamic topic configs equal want. It ignores cleanup
// and size limit configs that are not in want, because the mirror also copies the source's broker
// defaults for those.
func (fix *fixture) awaitOverrides(topic string, want map[string]string) {
	fix.t.Helper()
	testkit.Await(fix.t, "the topic's configs", func() error {
		got, err := topicOverrides(fix.ctx, fix.b, topic)
		maps.DeleteFunc(got, func(key, _ string) bool {
			return want[key] == "" &&
				(config.ControlsCleanup(key) || key == config.MaxMessageBytes || key == config.MaxDecompressedBytes)
		})
		if err == nil && !maps.Equal(got, want) {
			err = fmt.Errorf("%s has %v, want %v", topic, got, want)
		}
		return err
	})
}

// Changes to the source's topic configs, including deletions, are copied to the destination.
// Excluded configs are not copied, local overrides are kept, and paused topics are not synced.
func TestTopicConfigsFollowKafka(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{Properties: map[string]string{"mirror.metadata.refresh.interval.ms": "1000"}})
	w.createTopic("configs", 1, 1, "retention.ms=3600000000", "cleanup.policy=compact", "min.insync.replicas=2",
		"compression.type=zstd")
	w.produceToSource("configs", Records{Count: 20})
	w.createMirror("m")
	w.start("m", "configs")
	w.awaitOverrides("configs", map[string]string{
		"retention.ms": "3600000000", "cleanup.policy": "compact", "compression.type": "zstd",
	})
	w.alterTopic(w.b, "configs", map[string]*string{"segment.bytes": new("2097152")})
	w.alterTopic(w.a, "configs", map[string]*string{
		"retention.ms": new("7200000000"), "min.insync.replicas": new("1"), "compression.type": nil,
		"max.message.bytes": new("2000000"),
	})
	w.awaitOverrides("configs", map[string]string{
		"retention.ms": "7200000000", "cleanup.policy": "compact", "segment.bytes": "2097152",
		"max.message.bytes": "2000000",
	})
	w.awaitEqual("configs")
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", "configs")
	w.awaitState("m", "PAUSED", "configs")
	w.alterTopic(w.a, "configs", map[string]*string{"retention.ms": new("1")})
	w.createTopic("configs-later", 1, 1, "retention.ms=5000000000")
	w.start("m", "configs-later")
	// Once "configs-later" has its config, a config sync has run. That sync must not have changed
	// the paused topic "configs".
	w.awaitOverrides("configs-later", map[string]string{"retention.ms": "5000000000"})
	w.awaitOverrides("configs", map[string]string{
		"retention.ms": "7200000000", "cleanup.policy": "compact", "segment.bytes": "2097152",
		"max.message.bytes": "2000000",
	})
}

// consumeGroup joins a group, consumes and commits n records, and returns their values.
func consumeGroup(ctx context.Context, bootstrap, group, topic string, n int, opts ...kgo.Opt) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, testkit.Timeout)
	defer cancel()
	cl, err := testkit.NewClient(bootstrap, append([]kgo.Opt{
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
	}, opts...)...)
	if err != nil {
		return nil, err
	}
	defer cl.CloseAllowingRebalance()
	var out []string
	for len(out) < n {
		fetches := cl.PollRecords(ctx, n-len(out))
		if err := errors.Join(ctx.Err(), fetches.Err()); err != nil {
			return out, fmt.Errorf("group %s read %d of %d: %w", group, len(out), n, err)
		}
		fetches.EachRecord(func(r *kgo.Record) { out = append(out, string(r.Value)) })
		if err := cl.CommitRecords(ctx, fetches.Records()...); err != nil {
			return out, fmt.Errorf("group %s commits: %w", group, err)
		}
	}
	return out, nil
}

// fetchCommittedOffsets returns a group's committed offsets by partition.
func fetchCommittedOffsets(ctx context.Context, side *Side, group string) (map[string]kadm.Offset, error) {
	fetched, err := side.Admin.FetchOffsets(ctx, group)
	if err != nil {
		return nil, err
	}
	out := map[string]kadm.Offset{}
	fetched.Each(func(o kadm.OffsetResponse) {
		if o.Err == nil && o.At >= 0 {
			o.TopicID = kadm.TopicID{} // Leave topic ids out of comparisons, because old sources do not report them.
			out[fmt.Sprintf("%s-%d", o.Topic, o.Partition)] = o.Offset
		}
	})
	return out, nil
}

// awaitGroupSynced waits until a group has the same committed offsets on both clusters.
func (fix *fixture) awaitGroupSynced(group string) map[string]kadm.Offset {
	fix.t.Helper()
	var want map[string]kadm.Offset
	testkit.Await(fix.t, "the group's offsets", func() error {
		var err error
		want, err = fetchCommittedOffsets(fix.ctx, fix.a, group)
		if err != nil {
			return err
		}
		got, err := fetchCommittedOffsets(fix.ctx, fix.b, group)
		if err == nil && (!maps.Equal(got, want) || len(want) == 0) {
			err = fmt.Errorf("group %s: %v, want %v", group, got, want)
		}
		return err
	})
	return want
}

// Committed offsets are synced for groups that match the patterns, and consumers of either
// protocol can resume from them. A group with members on the destination is not overwritten.
func TestGroupOffsetsFollowKafka(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{
		Properties: fastRebalanceProperties(map[string]string{"mirror.metadata.refresh.interval.ms": "1000"}),
	})
	w.createTopic("offsets", 2, 1)
	w.produceToSource("offsets", Records{Count: 100})
	w.createMirror("m", "mirror.groups.include=offsets-.*", "mirror.groups.exclude=offsets-not.*")
	w.start("m", "offsets")
	w.awaitEqual("offsets")
	byServer := []kgo.Opt{kgo.ServerSideBalancer(), kgo.Balancers(kgo.CooperativeStickyBalancer())}
	seen := map[string][]string{}
	for _, g := range []struct {
		name string
		opts []kgo.Opt
	}{
		{name: "offsets-classic"}, {name: "offsets-consumer", opts: byServer}, {name: "offsets-not"},
		{name: "other-offsets"},
	} {
		values, err := consumeGroup(w.ctx, w.source.Bootstrap(), g.name, "offsets", 40, g.opts...)
		require.NoError(t, err)
		seen[g.name] = values
	}
	for group, opts := range map[string][]kgo.Opt{"offsets-classic": byServer, "offsets-consumer": nil} {
		w.awaitGroupSynced(group)
		rest, err := consumeGroup(w.ctx, w.node.Bootstrap(), group, "offsets", 60, opts...)
		require.NoError(t, err, "an empty group must accept either protocol")
		all := map[string]bool{}
		for _, v := range append(seen[group], rest...) {
			require.False(t, all[v], "%s was read twice", v)
			all[v] = true
		}
		require.Len(t, all, 100)
	}
	for _, group := range []string{"offsets-not", "other-offsets"} {
		got, err := fetchCommittedOffsets(w.ctx, w.b, group)
		require.NoError(t, err)
		require.Empty(t, got)
	}

	// While the group has a member on the destination, source commits are ignored.
	cl := testkit.Client(t, w.node.Bootstrap(), kgo.ConsumerGroup("offsets-live"), kgo.ConsumeTopics("offsets"),
		kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	defer cl.CloseAllowingRebalance()
	var some []*kgo.Record
	for len(some) < 100 {
		f := cl.PollFetches(w.ctx)
		require.NoError(t, errors.Join(w.ctx.Err(), f.Err()))
		some = append(some, f.Records()...)
	}
	require.NoError(t, cl.CommitRecords(w.ctx, some...))
	before, err := fetchCommittedOffsets(w.ctx, w.b, "offsets-live")
	require.NoError(t, err)
	for _, group := range []string{"offsets-live", "offsets-marker"} {
		var offsets kadm.Offsets
		offsets.AddOffset("offsets", 0, 7, -1)
		require.NoError(t, w.a.Admin.CommitAllOffsets(w.ctx, group, offsets))
	}
	// Once "offsets-marker" is synced, an offset sync has run. That sync must not have overwritten
	// the offsets of "offsets-live".
	w.awaitGroupSynced("offsets-marker")
	after, err := fetchCommittedOffsets(w.ctx, w.b, "offsets-live")
	require.NoError(t, err)
	require.Equal(t, before, after)
}

// streamsJoin returns the first heartbeat of a member of a streams group that reads a topic.
func streamsJoin(group, topic string) *kmsg.StreamsGroupHeartbeatRequest {
	join := kmsg.NewPtrStreamsGroupHeartbeatRequest()
	join.Group = group
	join.MemberID = "member"
	join.ProcessID = new("process")
	join.RebalanceTimeoutMillis = 60_000
	join.ActiveTasks = []kmsg.TaskIDs{}
	join.StandbyTasks = []kmsg.TaskIDs{}
	join.WarmupTasks = []kmsg.TaskIDs{}
	join.Topology = &kmsg.StreamsGroupHeartbeatRequestTopology{
		Subtopologies: []kmsg.StreamsGroupHeartbeatRequestTopologySubtopology{{
			SubtopologyID: "0", SourceTopics: []string{topic},
		}},
	}
	return join
}

// createStreamsGroup creates an empty streams group (KIP-1071) on the source.
func (fix *fixture) createStreamsGroup(group, topic string) {
	fix.t.Helper()
	join := streamsJoin(group, topic)
	leave := kmsg.NewPtrStreamsGroupHeartbeatRequest()
	leave.Group = group
	leave.MemberID = "member"
	leave.MemberEpoch = -1
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	for _, req := range []*kmsg.StreamsGroupHeartbeatRequest{join, leave} {
		require.NoError(fix.t, testkit.Poll(ctx, func() error {
			coordinator := fix.a.Admin.FindGroupCoordinators(ctx, group)[group]
			if coordinator.Err != nil {
				return coordinator.Err
			}
			resp, err := req.RequestWith(ctx, fix.a.cl.Broker(int(coordinator.NodeID)))
			if err == nil && resp.ErrorCode != 0 {
				err = fmt.Errorf("error code %d", resp.ErrorCode)
			}
			return err
		}))
	}
	listed, err := fix.a.Admin.ListGroups(ctx)
	require.NoError(fix.t, err)
	require.Equal(fix.t, "streams", listed[group].GroupType)
}

// Whichever node receives a --stop, the destination has the source's latest group offsets before
// the command returns.
func TestClusterSyncsGroupOffsetsAtStopAndRewindsAtRestart(t *testing.T) {
	t.Parallel()
	w := newClusterFixture(t, ClusterOptions{})
	topics := []string{"final-0", "final-1", "final-2"}
	groups := []string{"final-streams", "final-a", "final-b", "final-c"}
	for _, topic := range topics {
		w.createTopic(topic, 1, 1)
		w.produceToSource(topic, Records{Count: 20})
	}
	w.createStreamsGroup(groups[0], topics[0])
	commit := func(topic string, at int64) {
		var offsets kadm.Offsets
		offsets.AddOffset(topic, 0, at, -1)
		for _, group := range groups {
			require.NoError(t, w.a.Admin.CommitAllOffsets(w.ctx, group, offsets))
		}
	}
	commit(topics[0], 5)
	w.createMirror("m", "mirror.groups.include=final-.*")
	w.start("m", topics...)
	w.awaitEqual(topics...)
	for _, group := range groups {
		w.awaitGroupSynced(group)
	}
	for i, address := range strings.Split(w.nodes.Bootstrap(), ",") {
		commit(topics[i], 17)
		testkit.Await(t, "a stop whose final sync does not time out", func() error {
			res, err := Run(w.ctx, "kafka-cluster-mirrors", "--bootstrap-server", address, "--stop", "--mirror", "m",
				"--topics", topics[i])
			require.NoError(t, err)
			require.Zero(t, res.Code, res.Stderr)
			if strings.Contains(res.Stderr, "Group offsets of 1 topic were copied at the stop") {
				return nil
			}
			w.awaitState("m", "STOPPED", topics[i])
			w.start("m", topics[i])
			w.awaitEqual(topics[i])
			return errors.New(res.Stderr)
		})
		for _, group := range groups {
			got, err := fetchCommittedOffsets(w.ctx, w.b, group)
			require.NoError(t, err)
			require.EqualValues(t, 17, got[topics[i]+"-0"].At, group)
		}
		got, err := topicOverrides(w.ctx, w.b, topics[i])
		require.NoError(t, err)
		require.Equal(t, "delete", got[config.CleanupPolicy], "a default of A's brokers")
		require.NotContains(t, got, config.MirrorConfigsPending)
	}

	// Restarting the mirror truncates the MIRROR_PID_RESET record that the failover appended. The
	// node must lower the offsets of local groups that committed past that record, or they would
	// skip the next mirrored record.
	w.awaitState("m", "STOPPED", topics[0])
	var past kadm.Offsets
	past.AddOffset(topics[0], 0, 21, -1)
	for _, group := range groups {
		require.NoError(t, w.b.Admin.CommitAllOffsets(w.ctx, "local-"+group, past))
	}
	w.start("m", topics[0])
	w.awaitState("m", "MIRRORING", topics[0])
	for _, group := range groups {
		got, err := fetchCommittedOffsets(w.ctx, w.b, "local-"+group)
		require.NoError(t, err)
		require.EqualValues(t, 20, got[topics[0]+"-0"].At, group)
	}
}
