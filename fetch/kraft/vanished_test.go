package kraft

import (
	"context"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/test/kafka/stub"
	"kagami/test/virtual"
)

func startThreeServers(t *testing.T) (_ *stub.Cluster, addresses []string) {
	t.Helper()
	c, err := stub.Start(stub.Options{Brokers: 3})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	for id := range int32(3) {
		addresses = append(addresses, c.Broker(id).Address())
	}
	return c, addresses
}

func connect(t *testing.T, addresses []string) *Cluster {
	t.Helper()
	configs := map[string]string{"bootstrap.servers": strings.Join(addresses, ",")}
	c, err := NewCluster(t.Context(), configs, zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

func TestVanishedControllerCostsOneTimeout(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		servers, addresses := startThreeServers(t)
		servers.Broker(0).BlackHole(true)
		electedAt := time.Now().Add(metadataTimeout + time.Second)
		servers.Intercept(kmsg.Fetch.Int16(), func(r *stub.Request) stub.Reply {
			resp := r.Body.ResponseKind().(*kmsg.FetchResponse)
			p := kmsg.NewFetchResponseTopicPartition()
			p.HighWatermark = 1
			if r.Broker != 2 || time.Now().Before(electedAt) {
				p.ErrorCode = kerr.NotLeaderForPartition.Code
			}
			resp.Topics = []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{p}}}
			return stub.Reply{Response: resp}
		})
		c, err := NewController(addresses, map[string]string{})
		require.NoError(t, err)
		defer c.Close()
		m := NewClusterMetadata(c, clock.Wall{}, "")
		m.next = 1
		var action sync.WaitGroup
		action.Go(func() { _, _ = c.Features(t.Context()) })
		require.Error(t, m.CatchUp(t.Context()))
		require.NoError(t, m.CatchUp(t.Context()))
		action.Wait()
		require.WithinDuration(t, electedAt, time.Now(), time.Second)
	})
}

func TestLearnedControllerReplacesTheStoredOnes(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		servers, addresses := startThreeServers(t)
		servers.Broker(0).Down()
		servers.Intercept(kmsg.Fetch.Int16(), func(r *stub.Request) stub.Reply {
			resp := r.Body.ResponseKind().(*kmsg.FetchResponse)
			p := kmsg.NewFetchResponseTopicPartition()
			p.HighWatermark = 1
			resp.Topics = []kmsg.FetchResponseTopic{{Partitions: []kmsg.FetchResponseTopicPartition{p}}}
			return stub.Reply{Response: resp}
		})
		c, err := NewController(addresses[:1], map[string]string{})
		require.NoError(t, err)
		defer c.Close()
		m := NewClusterMetadata(c, clock.Wall{}, "")
		m.next = 1
		require.Error(t, m.CatchUp(t.Context()))

		c.Learn(addresses[:2])
		require.NoError(t, m.CatchUp(t.Context()))
		require.Equal(t, addresses[1], c.Address())
	})
}

func TestVanishedBootstrapServerIsPassedOver(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		servers, addresses := startThreeServers(t)
		servers.Broker(0).BlackHole(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := connect(t, addresses).ClusterID(ctx)
		require.NoError(t, err)
	})
}

func TestFencedBrokerDelaysNoRequest(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		servers, addresses := startThreeServers(t)
		c := connect(t, addresses[:1])
		brokers := map[int32]Broker{}
		for id, address := range addresses {
			at := netip.MustParseAddrPort(address)
			e := Endpoint{Listener: "CLIENTS", Host: at.Addr().String(), Port: int(at.Port())}
			brokers[int32(id)] = Broker{Endpoints: []Endpoint{e}, Fenced: id == 0}
		}
		_, err := apiVersions(t.Context(), c.broker(0))
		require.NoError(t, err)
		servers.Broker(0).BlackHole(true)
		r := running{cluster: c}
		time.AfterFunc(time.Second, func() { r.update(brokers) })
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err = apiVersions(ctx, c.broker(0))
		require.Error(t, err)
		for range 10 {
			_, err = c.ClusterID(ctx)
			require.NoError(t, err)
		}

		servers.Broker(0).BlackHole(false)
		r.update(nil)
		_, err = apiVersions(t.Context(), c.broker(0))
		require.NoError(t, err)
	})
}
