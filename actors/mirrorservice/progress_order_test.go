package mirrorservice

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// Consumer and share groups have processed 10 more records, whose results are in a paused topic.
func TestOffsetsWaitForResultsUntilTheTopicResumes(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		in := actortest.TP("t", 0)
		process := func(upTo int64) {
			src.Update(func(s *stub.State) { out := s.Topics["out"].Partitions[0]; out.Fill(int(upTo - out.End())) })
			commitOnSource(src, "g", in, upTo)
			setSourceShareOffsets(src, "s", map[messages.TopicPartition]int64{in: upTo})
		}
		src.Update(func(s *stub.State) { s.NewTopic("out", messages.TopicID{8}, 1) })
		n := startNode(t, t.TempDir())
		awaitOffsets := func(want int64) {
			n.awaitPosition("g", in, want)
			testkit.Await(t, "the share group", func() error { return n.checkShareStartOffset("s", in, want) })
		}
		n.createMirror(src)
		n.startTopics(src, "t", "out")
		process(3)
		awaitOffsets(3)
		testkit.Await(t, "the results", func() error { return n.matchesSource(src, "out") })
		out := []messages.MirrorTopic{{Name: "out"}}
		n.submit(messages.PauseMirrorTopics{Mirror: "m", Topics: out})
		n.awaitState(messages.StatePaused, actortest.TP("out", 0))
		commitOnSource(src, "g", in, 2)
		n.awaitPosition("g", in, 2) // a paused topic without new records holds nothing back

		process(13)
		testkit.Eventually(t, func() bool {
			held, _ := protection.Find(n.Mirrors.Findings("m"), protection.KindProgressHeld)
			newer, _ := protection.Find(n.Mirrors.Findings("m"), protection.KindNewerOffsets)
			return held.Names("out") && len(newer.Groups) == 2
		})
		require.False(t, n.FinalOffsetSync(t.Context(), "m", messages.NewerOffsets{})["t"].Final)
		require.EqualValues(t, 2, n.committedPosition("g", in).Offset)
		require.NoError(t, n.checkShareStartOffset("s", in, 3))

		n.submit(messages.ResumeMirrorTopics{Mirror: "m", Topics: out})
		awaitOffsets(13)
	})
}

// Once a group without members has been seen to commit, no abandoned group is read as often.
func TestGroupThatCommitsAmongAbandonedOnes(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const abandoned = 4000
		src := stubSource(t, 1, 1)
		at := actortest.TP("t", 0)
		var shards []*stub.Partition
		src.Update(func(s *stub.State) {
			shards = s.NewTopic(messages.ConsumerOffsetsTopic, messages.TopicID{50}, 50).Partitions
			for i := range abandoned {
				s.Groups[fmt.Sprint("g", i)] = &stub.Group{
					Type: "classic", State: "Empty",
					Offsets: map[messages.TopicPartition]stub.GroupOffset{actortest.TP("other", 0): {}},
				}
			}
		})
		n := startNode(t, t.TempDir())
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Eventually(t, func() bool { return n.Mirrors.OffsetsCurrent("m") })
		for offset := range int64(3) {
			commitOnSource(src, "g3999", at, offset)
			src.Update(func(*stub.State) { shards[messages.CoordinatorShard("g3999", 50)].Fill(1) })
			n.awaitPosition("g3999", at, offset)
		}
		reads := groupReads(src)
		require.Less(t, reads["g2000"], reads["g3999"])
	})
}

// groupReads counts how often the source was asked for each group's offsets.
func groupReads(src *stub.Cluster) map[string]int {
	reads := map[string]int{}
	for _, seen := range src.Seen(9) {
		for _, g := range seen.Body.(*kmsg.OffsetFetchRequest).Groups {
			reads[g.Group]++
		}
	}
	return reads
}
