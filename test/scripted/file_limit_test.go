package scripted

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sys/unix"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

const (
	// fileBytesMax is the node's file size limit. An append beyond it fails as on a full disk, but
	// only for that file.
	fileBytesMax = 2 << 20
	bulk         = 250_000 // size in bytes of the large record values that fill a log up to fileBytesMax
)

// withFileLimit returns a fixture whose node has a file size limit.
func withFileLimit(t *testing.T, properties ...string) *fixture {
	t.Helper()
	w := newFixture(t, append(properties, "mirror.state.topic.num.partitions=1", "mirror.num.replica.fetchers=1")...)
	w.setFileLimit(fileBytesMax)
	t.Cleanup(w.removeFileLimit)
	return w
}

// setFileLimit limits the size of the files that the test's process writes.
func (fix *fixture) setFileLimit(bytes uint64) {
	fix.t.Helper()
	var limit unix.Rlimit
	require.NoError(fix.t, unix.Getrlimit(unix.RLIMIT_FSIZE, &limit))
	limit.Cur = min(bytes, limit.Max)
	require.NoError(fix.t, unix.Setrlimit(unix.RLIMIT_FSIZE, &limit))
}

func (fix *fixture) removeFileLimit() {
	fix.t.Helper()
	fix.setFileLimit(unix.RLIM_INFINITY)
}

// largeBatch builds a batch with one large record. The timestamp is current, because an old one
// would make segment.ms roll a new segment before the file reaches the size limit.
func largeBatch(p *stub.Partition, size int) []byte {
	return stub.Build(stub.Spec{
		Base: p.End(), Epoch: p.Epoch, Producer: true, ProducerID: 1, BaseSequence: int32(p.End()),
		Records: []stub.Record{{Value: make([]byte, size)}},
	})
}

// fillNearFileLimit fills a source partition so that its segment file on the destination ends
// freeBytes below the file size limit.
func fillNearFileLimit(p *stub.Partition, freeBytes int) {
	for len(p.Bytes())+2*bulk < fileBytesMax {
		p.Put(largeBatch(p, bulk))
	}
	left := fileBytesMax - len(p.Bytes()) - freeBytes
	last := largeBatch(p, left)
	p.Put(largeBatch(p, left-(len(last)-left)))
}

// storedState is a partition state record in __mirror_state.
type storedState struct {
	State, Previous messages.State
	Attempt         int16
	At              time.Time
}

func (s storedState) String() string {
	return fmt.Sprintf("%s/%s/%d", s.State, s.Previous, s.Attempt)
}

// storedStates returns all __mirror_state records with a state of the given partition, oldest
// first.
func (fix *fixture) storedStates(topic string, partition int32) []storedState {
	fix.t.Helper()
	var out []storedState
	for b := fix.logBytes(messages.MirrorStateTopic, 0); len(b) > 0; {
		h, raw, rest, err := batch.Next(b)
		require.NoError(fix.t, err)
		for r, err := range batch.Records(raw) {
			require.NoError(fix.t, err)
			kind, err := wire.MirrorStateType(r.Key)
			require.NoError(fix.t, err)
			if kind != wire.RecordTypePartitionState || r.Value == nil {
				continue
			}
			v := wire.NewPtrMirrorPartitionStateValue()
			require.NoError(fix.t, v.ReadFrom(r.Value))
			if v.TopicName == topic && v.Partition == partition {
				out = append(out, storedState{
					messages.State(v.State), messages.State(v.PreviousState), v.RetryAttempt,
					time.UnixMilli(h.MaxTimestamp),
				})
			}
		}
		b = rest
	}
	return out
}

// awaitStoredState waits until the latest __mirror_state record of the topic's partition 0 equals
// want, which has the form "state/previous state/retry attempt".
func (fix *fixture) awaitStoredState(topic, want string) {
	fix.t.Helper()
	testkit.Await(fix.t, "the stored state", func() error {
		all := fix.storedStates(topic, 0)
		if len(all) == 0 || all[len(all)-1].String() != want {
			return fmt.Errorf("stored states of %s: %v, want %s last", topic, all, want)
		}
		return nil
	})
}

// servedBytes counts the record bytes that the source has sent, by topic.
type servedBytes struct {
	mu    sync.Mutex
	bytes map[messages.TopicID]int
}

func (fix *fixture) countServedBytes() *servedBytes {
	s := &servedBytes{bytes: map[messages.TopicID]int{}}
	fix.src.Edit(keyFetch, func(_ *stub.Request, resp kmsg.Response) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, t := range resp.(*kmsg.FetchResponse).Topics {
			for _, p := range t.Partitions {
				s.bytes[messages.TopicID(t.TopicID)] += len(p.RecordBatches)
			}
		}
	})
	return s
}

func (s *servedBytes) forTopic(id messages.TopicID) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bytes[id]
}

// retryAttempts returns the attempt number of each FAILED record and the delay until the next
// record.
func retryAttempts(all []storedState) (counts []int16, waits []time.Duration) {
	for i, s := range all {
		if s.State != messages.StateFailed {
			continue
		}
		counts = append(counts, s.Attempt)
		if i+1 < len(all) {
			waits = append(waits, all[i+1].At.Sub(s.At))
		}
	}
	return counts, waits
}

func stateSequence(all []storedState) []messages.State {
	var out []messages.State
	for _, s := range all {
		out = append(out, s.State)
	}
	return slices.Compact(out)
}
