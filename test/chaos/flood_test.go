//go:build integration

package chaos

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/e2e"
)

// Slow consumers with huge fetches and 200 connections that send garbage do not interrupt
// mirroring. Memory stays bounded and resources are released afterwards.
func TestMirroringSurvivesSlowConsumersAndMalformedRequests(t *testing.T) {
	a := startCluster(t, "A", nil)
	b := startCluster(t, "B", nil)
	w := newFixtureFor(t, b, a)
	require.NoError(t, w.newTopic("t", 2))
	require.NoError(t, e2e.Produce(t.Context(), a.node.Bootstrap(), "t-0", e2e.Records{Count: 3000, Size: 10_000},
		batchFitsSegment))
	w.poll(settleWithin, "mirror", w.createMirror)
	w.mirrorAll()
	w.poll(settleWithin, "mirroring", w.checkAllMirroring)
	w.recoverAndCheckInvariants()
	before := w.usage[b.node.Process().Pid()]

	var all sync.WaitGroup
	stop := make(chan struct{})
	slow := 20
	for i := range slow {
		conn := dial(t, b.node.Bootstrap())
		all.Go(func() { readSlowly(conn, int32(i%2), stop) })
	}
	for i := range 200 {
		conn := dial(t, b.node.Bootstrap())
		all.Go(func() { sendGarbage(conn, i, stop) })
	}
	w.startSourceProducer("t-0")
	w.runFor(3000, 3000)
	require.NoError(t, w.topics["t-0"].stopProducer())
	peak, err := b.node.Process().Memory()
	require.NoError(t, err)
	w.poll(settleWithin, "mirroring continues", w.checkAllMirroring)
	require.NoError(t, e2e.AwaitEqual(t.Context(), a.side, b.side, "t-0"))
	close(stop)
	all.Wait()
	// The invariants also include a check for leaked files and goroutines.
	w.recoverAndCheckInvariants()
	after, err := b.node.Process().Memory()
	require.NoError(t, err)
	w.tracef("before %+v, memory %d MB, afterwards %d MB", before, peak>>20, after>>20)
	t.Logf("memory with the flood %d MB, after it %d MB", peak>>20, after>>20)
	require.Less(t, peak, int64(1500<<20), "memory")
	w.shutDown()
}

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp4", addr)
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// readSlowly pipelines large Fetch requests and reads the responses one byte at a time.
func readSlowly(conn net.Conn, partition int32, stop <-chan struct{}) {
	defer conn.Close()
	go func() {
		for i := range int32(50) {
			if _, err := conn.Write(largeFetchRequest(i, partition)); err != nil {
				return
			}
		}
	}()
	one := make([]byte, 1)
	for {
		select {
		case <-stop:
			return
		case <-time.After(20 * time.Millisecond):
		}
		_ = conn.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := conn.Read(one); err != nil {
			return
		}
	}
}

// largeFetchRequest returns a framed Fetch request for 50 MiB of topic t-0.
func largeFetchRequest(correlation, partition int32) []byte {
	req := kmsg.NewPtrFetchRequest()
	req.Version = 11
	req.ReplicaID = -1
	req.MaxWaitMillis = 100
	req.MinBytes = 1
	req.MaxBytes = 50 << 20
	req.SessionEpoch = -1
	topic := kmsg.NewFetchRequestTopic()
	topic.Topic = "t-0"
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = partition
	p.PartitionMaxBytes = 50 << 20
	p.CurrentLeaderEpoch = -1
	topic.Partitions = append(topic.Partitions, p)
	req.Topics = append(req.Topics, topic)
	b := binary.BigEndian.AppendUint16(make([]byte, 4), 1)
	b = binary.BigEndian.AppendUint16(b, 11)
	b = binary.BigEndian.AppendUint32(b, uint32(correlation))
	b = binary.BigEndian.AppendUint16(b, 0xffff) // null client id
	b = req.AppendTo(b)
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	return b
}

// sendGarbage sends one kind of malformed input and waits for the node to disconnect.
func sendGarbage(conn net.Conn, kind int, stop <-chan struct{}) {
	defer conn.Close()
	junk := make([]byte, 4096)
	_, _ = rand.Read(junk)
	switch kind % 5 {
	case 0: // Send the random bytes as they are.
	case 1: // Announce a 100 MiB frame but send only its first bytes.
		binary.BigEndian.PutUint32(junk, 100<<20)
		junk = junk[:8]
	case 2: // Send a correct size prefix followed by random bytes.
		binary.BigEndian.PutUint32(junk, uint32(len(junk)-4))
	case 3: // Send a plausible API key and version followed by random bytes.
		binary.BigEndian.PutUint32(junk, uint32(len(junk)-4))
		binary.BigEndian.PutUint16(junk[4:], uint16(kind%62))
		binary.BigEndian.PutUint16(junk[6:], uint16(kind%4))
	case 4: // Send an HTTP request.
		junk = fmt.Appendf(nil, "GET / HTTP/1.1\r\nHost: %d\r\n\r\n", kind)
	}
	_, _ = conn.Write(junk)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = io.Copy(io.Discard, conn)
	}()
	select {
	case <-done:
	case <-stop:
		conn.Close()
		<-done
	}
}
