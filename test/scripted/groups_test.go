package scripted

import (
	"fmt"

	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

// groupID returns the test's consumer group id.
func (fix *fixture) groupID() string { return "group-of-" + fix.mirror }

// commitOnSource commits an offset for the group on the source.
func (fix *fixture) commitOnSource(topic string, partition int32, offset int64) {
	fix.src.Update(func(s *stub.State) {
		g := s.Groups[fix.groupID()]
		if g == nil {
			g = &stub.Group{Type: "classic", State: "Empty", Offsets: map[messages.TopicPartition]stub.GroupOffset{}}
			s.Groups[fix.groupID()] = g
		}
		g.Offsets[messages.TopicPartition{Topic: topic, Partition: partition}] = stub.GroupOffset{
			Offset: offset, Epoch: -1,
		}
	})
}

// committedOffset returns the group's committed offset on the node, or -1 if there is none.
func (fix *fixture) committedOffset(topic string, partition int32) (at int64) {
	fix.t.Helper()
	testkit.Await(fix.t, "the committed offset", func() (err error) {
		at, err = fix.fetchGroupOffset(topic, partition)
		return err
	})
	return at
}

// fetchGroupOffset fetches the committed offset once. It fails while the coordinator is
// loading.
func (fix *fixture) fetchGroupOffset(topic string, partition int32) (int64, error) {
	fetched, err := fix.newAdminClient().FetchOffsets(fix.ctx, fix.groupID())
	if err != nil {
		return 0, err
	}
	if o, ok := fetched.Lookup(topic, partition); ok {
		return o.At, o.Err
	}
	return -1, nil
}

func (fix *fixture) awaitCommittedOffset(topic string, partition int32, want int64) {
	fix.t.Helper()
	testkit.Await(fix.t, "the committed offset", func() error {
		at, err := fix.fetchGroupOffset(topic, partition)
		if err != nil {
			return err
		}
		if at != want {
			return fmt.Errorf("the group is at %d of %s-%d, want %d", at, topic, partition, want)
		}
		return nil
	})
}
