package broker

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func withSizePrefix(b []byte) []byte { return append(kbin.AppendInt32(nil, int32(len(b))), b...) }

func requestHeader(key, version int16) []byte {
	b := kbin.AppendInt16(nil, key)
	b = kbin.AppendInt16(b, version)
	b = kbin.AppendInt32(b, 1)
	return kbin.AppendNullableString(b, nil)
}

func TestMalformedFrameClosesOnlyItsConnection(t *testing.T) {
	w := newFakeNode(t, func(_ *fakeNode, c *Config) {
		c.RequestBytesMax = 1 << 20
		c.SmallRequestBytesMax = 64 << 10
	})
	w.createTopic("t", 1, nil)
	good := w.dial()
	big := kbin.AppendInt32(nil, 100<<10)
	for _, row := range []struct {
		name  string
		bytes []byte
	}{
		{"TLS hello", []byte{0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3}},
		{"HTTP", []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")},
		{"negative size", kbin.AppendInt32(nil, -1)},
		{"smallest size", kbin.AppendInt32(nil, math.MinInt32)},
		{"size zero", kbin.AppendInt32(nil, 0)},
		{"size seven", withSizePrefix(make([]byte, 7))},
		{"size above the limit", kbin.AppendInt32(nil, 1<<20+1)},
		{"size above the limit of the key", append(big, requestHeader(3, 9)...)},
		{"unknown key", withSizePrefix(requestHeader(999, 0))},
		{"negative key", withSizePrefix(requestHeader(-1, 0))},
		{"group key", withSizePrefix(requestHeader(11, 0))},
		{"version above", withSizePrefix(requestHeader(3, 99))},
		{"version below", withSizePrefix(requestHeader(1, 3))},
		{"negative version", withSizePrefix(requestHeader(3, -1))},
		{"client id longer than the frame", withSizePrefix(append(requestHeader(3, 9)[:8], 0x7f, 0xff))},
		{"negative client id", withSizePrefix(append(requestHeader(3, 9)[:8], 0x80, 0))},
		{"huge tag count", withSizePrefix(append(requestHeader(3, 9), 0xff, 0xff, 0xff, 0xff, 0x0f))},
		{"empty body", withSizePrefix(requestHeader(19, 5))},
		{"array of 2 billion", withSizePrefix(append(requestHeader(3, 1), 0x7f, 0xff, 0xff, 0xff))},
		{
			"produce with a million topics",
			withSizePrefix(append(append(requestHeader(0, 3), 0xff, 0xff, 0, 1, 0, 0, 0, 0, 0, 0x0f, 0, 0),
				make([]byte, 700_000)...)),
		},
		{"garbage body", withSizePrefix(append(requestHeader(44, 1), bytes.Repeat([]byte{0xff}, 1000)...))},
	} {
		t.Run(row.name, func(t *testing.T) {
			c := w.dial()
			c.t, good.t = t, t
			_, err := c.Write(row.bytes)
			require.NoError(t, err)
			c.requireClosed()
			require.Zero(t, good.call(sampleRequest(w, keyAPIVersions, 3, 0)).(*kmsg.ApiVersionsResponse).ErrorCode,
				"other connections are unaffected")
		})
	}
}

func TestMalformedFramesAreLogged(t *testing.T) {
	core, logs := observer.New(zapcore.WarnLevel)
	for _, row := range []struct {
		name  string
		bytes []byte
		want  string
	}{
		{"unknown key", withSizePrefix(requestHeader(999, 0)), "api key not served: key 999"},
		{"version", withSizePrefix(requestHeader(3, 99)), "Metadata version 99, supported versions are 0 to 13"},
		{"truncated", withSizePrefix(requestHeader(3, 9))[:9], "truncated frame"},
		{"ordinary end", nil, ""},
	} {
		t.Run(row.name, func(t *testing.T) {
			logs.TakeAll()
			client, server := net.Pipe()
			s := newUnstartedServer(t, zap.New(core))
			done := make(chan struct{})
			go func() {
				defer close(done)
				newConn(s, &listener{Listener: Listener{Name: "PLAINTEXT"}}, server, "test", 1).run(t.Context())
			}()
			_, err := client.Write(row.bytes)
			require.NoError(t, err)
			if row.name == "ordinary end" || row.name == "truncated" {
				require.NoError(t, client.Close())
			}
			<-done
			_ = client.Close()
			if row.want == "" {
				require.Zero(t, logs.Len())
				return
			}
			require.Equal(t, 1, logs.Len())
			require.Contains(t, logs.All()[0].ContextMap()["error"], row.want)
		})
	}
}

// newUnstartedServer returns a server that does not listen. Tests create its connections directly.
func newUnstartedServer(tb testing.TB, log *zap.Logger) *Server {
	tb.Helper()
	w := &fakeNode{
		t: tb, img: metadata.EmptyImage(), parts: map[messages.TopicPartition]*fakePartition{}, nextPID: 1,
		groups: newFakeGroups(),
	}
	cfg := Config{
		NodeID: 1, Listeners: []Listener{{Name: "PLAINTEXT", Protocol: ProtocolPlaintext}}, RequestBytesMax: 1 << 20,
		SmallRequestBytesMax: 256 << 10, FetchWaitMax: time.Millisecond,
	}
	s, err := New(cfg, Deps{
		Partitions: w, Images: w, Controller: w, Mirrors: w, Planner: w, Targets: fakeTargets{}, Rewinds: fakeRewinds{},
		History: w, Quarantine: fakeQuarantine{}, Bus: w, Groups: w.groups, Shares: fakeShares{w},
		Transactions: newFakeTxns(w), Authorizer: w,
	}, clock.Wall{}, log)
	require.NoError(tb, err)
	return s
}

func TestHandlerPanicClosesOnlyItsConnection(t *testing.T) {
	core, logs := observer.New(zapcore.WarnLevel)
	s := newUnstartedServer(t, zap.New(core))
	s.byKey[3] = &api{key: 3, name: "Metadata", max: 13, handle: nil}
	client, server := net.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		newConn(s, &listener{}, server, "test", 1).run(t.Context())
	}()
	_, err := client.Write(encodeRequest(&kmsg.MetadataRequest{Version: 1}, 1, "x"))
	require.NoError(t, err)
	_, err = client.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	<-done
	require.Equal(t, 1, logs.FilterMessage("request handler panicked; closing the connection").Len())
}

// FuzzFrame checks that readFrame never panics, returns the declared number of bytes, and
// allocates at most four times the input plus frameChunk.
func FuzzFrame(f *testing.F) {
	f.Add(withSizePrefix(requestHeader(3, 9)))
	f.Add(encodeRequest(&kmsg.MetadataRequest{Version: 12}, 7, "client"))
	f.Add([]byte{0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0})
	f.Add([]byte{0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 1})
	limits := frameLimits{largest: 100 << 20, small: 8 << 20}
	f.Fuzz(func(t *testing.T, b []byte) {
		fr, err := readFrame(bytes.NewReader(b), limits, frameHooks{
			beforeHeaderRead: func(bool) {}, beforeBodyRead: func(int, int64) error { return nil },
			grow: func(int, int64) (int64, error) { return 0, nil },
		})
		if err != nil {
			return
		}
		size := int(binary.BigEndian.Uint32(b))
		if len(fr.body)+frameHeaderMin != size || size > len(b)-4 {
			t.Fatalf("frame of %d bytes from %d claims %d", len(fr.body), len(b), size)
		}
		if cap(fr.body) > 4*len(b)+frameChunk {
			t.Fatalf("allocated %d bytes for %d bytes of input", cap(fr.body), len(b))
		}
		_, _, _ = splitHeader(fr.body, true)
		_, _, _ = splitHeader(fr.body, false)
	})
}

// FuzzRequest checks that no request body makes a handler panic, and that kmsg can decode every
// response.
func FuzzRequest(f *testing.F) {
	seed := &fakeNode{t: f, img: metadata.EmptyImage(), parts: map[messages.TopicPartition]*fakePartition{}}
	seed.createTopic("t", 1, nil)
	seed.createTopic("grow", 1, nil)
	n := 0
	for _, a := range apis() {
		for v := a.min; v <= a.max; v++ {
			n++
			req := sampleRequest(seed, a.key, v, n)
			req.SetVersion(v)
			f.Add(a.key, v, encodeRequest(req, 1, "fuzz")[12:])
		}
	}
	f.Fuzz(func(t *testing.T, key, version int16, body []byte) {
		s := fuzzServer(t)
		a := s.byKey[key]
		if a == nil || version < a.min || version > a.max || len(body) > 64<<10 {
			return
		}
		client, server := net.Pipe()
		defer client.Close()
		c := newConn(s, &listener{Listener: Listener{Name: "PLAINTEXT"}}, server, "fuzz", 1)
		close(c.disconnected)
		r, _, err := c.decode(t.Context(), a, frame{key: key, version: version, body: body, budgets: s.shared})
		if err != nil {
			return
		}
		rep := a.handle(s, t.Context(), r)
		var out []byte
		switch {
		case rep.drop != nil || rep.silent:
			return
		case rep.fetch != nil:
			defer rep.fetch.release()
			buf, splices := rep.fetch.encode(nil)
			at := 0
			for _, sp := range splices {
				out = append(append(out, buf[at:sp.at]...), sp.chunk.Bytes...)
				at = sp.at
			}
			out = append(out, buf[at:]...)
		default:
			out = rep.resp.AppendTo(nil)
		}
		resp := r.body.ResponseKind()
		resp.SetVersion(version)
		if err := resp.ReadFrom(out); err != nil {
			t.Fatalf("%s version %d: decode response: %v", a.name, version, err)
		}
	})
}

func fuzzServer(t *testing.T) *Server {
	t.Helper()
	s := newUnstartedServer(t, zap.NewNop())
	w := s.deps.Images.(*fakeNode)
	w.createTopic("t", 1, nil)
	w.createTopic("grow", 1, nil)
	w.createTopic(messages.MirrorStateTopic, 2, nil)
	return s
}

func TestOnlyAbnormalDisconnectsAreLoggedAsWarnings(t *testing.T) {
	for _, row := range []struct {
		name string
		err  error
		want zapcore.Level
	}{
		{"clean close", nil, zap.DebugLevel},
		{"end of input", io.EOF, zap.DebugLevel},
		{"closed by the server", net.ErrClosed, zap.DebugLevel},
		{"idle", os.ErrDeadlineExceeded, zap.DebugLevel},
		{
			"disconnect during a response", fmt.Errorf("write response: %w",
				&net.OpError{Err: os.NewSyscallError("write", syscall.EPIPE)}), zap.DebugLevel,
		},
		{
			"reset", fmt.Errorf("send log: %w", &net.OpError{Err: os.NewSyscallError("sendfile", syscall.ECONNRESET)}),
			zap.DebugLevel,
		},
		{"disconnect during a request", fmt.Errorf("%w: %w", errFrameTruncated, io.EOF), zap.WarnLevel},
		{"nonsense", errors.New("frame of 3 GB"), zap.WarnLevel},
	} {
		t.Run(row.name, func(t *testing.T) {
			core, logs := observer.New(zap.DebugLevel)
			nc, _ := net.Pipe()
			log := zap.New(core)
			(&conn{
				log: log, nc: nc, listener: &listener{}, s: &Server{connLog: newSampledLogger(log)},
			}).logClose(row.err)
			require.Len(t, logs.All(), 1)
			require.Equal(t, row.want, logs.All()[0].Level)
		})
	}
}

func TestFrameBufferGrowsWithReceivedData(t *testing.T) {
	whole := encodeRequest(produceRequest(9, acksAll, "t", messages.TopicID{}, 0, bytes.Repeat([]byte("abc"), 1<<20)),
		1, "client")
	for _, row := range []struct {
		name           string
		previous, sent int
		want           []int
	}{
		{"first frame", 0, len(whole), []int{64 << 10, 256 << 10, 1 << 20, 4 << 20}},
		{"steady producer", 1 << 20, len(whole), []int{4 << 20}},
		{"forged size", 0, 20 << 10, []int{64 << 10}},
		{"forged size after a large frame", 1 << 20, 100, nil},
	} {
		var reserved []int
		f, err := readFrame(bytes.NewReader(whole[:row.sent]), frameLimits{
			largest: len(whole), previous: row.previous,
		}, frameHooks{
			beforeHeaderRead: func(bool) {}, beforeBodyRead: func(int, int64) error { return nil },
			grow: func(n int, _ int64) (int64, error) { reserved = append(reserved, n); return int64(n), nil },
		})
		require.Equal(t, row.want, reserved, row.name)
		require.Equal(t, row.sent == len(whole), err == nil && bytes.Equal(whole[4+frameHeaderMin:], f.body), row.name)
	}
}
