package broker

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
)

// oneBatch returns a batch as a non-idempotent producer would send it.
func oneBatch(values ...string) []byte {
	var records []batch.Record
	for _, v := range values {
		records = append(records, batch.Record{Timestamp: time.Now().UnixMilli(), Key: []byte("k"), Value: []byte(v)})
	}
	return batch.Append(nil, batch.Plain(), records...)
}

func produceRequest(
	version, acks int16, t string, id messages.TopicID, partition int32, records []byte,
) *kmsg.ProduceRequest {
	req := kmsg.NewPtrProduceRequest()
	req.Version = version
	req.Acks = acks
	req.TimeoutMillis = 5000
	req.Topics = []kmsg.ProduceRequestTopic{{
		Topic: t, TopicID: id,
		Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: records}},
	}}
	return req
}

// All requests share one connection, so the test fails if any of them closes it.
func TestEveryAdvertisedVersionIsServed(t *testing.T) {
	w := newFakeNode(t)
	w.createTopic("t", 1, nil)
	w.createTopic("grow", 1, nil)
	w.createTopic(messages.MirrorStateTopic, 3, nil)
	w.createMirror("m", nil)
	c := w.dial()
	n := 0
	for _, a := range apis() {
		for v := a.min; v <= a.max; v++ {
			t.Run(fmt.Sprintf("%s v%d", a.name, v), func(t *testing.T) {
				c.t = t
				n++
				req := sampleRequest(w, a.key, v, n)
				req.SetVersion(v)
				c.call(req)
			})
		}
	}
}

func TestAPIVersionsMatchesAPITable(t *testing.T) {
	w := newFakeNode(t)
	c := w.dial()
	for v := int16(0); v <= apiVersionsMax; v++ {
		req := sampleRequest(w, keyAPIVersions, v, 0)
		resp := c.call(req).(*kmsg.ApiVersionsResponse)
		require.Zero(t, resp.ErrorCode)
		got := map[int16][2]int16{}
		for i, k := range resp.ApiKeys {
			if i > 0 {
				require.Less(t, resp.ApiKeys[i-1].ApiKey, k.ApiKey, "keys are in order")
			}
			got[k.ApiKey] = [2]int16{k.MinVersion, k.MaxVersion}
		}
		for _, a := range apis() {
			require.Equal(t, [2]int16{a.min, a.max}, got[a.key], a.name)
		}
		require.Len(t, got, len(apis()))
	}
}

// The server must return UNSUPPORTED_VERSION in the v0 format and keep the connection open.
func TestUnsupportedAPIVersionsFallsBackToV0(t *testing.T) {
	w := newFakeNode(t)
	c := w.dial()
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version = 127
	req.ClientSoftwareName = "tests"
	req.ClientSoftwareVersion = "1"
	correlation := c.send(req)
	old := kmsg.NewPtrApiVersionsRequest()
	resp := c.receive(old, correlation).(*kmsg.ApiVersionsResponse)
	require.Equal(t, int16(35), resp.ErrorCode)
	require.Equal(t, []kmsg.ApiVersionsResponseApiKey{{ApiKey: 18, MinVersion: 0, MaxVersion: apiVersionsMax}},
		resp.ApiKeys)
	require.Zero(t, c.call(old).(*kmsg.ApiVersionsResponse).ErrorCode)
}
