//go:build integration

package scripted

import (
	"fmt"

	"kagami/messages"
	"kagami/test/kafka/stub"
)

// groupID returns the test's consumer group id.
func (w *fixture) groupID() string { return "group-of-" + w.mirror }

// commitOnSource commits an offset for the group on the source.
func (w *fixture) commitOnSource(topic string, partition int32, offset int64) {
	w.src.Update(func(s *stub.State) {
		g := s.Groups[w.groupID()]
		if g == nil {
			g = &stub.Group{Type: "classic", State: "Empty", Offsets: map[messages.TopicPartition]stub.GroupOffset{}}
			s.Groups[w.groupID()] = g
		}
		g.Offsets[messages.TopicPartition{Topic: topic, Partition: partition}] = stub.GroupOffset{Offset: offset, Epoch: -1}
	})
}

// committedOffset returns the group's committed offset on the node, or -1 if there is none.
func (w *fixture) committedOffset(topic string, partition int32) (at int64) {
	w.t.Helper()
	w.await(func() (err error) {
		at, err = w.fetchGroupOffset(topic, partition)
		return err
	})
	return at
}

// fetchGroupOffset fetches the committed offset once. It fails while the coordinator is
// loading.
func (w *fixture) fetchGroupOffset(topic string, partition int32) (int64, error) {
	fetched, err := w.newAdminClient().FetchOffsets(w.ctx, w.groupID())
	if err != nil {
		return 0, err
	}
	if o, ok := fetched.Lookup(topic, partition); ok {
		return o.At, o.Err
	}
	return -1, nil
}

func (w *fixture) awaitCommittedOffset(topic string, partition int32, want int64) {
	w.t.Helper()
	w.await(func() error {
		at, err := w.fetchGroupOffset(topic, partition)
		if err != nil {
			return err
		}
		if at != want {
			return fmt.Errorf("the group is at %d of %s-%d, want %d", at, topic, partition, want)
		}
		return nil
	})
}
