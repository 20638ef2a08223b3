//go:build integration

package broker

import (
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/testkit"
)

// TestHostileClientsCannotExhaustBrokerMemory attacks the server with partial requests, unread responses and garbage.
// Memory must stay within the configured limits, and a well-behaved client must still be served.
func TestHostileClientsCannotExhaustBrokerMemory(t *testing.T) {
	const (
		clients  = 2000
		budget   = 16 << 20
		perConn  = 48 << 10 // memory allowed per connection, for its buffers and state
		slack    = 96 << 20 // allowance for the rest of the heap; without the limits, usage is ten times higher
		memBound = clients*perConn + 2*budget + slack
	)
	w := newFakeNode(t, onDisk, func(_ *fakeNode, cfg *Config) {
		cfg.RequestBytesMax = 8 << 20
		cfg.RequestBytesQueued = budget
		cfg.ResponseBytesQueued = budget
	})
	topic := w.createTopic("t", 1, nil)
	good := w.dial()
	value := string(make([]byte, 500_000))
	for range 20 {
		good.call(produceRequest(9, 1, "t", topic.ID, 0, oneBatch(value)))
	}
	before := heapBytes()

	half := make([]byte, 300<<10)
	binary.BigEndian.PutUint32(half, 8<<20) // the frame declares a size of 8 MiB, but only 300 KiB are sent
	binary.BigEndian.PutUint16(half[4:], uint16(keyProduce))
	binary.BigEndian.PutUint16(half[6:], 9)
	for range clients {
		w.sendWithoutReading(half)
	}
	metadata := kmsg.NewPtrMetadataRequest()
	metadata.Version = 9
	var many []byte
	one := encodeRequest(metadata, 1, "flood")
	for range 100_000 {
		many = append(many, one...)
	}
	fetch := fetchRequest(12, fetchPart{"t", topic.ID, 0, 0})
	fetch.MaxBytes = 50 << 20
	var greedy []byte
	for range 1000 {
		greedy = append(greedy, encodeRequest(fetch, 1, "greedy")...)
	}
	for range 20 {
		w.sendWithoutReading(many)
		w.sendWithoutReading(greedy)
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		garbage := make([]byte, 5000)
		for i := range garbage {
			garbage[i] = byte(rng.IntN(256))
		}
		w.sendWithoutReading(garbage)
		w.sendWithoutReading([]byte{0x7f, 0xff, 0xff, 0xff, 0, 3, 0, 9})
	}

	for range 10 {
		resp := good.call(produceRequest(9, 1, "t", topic.ID, 0, oneBatch("v"))).(*kmsg.ProduceResponse)
		require.Zero(t, resp.Topics[0].Partitions[0].ErrorCode)
		require.Zero(t, good.call(sampleRequest(w, 3, 9, 0)).(*kmsg.MetadataResponse).Topics[0].ErrorCode)
		require.Less(t, heapBytes()-before, int64(memBound), "bytes of memory for the hostile clients")
	}
	// A large request succeeds once the stalled connections have been closed.
	testkit.Eventually(t, func() bool {
		resp, ok := w.tryRequest(produceRequest(9, 1, "t", topic.ID, 0, oneBatch(value)))
		return ok && resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode == 0
	})
}
