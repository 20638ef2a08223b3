//go:build integration

package e2e

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/cluster/journal"
	"kagami/messages"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

// journalDelayer stands between the nodes and external NATS servers. It holds back chosen journal messages, with all
// copies that the node resends, and lets everything else overtake them.
type journalDelayer struct {
	mu     sync.Mutex
	writes []*delayedWrite
}

// delayedWrite is the first message that has a matching entry. journalDelayer.mu guards its fields.
type delayedWrite struct {
	matches  func(journal.Entry) bool
	id       string   // the subject and headers of the message, once it has been published
	held     []func() // each sends one copy
	released bool
}

// listen returns the URL of a proxy for the NATS server at url.
func (d *journalDelayer) listen(t *testing.T, url string) string {
	t.Helper()
	server, err := proxy.Listen(proxy.AnyPort)
	require.NoError(t, err)
	t.Cleanup(server.Close)
	server.Serve(func(c net.Conn) {
		server.Forward(c, strings.TrimPrefix(url, "nats://"), d.forward, func(dst, src net.Conn) {
			_, _ = io.Copy(dst, src)
			_ = dst.Close()
		})
	})
	return "nats://" + server.Addr()
}

// forward copies a client's commands. The line of a PUB or HPUB ends with the size of the body that follows, which an
// HPUB precedes with the size of the headers in that body.
func (d *journalDelayer) forward(dst, src net.Conn) {
	defer dst.Close()
	r := bufio.NewReader(src)
	for {
		line, err := r.ReadBytes('\n')
		if err != nil {
			return
		}
		fields := strings.Fields(string(line))
		if len(fields) == 0 || (fields[0] != "PUB" && fields[0] != "HPUB") {
			_, _ = dst.Write(line)
			continue
		}
		size, _ := strconv.Atoi(fields[len(fields)-1])
		body := make([]byte, size+len("\r\n"))
		if _, err := io.ReadFull(r, body); err != nil {
			return
		}
		send := func() { _, _ = dst.Write(slices.Concat(line, body)) }
		headers, _ := strconv.Atoi(fields[len(fields)-2])
		if fields[0] == "PUB" || !d.hold(fields[1]+string(body[:headers]), body[headers:size], send) {
			send()
		}
	}
}

// hold reports whether a message is delayed. If so, release calls send.
func (d *journalDelayer) hold(id string, payload []byte, send func()) bool {
	m, err := journal.Parse(payload)
	if err != nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, w := range d.writes {
		if w.id == "" && slices.ContainsFunc(m.Entries, w.matches) {
			w.id = id
		}
		if w.id == id && !w.released {
			w.held = append(w.held, send)
			return true
		}
	}
	return false
}

// delay calls cause, and waits until a node has published a message with a matching entry.
func (d *journalDelayer) delay(t *testing.T, matches func(journal.Entry) bool, cause func()) *delayedWrite {
	t.Helper()
	w := &delayedWrite{matches: matches}
	d.mu.Lock()
	d.writes = append(d.writes, w)
	number := len(d.writes)
	d.mu.Unlock()
	cause()
	testkit.Eventually(t, func() bool {
		d.mu.Lock()
		defer d.mu.Unlock()
		return w.id != ""
	}, "write %d must be published while the earlier ones are delayed", number)
	return w
}

func (d *journalDelayer) release(w *delayedWrite) {
	d.mu.Lock()
	w.released = true
	held := w.held
	d.mu.Unlock()
	for _, send := range held {
		send()
	}
}

// Each of ten mirrors has a topic that is stopped while one of its writes is delayed. The delays end one by one, and
// each topic must accept records while the remaining writes are still delayed.
func TestDelayedJournalWriteHoldsUpOnlyItsOwnTopic(t *testing.T) {
	t.Parallel()
	const mirrors, copied = 10, 10
	delayer := &journalDelayer{}
	var urls []string
	for _, url := range startExternalNATS(t) {
		urls = append(urls, delayer.listen(t, url))
	}
	nodes := StartCluster(t, ClusterOptions{Alone: true, DefaultTimers: true, Properties: settings(
		"nats.url="+strings.Join(urls, ","), "kagami.journal.max.bytes=67108864")})
	require.NoError(t, nodes.Start(t.Context(), nodes.IDs()...))
	w := newClusterFixtureFor(t, sharedKafka(t), nodes)
	var topics []string // each has a mirror of the same name
	for i := range mirrors {
		topic := fmt.Sprint("delayed-write-", i)
		topics = append(topics, topic)
		w.createTopic(topic, 1, 1)
		w.produceToSource(topic, Records{Count: copied})
		w.createMirror(topic)
		startByAPI(w, topic, topic)
	}
	w.awaitEqual(topics...)

	var delayed []*delayedWrite
	for i, topic := range topics {
		delayed = append(delayed, w.stopWithDelayedWrite(delayer, topic, i))
	}
	w.runFor(20 * time.Second) // outlast the timeouts of the writes

	for i, topic := range topics {
		delayer.release(delayed[i])
		w.awaitState(topic, "STOPPED", topic)
		producer := testkit.Client(t, w.bootstrap())
		record := &kgo.Record{Topic: topic}
		testkit.Await(t, "a write to "+topic, func() error { return producer.ProduceSync(w.ctx, record).FirstErr() })
		require.GreaterOrEqual(t, record.Offset, int64(copied))
		require.Equal(t, record.Offset+1, w.endOffset(w.b, topic, 0))
	}
	w.awaitReplicas(3, topics...)
}

// stopWithDelayedWrite stops the mirror of the same name, and delays a kind of write that depends on number.
func (fix *fixture) stopWithDelayedWrite(delayer *journalDelayer, topic string, number int) *delayedWrite {
	fix.t.Helper()
	detail, err := fix.b.Topic(fix.ctx, topic)
	require.NoError(fix.t, err)
	isOwn := func(e journal.Entry) bool { return e.Key.TopicID == messages.TopicID(detail.ID) }
	stop := func() {
		res, err := fix.adm.StopMirrorTopics(fix.ctx, topic, []string{topic})
		require.NoError(fix.t, err)
		require.NoError(fix.t, res.Err())
	}
	writesOfAStop := []func(journal.Entry) bool{
		func(e journal.Entry) bool { return isOwn(e) && e.Op.Mode == messages.ModeSealed },
		func(e journal.Entry) bool { return isOwn(e) && e.Op.Class == messages.ClassInternal }, // the marker
		func(e journal.Entry) bool { return isOwn(e) && e.Op.Mode == messages.ModeWritable },
		func(e journal.Entry) bool { // its state in __mirror_state
			return e.Key.TopicID != messages.MetadataTopicID && bytes.Contains(e.Op.Batches, []byte(topic))
		},
	}
	if number < len(writesOfAStop) {
		return delayer.delay(fix.t, writesOfAStop[number], stop)
	}
	defer stop()
	return delayer.delay(fix.t, func(e journal.Entry) bool { return isOwn(e) && e.Op.Class == messages.ClassMirror },
		func() { fix.produceToSource(topic, Records{Count: 1}) })
}
