//go:build integration

package e2e

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka/proxy"
)

// responseDropper is a proxy that can close a connection instead of delivering a response. The
// node has processed the request, but the client cannot know that.
type responseDropper struct {
	*proxy.Server

	mu    sync.Mutex
	armed map[requestKind]int // number of responses still to be dropped, by kind of request
	lost  map[requestKind]int
}

// requestKind identifies requests by client id and API key.
type requestKind struct {
	client string
	key    int16
}

func newResponseDropper(tb testing.TB) *responseDropper {
	tb.Helper()
	s, err := proxy.Listen(proxy.AnyPort)
	require.NoError(tb, err)
	tb.Cleanup(s.Close)
	return &responseDropper{Server: s, armed: map[requestKind]int{}, lost: map[requestKind]int{}}
}

// dropNext drops the next count responses for a client and API key.
func (d *responseDropper) dropNext(client string, key int16, count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.armed[requestKind{client, key}] = count
}

// droppedCount returns how many responses have been dropped.
func (d *responseDropper) droppedCount(client string, key int16) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lost[requestKind{client, key}]
}

func (d *responseDropper) claimDrop(a requestKind) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.armed[a] == 0 {
		return false
	}
	d.armed[a]--
	d.lost[a]++
	return true
}

func (d *responseDropper) serve(target string) {
	d.ServeKafka(target, func(req proxy.RequestHeader, response []byte) []byte {
		if d.claimDrop(requestKind{req.ClientID, req.Key}) {
			return nil
		}
		return response
	})
}
