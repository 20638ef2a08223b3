package broker

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func unstableVersions(_ *fakeNode, c *Config) { c.UnstableVersions = true }

// Mirror fetchers and tools send at most the versions that kmsg knows. If this test fails after an
// upgrade of kmsg, Apache Kafka has assigned the version, and Kagami must adopt Kafka's meaning.
func TestKafkaHasNotAssignedMirrorVersions(t *testing.T) {
	require.Less(t, kmsg.NewPtrFetchRequest().MaxVersion(), int16(fetchMirrorEpoch))
	require.Less(t, kmsg.NewPtrCreateTopicsRequest().MaxVersion(), int16(createTopicsMirrorInfo))
}

func TestMirrorVersionsAreServedOnlyIfEnabled(t *testing.T) {
	newest := func(keys []kmsg.ApiVersionsResponseApiKey) (out []int16) {
		for _, k := range keys {
			if k.ApiKey == keyFetch || k.ApiKey == kmsg.CreateTopics.Int16() {
				out = append(out, k.MaxVersion)
			}
		}
		return out
	}
	advertised := func(c *rawConn) []int16 {
		return newest(c.call(kmsg.NewPtrApiVersionsRequest()).(*kmsg.ApiVersionsResponse).ApiKeys)
	}
	require.Equal(t, []int16{19, 8}, advertised(newFakeNode(t, unstableVersions).dial()))
	require.Equal(t, []int16{18, 7}, newest(guestAPIVersions()))
	c := newFakeNode(t).dial()
	require.Equal(t, []int16{18, 7}, advertised(c))
	c.send(fetchRequest(19))
	c.requireClosed()
}

func TestFetchReturnsMirrorLeaderEpoch(t *testing.T) {
	w := newFakeNode(t, unstableVersions)
	w.createMirror("m", nil)
	w.createTopic("mirrored", 1, map[string]string{messages.MirrorNameConfig: "m"})
	w.createTopic("local", 1, nil)
	for _, topic := range []string{"mirrored", "local"} {
		w.partition(topic, 0).appendMirrored(t, storedBatch(0, 2, "a"), storedBatch(1, 7, "b"))
	}
	tags := func(topic string, version int16) map[uint32][]byte {
		req := fetchRequest(version, fetchPart{id: w.Image().Topic(topic).ID})
		req.Topics[0].Partitions[0].UnknownTags.Set(2, []byte{0, 0, 0, 0})
		got := onlyPartition(t, w.dial().call(req))
		out := map[uint32][]byte{}
		require.NotEmpty(t, got.RecordBatches)
		got.UnknownTags.Each(func(tag uint32, value []byte) { out[tag] = value })
		return out
	}
	require.Equal(t, map[uint32][]byte{3: {0, 0, 0, 7}}, tags("mirrored", 19))
	require.Empty(t, tags("mirrored", 18))
	require.Empty(t, tags("local", 19))
}

// encodedCreateTopics is a CreateTopics request with a given body.
type encodedCreateTopics struct {
	kmsg.CreateTopicsRequest
	body []byte
}

func (e *encodedCreateTopics) AppendTo(dst []byte) []byte { return append(dst, e.body...) }

func TestCreateTopicsTakesIDFromMirrorInfo(t *testing.T) {
	id := messages.NewTopicID()
	body := kbin.AppendCompactArrayLen(nil, 3)
	for i, mirrorInfo := range [][]byte{
		append(kbin.AppendUuid([]byte{1}, id), 1, 9, 1, 0), {0xff}, append(kbin.AppendUuid([]byte{1}, [16]byte{}), 0),
	} {
		body = kbin.AppendCompactString(body, []string{"given", "null", "zero"}[i])
		body = append(body, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff) // default partition count and replication factor
		body = append(body, 2, 0, 0, 0, 0, 2, 0, 0, 0, 1, 0)    // partition 0 on node 1
		body = append(kbin.AppendCompactString(kbin.AppendCompactString(append(body, 2), "retention.ms"), "5"), 0)
		body = append(append(body, mirrorInfo...), 0)
	}
	body = append(kbin.AppendInt32(body, 5000), 0, 0)

	w := newFakeNode(t, unstableVersions)
	got := w.dial().call(&encodedCreateTopics{
		kmsg.CreateTopicsRequest{Version: 8}, body,
	}).(*kmsg.CreateTopicsResponse).Topics
	require.Equal(t, []int16{0, 0, kerr.InvalidRequest.Code}, []int16{
		got[0].ErrorCode, got[1].ErrorCode, got[2].ErrorCode,
	})
	require.EqualValues(t, id, got[0].TopicID)
	want := messages.NewTopic{
		Name: "given", ID: id, Partitions: -1, ReplicationFactor: -1,
		Assignment: map[int32][]messages.NodeID{0: {1}}, Configs: map[string]*string{"retention.ms": new("5")},
	}
	random := want
	random.Name = "null"
	random.ID = messages.TopicID{}
	require.Equal(t, messages.CreateTopics{Topics: []messages.NewTopic{want, random}}, w.lastCommand())

	for n := range body {
		v7, _, err := extractMirrorInfo(body[:n])
		if err == nil {
			err = (&kmsg.CreateTopicsRequest{Version: 8}).ReadFrom(v7)
		}
		require.Error(t, err, "%d bytes", n)
	}
}
