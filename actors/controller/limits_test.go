package controller

import (
	"context"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestOversizedListIsRejectedBeforeItIsParsed(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", 1)
	var list strings.Builder
	for i := range 1_000_000 {
		list.WriteString(strconv.Itoa(i) + ",")
	}
	for _, op := range []messages.ConfigOp{messages.ConfigAppend, messages.ConfigSubtract} {
		out := f.run(alter(messages.ResourceTopic, "t", messages.ConfigChange{
			Name: config.CleanupPolicy, Op: op, Value: new(list.String()),
		}))
		requireItemErrors(t, out, messages.ErrInvalidConfig)
		require.ErrorContains(t, out.Items[0].Err, "at most 32767")
	}
}

func TestHugeTopicsAreRejectedWithoutPlanningTheirPartitions(t *testing.T) {
	f := newFixture(t)
	var cmd messages.CreateTopics
	for i := range 400 {
		cmd.Topics = append(cmd.Topics, messages.NewTopic{
			Name: fmt.Sprint("t", i), Partitions: partitionsMax, ReplicationFactor: 1,
		})
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	out := f.run(cmd)
	runtime.ReadMemStats(&after)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(8<<20))
	require.Len(t, out.Items, len(cmd.Topics))
	for _, item := range out.Items {
		require.ErrorContains(t, item.Err, config.PartitionsMax)
	}
}

func TestPartitionLimitAppliesToEveryWayOfCreatingOne(t *testing.T) {
	f := newFixture(t)
	f.mustRun(alter(messages.ResourceBroker, "", set(config.PartitionsMax, "5")...))
	f.createTopic("local", 2)
	f.createMirror("m") // internal topics do not count
	out := f.run(messages.StartMirrorTopics{
		Mirror: "m", Topics: append(mirrorTopics(2, "a", "b"), mirrorTopics(1, "c")...),
	})
	requireItemErrors(t, out, nil, messages.ErrPolicyViolation, nil)
	for _, cmd := range []messages.Command{
		newTopic("x"),
		messages.CreateTopics{
			Topics: []messages.NewTopic{{
				Name: "x", Partitions: -1, ReplicationFactor: -1, Assignment: map[int32][]messages.NodeID{0: {1}},
			}},
		},
		messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: "local", Count: 3}}},
		messages.CreatePartitions{Topics: []messages.PartitionCount{{Topic: "a", Count: 3}}, Mirror: true},
	} {
		requireItemErrors(t, f.run(cmd), messages.ErrPolicyViolation)
	}
	f.mustRun(newTopic(messages.ConsumerOffsetsTopic))
	f.mustRun(messages.DeleteTopics{Names: []string{"local"}})
	f.mustRun(newTopic("x"))
}

func TestMetadataCannotGrowBeyondItsLimits(t *testing.T) {
	f := newFixture(t)
	run := func(cmd messages.Command) error {
		var d decision
		d, f.img = decideAndApply(f.img, cmd, f.env)
		return d.outcome.Err
	}
	subscriptions := func(from, n int, metrics string) (cmd messages.AlterConfigs) {
		for i := range n {
			cmd.Resources = append(cmd.Resources, messages.ResourceChange{
				Type: messages.ResourceClientMetrics, Name: strconv.Itoa(from + i), Changes: set("metrics", metrics),
			})
		}
		return cmd
	}
	f.createMirror("m")
	f.startTopics("m", "t")
	require.ErrorIs(t, run(subscriptions(0, configuredResourcesMax+1, "x")), messages.ErrPolicyViolation)

	const valueBytes, perCommand = 32_000, 500
	long := strings.Repeat("x", valueBytes)
	require.ErrorContains(t, run(subscriptions(0, 2*perCommand, long)), "split it")
	n := 0
	for ; n+perCommand <= metadataBytesMax/valueBytes; n += perCommand {
		require.NoError(t, run(subscriptions(n, perCommand, long)))
	}
	require.ErrorIs(t, run(subscriptions(n, perCommand, long)), messages.ErrPolicyViolation)

	for i := range perCommand { // metadata that an earlier limit allowed
		f.apply([]metadata.Record{
			metadata.ConfigRecord(messages.ResourceClientMetrics, strconv.Itoa(n+i), "metrics", &long),
		})
	}
	require.NoError(t, run(subscriptions(0, 1, "shorter")))
	require.NoError(t, run(messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")}))
	require.Equal(t, messages.DesiredStopped, f.img.Topic("t").Desired)
}

func TestStopDoesNotWaitForOtherCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &memoryStore{img: metadata.EmptyImage()}
		slow := make(chan struct{})
		c := startController(t, s, func(o *Options) { o.CommandsMax = 3 })
		for _, cmd := range []messages.Command{
			messages.CreateMirror{Name: "m", Configs: set("bootstrap.servers", "h:9092")},
			messages.StartMirrorTopics{Mirror: "m", Topics: mirrorTopics(1, "t")},
		} {
			require.NoError(t, c.Submit(t.Context(), alice, cmd).Err)
		}
		c.newID = func() messages.TopicID { <-slow; return messages.NewTopicID() } // deciding a new topic now blocks
		var flood sync.WaitGroup
		for i := range 10 {
			flood.Go(func() {
				if out := c.Submit(t.Context(), alice, newTopic(fmt.Sprint("new", i))); out.Err != nil ||
					out.Items[0].Err != nil {
					t.Errorf("%+v", out)
				}
			})
		}
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		stop := c.Submit(ctx, alice, messages.StopMirrorTopics{Mirror: "m", Topics: mirrorTopics(0, "t")})
		bump := c.Submit(ctx, alice, messages.BumpLeaderEpochs{
			Bumps: []messages.EpochBump{{TopicID: s.Image().Topic("t").ID, MinLeaderEpoch: 4}},
		})
		close(slow)
		flood.Wait()
		requireItemErrors(t, stop, nil)
		requireItemErrors(t, bump, nil)
		require.Equal(t, messages.DesiredStopped, s.Image().Topic("t").Desired)
		require.Len(t, s.Image().Topics(), 12, "the overtaken commands are decided again")
	})
}

func TestStopWithTooManyPatternsNeverReachesTheActor(t *testing.T) {
	c := startController(t, &memoryStore{img: metadata.EmptyImage()}, nil)
	out := c.Submit(t.Context(), alice, messages.StopMirrorTopics{Mirror: "unknown", Patterns: make([]string, 200_000)})
	require.ErrorIs(t, out.Err, messages.ErrInvalidConfig)
}
