package peer

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/test/memnet"
)

func TestRequestTimesOutOnlyIfItsResponseStopsArriving(t *testing.T) {
	bus := newCluster(t)(1, nil).bus // only its size limit is used
	const responseBytes, transferTime = 1_000_000, 80 * time.Second
	for _, service := range []Service{Copy, Snapshot, GuestRead} {
		synctest.Test(t, func(t *testing.T) {
			// The transport sends requests to itself, over one connection in memory.
			tr := &Transport{bus: bus, clock: clock.Wall{}, requests: 1, links: map[messages.NodeID]*link{}}
			tr.handlers[service] = &registration{
				handle: func(context.Context, []byte, []byte) ([]byte, error) {
					return make([]byte, responseBytes), nil
				},
				cancels: map[*request]context.CancelCauseFunc{},
			}
			network := memnet.New()
			network.SetLink("a", "b", memnet.Link{BytesPerSecond: responseBytes / int(transferTime.Seconds())})
			listener, err := network.Host("b").Listen(t.Context(), "tcp", anyPort)
			require.NoError(t, err)
			near, err := network.Host("a").Dial(t.Context(), "tcp", listener.Addr().String())
			require.NoError(t, err)
			far, err := listener.Accept()
			require.NoError(t, err)
			l := tr.link(2)
			served := newConn(far, nil, nil)
			l.direct, l.idle = &endpoint{}, []*conn{newConn(near, nil, nil)}
			var serving sync.WaitGroup
			defer serving.Wait()
			defer served.abort()
			serving.Go(func() {
				for err := error(nil); err == nil; {
					err = tr.serveRequest(t.Context(), served, l)
				}
			})

			response, err := tr.Request(t.Context(), 2, service, nil, nil)
			require.NoError(t, err)
			require.Len(t, response, responseBytes)

			cutAt := time.Now().Add(transferTime / 2)
			time.AfterFunc(time.Until(cutAt), func() { network.SetLink("a", "b", memnet.Link{Cut: true}) })
			_, err = tr.Request(t.Context(), 2, service, nil, nil)
			require.ErrorIs(t, err, messages.ErrTimedOut)
			require.WithinRange(t, time.Now(), cutAt, cutAt.Add(requestTimeout))
		})
	}
}
