package kraft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/test/kafka/stub"
	"kagami/test/memnet"
	"kagami/test/virtual"
)

const slowResponseBytes = 1 << 20

// startSlowTarget starts a broker whose Fetch responses take a minute, and returns its address.
func startSlowTarget(t *testing.T) string {
	t.Helper()
	c, err := stub.Start(stub.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	c.Intercept(kmsg.Fetch.Int16(), func(r *stub.Request) stub.Reply {
		resp := r.Body.ResponseKind().(*kmsg.FetchResponse)
		p := kmsg.NewFetchResponseTopicPartition()
		p.RecordBatches = make([]byte, slowResponseBytes)
		resp.Topics = []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{p}}}
		return stub.Reply{Response: resp}
	})
	virtual.Network().SetLink(virtual.TestHost, virtual.TestHost, memnet.Link{BytesPerSecond: slowResponseBytes / 60})
	return c.Address()
}

func TestReadBackOutlastsTheTimeoutOnAThinLink(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, err := NewCluster(t.Context(), map[string]string{"bootstrap.servers": startSlowTarget(t)}, zap.NewNop())
		require.NoError(t, err)
		defer c.Close()
		batches, err := c.Read(t.Context(), Replica{}, 0, slowResponseBytes)
		require.NoError(t, err)
		require.Len(t, batches, slowResponseBytes)
	})
}

func TestMetadataFetchTimesOutOnlyIfTheControllerIsSilent(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c, err := NewController([]string{startSlowTarget(t)}, map[string]string{})
		require.NoError(t, err)
		defer c.Close()
		m := NewClusterMetadata(c, clock.Wall{}, "")
		_, err = m.poll(t.Context(), 0)
		require.NoError(t, err)

		virtual.Network().SetLink(virtual.TestHost, virtual.TestHost, memnet.Link{Cut: true})
		began := time.Now()
		_, err = m.poll(t.Context(), 0)
		require.Error(t, err)
		require.Equal(t, metadataTimeout, time.Since(began))
	})
}
