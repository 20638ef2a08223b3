package broker

import (
	"encoding/binary"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Unauthenticated clients that send incomplete large tokens must stay within their own memory
// budget.
func TestUnauthenticatedMemoryIsBounded(t *testing.T) {
	const clients, tokenBytes = 600, 500 << 10
	w := newFakeNode(t, withSASL(0), func(_ *fakeNode, cfg *Config) {
		cfg.Listeners[0].SASL.ReceiveBytesMax = tokenBytes
		cfg.RequestBytesMax, cfg.RequestBytesQueued = 8<<20, 8<<20
	})
	topic := w.topic("t", 1, nil)
	good := w.dial()
	good.authenticate("alice")
	before := heapBytes()

	hello := kmsg.NewPtrSASLHandshakeRequest()
	hello.Mechanism = "PLAIN"
	bare := append(encodeRequest(hello, 1, "stranger"), kbin.AppendInt32(nil, tokenBytes)...)
	bare = append(bare, make([]byte, tokenBytes-1)...)
	framed := make([]byte, tokenBytes)
	binary.BigEndian.PutUint32(framed, tokenBytes)
	binary.BigEndian.PutUint16(framed[4:], uint16(keySASLAuthenticate))
	for range clients / 2 {
		w.attack(bare)
		w.attack(framed)
	}
	require.Eventually(t, func() bool { return w.srv.preAuthBudget.waiting.Load() > 0 }, time.Minute, 10*time.Millisecond, "the budget is exhausted")
	large := oneBatch(string(make([]byte, 500<<10)))
	for range 5 {
		resp := good.call(produceRequest(9, 1, "t", topic.ID, 0, large)).(*kmsg.ProduceResponse)
		require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode)
		another := w.dial()
		another.authenticate("bob") // small tokens are exempt from the budget
		_ = another.Close()
	}
	require.Less(t, heapBytes()-before, int64(preAuthBytesMax+clients*96<<10+64<<20), "memory used by %d unauthenticated clients", clients)
	runtime.KeepAlive(bare)
}

func TestConnectionLimitEvictsOnlyUnauthenticated(t *testing.T) {
	w := newFakeNode(t, withSASL(0), func(_ *fakeNode, cfg *Config) { cfg.ConnectionsMax = 3 })
	known := w.dial()
	known.authenticate("alice")
	first, second := w.dial(), w.dial()
	require.Eventually(t, func() bool { return w.srv.Connections() == 3 }, 10*time.Second, time.Millisecond)
	bob := w.dial()
	bob.authenticate("bob")
	first.requireClosed()
	carol := w.dial()
	carol.authenticate("alice")
	second.requireClosed()
	require.Eventually(t, func() bool { return w.srv.Connections() == 3 }, 10*time.Second, time.Millisecond)
	w.dial().requireClosed() // no unauthenticated connection is left to evict
	for _, c := range []*rawConn{known, bob, carol} {
		c.metadata()
	}
	_ = carol.Close()
	require.Eventually(t, func() bool { return w.srv.Connections() == 2 }, 10*time.Second, time.Millisecond)
	next := w.dial()
	next.authenticate("alice")
	next.metadata()
}
