package kraft

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka/stub"
	"kagami/test/virtual"
)

func TestOffsetsThatAreStillLoadingAreAnError(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		servers, addresses := startThreeServers(t)
		cluster := connect(t, addresses)
		read := func(failure *kerr.Error, needsAll bool) error {
			servers.Edit(kmsg.OffsetFetch.Int16(), func(_ *stub.Request, r kmsg.Response) {
				resp := r.(*kmsg.OffsetFetchResponse)
				resp.ErrorCode = failure.Code
				resp.Groups = []kmsg.OffsetFetchResponseGroup{{Group: "shop", ErrorCode: failure.Code}}
			})
			_, err := cluster.ReadOffsets(t.Context(), []Group{{Name: "shop"}}, needsAll)
			return err
		}
		require.NoError(t, read(kerr.GroupAuthorizationFailed, false), "the group may be another user's")
		require.Error(t, read(kerr.GroupAuthorizationFailed, true))
		loading := read(kerr.CoordinatorLoadInProgress, false)
		require.ErrorContains(t, loading, kerr.CoordinatorLoadInProgress.Message)
		require.True(t, IsRetriable(loading), "a plan waits for it")
	})
}

func TestBrokerThatHasJustLeftIsRetriable(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		servers, addresses := startThreeServers(t)
		cluster := connect(t, addresses)
		for id := range int32(3) {
			servers.Broker(id).Down()
		}
		_, err := cluster.ReadOffsets(t.Context(), []Group{{Name: "shop"}}, true)
		require.True(t, IsRetriable(err), "%v", err)
	})
}
