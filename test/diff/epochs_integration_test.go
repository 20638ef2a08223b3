//go:build integration

package diff

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/e2e"
)

// The leader is killed between two batches, so that the batches have different leader epochs. Kafka
// and Kagami must then respond alike to Fetch, ListOffsets and OffsetForLeaderEpoch requests with
// past, current and future epochs.
func TestLeaderEpochResponsesMatchKafka(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	k := startKafka(t, sharedSettings())
	n := e2e.StartNode(t, e2e.NodeOptions{Properties: sharedSettings()})
	sides := [2]*side{newKafkaSide(k.Addr(1), "epochs-"), newSide("Kagami", n.Bootstrap(), "epochs-")}
	for _, s := range sides {
		t.Cleanup(s.close)
	}
	runSteps(t, sides, epochTopicSteps())
	require.NoError(t, k.Kill(1))
	require.NoError(t, k.Restart(ctx, 1))
	// Restart Kagami twice to reach the same leader epoch as Kafka. One restart of Kafka bumps the
	// epoch twice, because Kafka also bumps it when the partition becomes leaderless.
	for range 2 {
		require.NoError(t, n.Kill9())
		require.NoError(t, n.Start(ctx))
	}
	for _, s := range sides {
		s.close()
	}
	require.NoError(t, sides[0].barrier.wait())
	runSteps(t, sides, []step{saveLeaderEpochStep()})
	for _, s := range sides {
		require.Positive(t, s.saved[epochNow], "%s: no new leader epoch after a kill", s.name)
	}
	require.Equal(t, sides[0].saved[epochNow], sides[1].saved[epochNow])
	checkDifferences(t, runSteps(t, sides, leaderEpochSteps()), epochDifferences(), true)
}

func epochDifferences() []knownDifference {
	return []knownDifference{
		{
			key: 1, step: "fetch from *, last fetched epoch future", path: "*",
			reason: "See the diverged epoch entry in fetchDifferences.",
		},
		{key: 23, step: "end of epoch future, *", path: "*", reason: "See the future epoch entry in fetchDifferences."},
	}
}

const epochNow = "leader epoch"

// epochTopicSteps returns steps that create a topic and write three records in its first leader
// epoch.
func epochTopicSteps() []step {
	return []step{
		{name: "a topic", once: true, req: func(s *side, _ int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.scopedName("epochs"), 1, 1))
		}},
		{name: "topic ids", once: true, req: metadataRequest("epochs"), until: hasLeader, save: saveTopicIDs},
		{
			name: "first batch", once: true, req: func(s *side, v int16) kmsg.Request {
				return produceRequest(s, v, "epochs", 0, plainBatch(3, 5))
			},
		},
	}
}

func metadataRequest(topic string) func(s *side, v int16) kmsg.Request {
	return func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrMetadataRequest()
		mt := kmsg.NewMetadataRequestTopic()
		mt.Topic = new(s.scopedName(topic))
		r.Topics = append(r.Topics, mt)
		return r
	}
}

func hasLeader(resp kmsg.Response) bool {
	r := resp.(*kmsg.MetadataResponse)
	return len(r.Topics) == 1 && len(r.Topics[0].Partitions) == 1 && r.Topics[0].Partitions[0].ErrorCode == 0
}

func saveTopicIDs(s *side, resp kmsg.Response) {
	for _, t := range resp.(*kmsg.MetadataResponse).Topics {
		s.saveTopicID(*t.Topic, t.TopicID)
	}
}

// saveLeaderEpochStep returns a step that saves the current leader epoch for later steps.
func saveLeaderEpochStep() step {
	return step{name: "leader epoch", once: true, req: metadataRequest("epochs"), until: hasLeader,
		save: func(s *side, resp kmsg.Response) {
			if hasLeader(resp) {
				s.saved[epochNow] = resp.(*kmsg.MetadataResponse).Topics[0].Partitions[0].LeaderEpoch
			}
		}}
}

func leaderEpochSteps() []step {
	now := func(s *side) int32 { e, _ := s.saved[epochNow].(int32); return e }
	steps := []step{
		{
			name: "second batch", once: true, req: func(s *side, v int16) kmsg.Request {
				return produceRequest(s, v, "epochs", 0, plainBatch(2, 5))
			},
		},
		{name: "leader epochs", req: metadataRequest("epochs")},
	}
	epochs := map[string]func(s *side) int32{
		"first":    func(*side) int32 { return 0 },
		"previous": func(s *side) int32 { return now(s) - 1 },
		"current":  now,
		"future":   func(s *side) int32 { return now(s) + 1 },
		"unset":    func(*side) int32 { return -1 },
	}
	for _, name := range []string{"first", "previous", "current", "future", "unset"} {
		epoch := epochs[name]
		for _, offset := range []int64{0, 3, 5, 6} {
			steps = append(steps, step{name: fmt.Sprintf("fetch from %d, epoch %s", offset, name), minVersion: 9,
				req: func(s *side, v int16) kmsg.Request {
					r := fetchRequest(s, v, "epochs", 0, offset)
					r.Topics[0].Partitions[0].CurrentLeaderEpoch = epoch(s)
					return r
				}}, step{name: fmt.Sprintf("fetch from %d, last fetched epoch %s", offset, name), minVersion: 12,
				req: func(s *side, v int16) kmsg.Request {
					r := fetchRequest(s, v, "epochs", 0, offset)
					r.Topics[0].Partitions[0].LastFetchedEpoch = epoch(s)
					return r
				}})
		}
		for _, timestamp := range []int64{-1, -2, -3, 5} {
			steps = append(steps, step{name: fmt.Sprintf("offset of time %d, epoch %s", timestamp, name), minVersion: 4,
				req: func(s *side, _ int16) kmsg.Request {
					r := kmsg.NewPtrListOffsetsRequest()
					r.ReplicaID = -1
					r.TimeoutMillis = 5000
					lt := kmsg.NewListOffsetsRequestTopic()
					lt.Topic = s.scopedName("epochs")
					p := kmsg.NewListOffsetsRequestTopicPartition()
					p.Timestamp, p.CurrentLeaderEpoch = timestamp, epoch(s)
					lt.Partitions = append(lt.Partitions, p)
					r.Topics = append(r.Topics, lt)
					return r
				}})
		}
		for _, requested := range []string{"first", "previous", "current", "future", "unset"} {
			steps = append(steps, step{name: fmt.Sprintf("end of epoch %s, epoch %s", requested, name),
				req: func(s *side, _ int16) kmsg.Request {
					r := kmsg.NewPtrOffsetForLeaderEpochRequest()
					r.ReplicaID = -1
					et := kmsg.NewOffsetForLeaderEpochRequestTopic()
					et.Topic = s.scopedName("epochs")
					p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
					p.CurrentLeaderEpoch, p.LeaderEpoch = epoch(s), epochs[requested](s)
					et.Partitions = append(et.Partitions, p)
					r.Topics = append(r.Topics, et)
					return r
				}})
		}
	}
	return steps
}
