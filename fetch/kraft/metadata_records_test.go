package kraft

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"

	"kagami/messages"
)

// The tests with Apache Kafka cover the other records. They cannot make it write a ClearElrRecord at
// the right moment.
func TestClearingEligibleLeadersRaisesThePartitionEpoch(t *testing.T) {
	i := newImage()
	i.topics["t"] = Topic{Partitions: 2}
	i.store(Partition{
		TopicPartition: messages.TopicPartition{Topic: "t", Partition: 0}, PartitionEpoch: 5, Eligible: []int32{1},
	})
	i.store(Partition{TopicPartition: messages.TopicPartition{Topic: "t", Partition: 1}, PartitionEpoch: 5})
	for topic, want := range []int32{5, 6} {
		require.NoError(t,
			i.apply(append(kbin.AppendCompactString([]byte{1, 28, 0}, []string{"other", "t"}[topic]), 0)))
		require.Equal(t, []int32{want, 5}, []int32{
			i.partitions[partitionKey{partition: 0}].PartitionEpoch,
			i.partitions[partitionKey{partition: 1}].PartitionEpoch,
		})
	}
}

func TestNewerRecordVersionIsRefused(t *testing.T) {
	require.ErrorIs(t, newImage().apply([]byte{1, 5, 3}), messages.ErrUnsupportedVersion)
}

// FuzzMetadataRecord checks that no record makes the image panic.
func FuzzMetadataRecord(f *testing.F) {
	for kind := range byte(29) {
		f.Add(append([]byte{1, kind, 0}, make([]byte, 40)...))
		f.Add([]byte{1, kind, 0, 0xff, 0xff, 0xff, 0xff, 0x0f})
	}
	f.Fuzz(func(_ *testing.T, record []byte) { _ = newImage().apply(record) })
}

func TestShareGroupsFollowTheFeatureLevel(t *testing.T) {
	m := &Metadata{image: newImage()}
	for _, step := range []struct {
		feature string
		level   byte
		want    bool
	}{
		{"group.version", 1, false}, {"share.version", 1, true}, {"group.version", 0, true},
		{"share.version", 0, false},
	} {
		require.NoError(t,
			m.image.apply(append(kbin.AppendCompactString([]byte{1, 12, 0}, step.feature), 0, step.level, 0)))
		view, _ := m.Snapshot()
		require.Equal(t, step.want, view.ShareGroups, step)
	}
}

func TestACLsForSingleAddressesAreTracked(t *testing.T) {
	record := func(kind, version, id byte) []byte { return kbin.AppendUuid([]byte{1, kind, version}, [16]byte{id}) }
	add := func(id byte, host string) []byte {
		b := kbin.AppendCompactString(append(record(18, 0, id), 2), "*")
		b = kbin.AppendCompactString(append(b, 3), "User:app")
		return append(kbin.AppendCompactString(b, host), 6, 2, 0)
	}
	m := &Metadata{image: newImage()}
	for _, step := range []struct {
		name   string
		record []byte
		want   bool
	}{
		{"for all addresses", add(1, "*"), false},
		{"for one address", add(2, "10.0.0.1"), true},
		{"for a subnet", add(3, "10.0.0.0/8"), true},
		{"one of two is removed", record(19, 0, 2), true},
		{"the last is removed", record(19, 0, 3), false},
		{"in an unknown version", record(18, 1, 4), true},
	} {
		require.NoError(t, m.image.apply(step.record), step.name)
		require.Equal(t, step.want, m.HasAddressACLs(), step.name)
	}
}
