package broker

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/broker/sasl"
	"kagami/internal/clock"
	"kagami/messages"
)

// stepClock is the wall clock plus an offset that tests can increase.
type stepClock struct {
	clock.Wall
	mu    sync.Mutex
	added time.Duration
}

func (c *stepClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Wall.Now().Add(c.added)
}

func (c *stepClock) add(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.added += d
}

// withSASL enables PLAIN and SCRAM-SHA-256 for the users alice and bob. reauth is the session
// lifetime, or 0 for unlimited.
func withSASL(reauth time.Duration) nodeOption {
	return func(w *fakeNode, cfg *Config) {
		w.clk = &stepClock{}
		scram := scramUsers{}
		for _, u := range []string{"alice", "bob"} {
			c, err := sasl.NewCredential(messages.ScramSHA256, u, u+"-4711", messages.ScramIterationsMin)
			require.NoError(w.t, err)
			scram[u] = c
		}
		s256, err := sasl.NewScram(messages.ScramSHA256, scram)
		require.NoError(w.t, err)
		l := &cfg.Listeners[0]
		l.Protocol = ProtocolSASLPlaintext
		l.SASL = &SASL{ReceiveBytesMax: 4096, Mechanisms: []Mechanism{
			{Mechanism: sasl.NewPlain(map[string]string{"alice": "alice-4711", "bob": "bob-4711"}), MaxReauth: reauth},
			{Mechanism: s256, MaxReauth: reauth},
		}}
	}
}

type scramUsers map[string]messages.ScramCredential

func (u scramUsers) Credential(user string) (messages.ScramCredential, bool) {
	c, ok := u[user]
	return c, ok
}

func (u scramUsers) Credentials() (out []messages.ScramCredential) {
	for _, name := range slices.Sorted(maps.Keys(u)) {
		out = append(out, u[name])
	}
	return out
}

func (c *rawConn) handshake(version int16, mechanism string) *kmsg.SASLHandshakeResponse {
	c.t.Helper()
	req := kmsg.NewPtrSASLHandshakeRequest()
	req.Version = version
	req.Mechanism = mechanism
	return c.call(req).(*kmsg.SASLHandshakeResponse)
}

func (c *rawConn) sendSASLToken(version int16, token string) *kmsg.SASLAuthenticateResponse {
	c.t.Helper()
	req := kmsg.NewPtrSASLAuthenticateRequest()
	req.Version = version
	req.SASLAuthBytes = []byte(token)
	return c.call(req).(*kmsg.SASLAuthenticateResponse)
}

func plainToken(user string) string { return "\x00" + user + "\x00" + user + "-4711" }

func (c *rawConn) authenticate(user string) *kmsg.SASLAuthenticateResponse {
	c.t.Helper()
	require.Zero(c.t, c.handshake(1, "PLAIN").ErrorCode)
	resp := c.sendSASLToken(2, plainToken(user))
	require.Zero(c.t, resp.ErrorCode, "%v", resp.ErrorMessage)
	return resp
}

func (c *rawConn) requireMetadataResponse() {
	c.t.Helper()
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 12
	c.call(req)
}

func TestSASLAcceptsWrappedAndRawTokens(t *testing.T) {
	w := newFakeNode(t, withSASL(0))
	t.Run("SaslAuthenticate requests", func(t *testing.T) {
		c := w.dial()
		versions := kmsg.NewPtrApiVersionsRequest()
		c.call(versions)
		resp := c.authenticate("alice")
		require.Zero(t, resp.SessionLifetimeMillis)
		c.requireMetadataResponse()
		require.Equal(t, kerr.IllegalSaslState.Code, c.handshake(1, "PLAIN").ErrorCode,
			"a session that never expires cannot re-authenticate")
		require.Equal(t, kerr.IllegalSaslState.Code, c.sendSASLToken(1, plainToken("bob")).ErrorCode)
		create := kmsg.NewPtrCreateTopicsRequest()
		create.Version = 7
		create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "t", NumPartitions: 1, ReplicationFactor: 1}}
		c.call(create)
		require.Equal(t, "User:alice", w.lastRequester().Principal)
	})
	t.Run("raw tokens", func(t *testing.T) {
		c := w.dial()
		require.Zero(t, c.handshake(0, "PLAIN").ErrorCode)
		token := plainToken("alice")
		_, err := c.Write(append(kbin.AppendInt32(nil, int32(len(token))), token...))
		require.NoError(t, err)
		response, err := c.readFrame()
		require.NoError(t, err)
		require.Empty(t, response)
		c.requireMetadataResponse()
	})
}

// lastRequester returns the sender of the last controller command.
func (fn *fakeNode) lastRequester() messages.Requester {
	fn.mu.Lock()
	defer fn.mu.Unlock()
	return fn.who
}

func TestSASLFailureClosesConnection(t *testing.T) {
	w := newFakeNode(t, withSASL(0))
	for name, do := range map[string]func(c *rawConn){
		"metadata before authentication": func(c *rawConn) { c.send(kmsg.NewPtrMetadataRequest()) },
		"produce before authentication": func(c *rawConn) {
			req := kmsg.NewPtrProduceRequest()
			req.Version = 9
			c.send(req)
		},
		"token before handshake": func(c *rawConn) {
			require.Equal(c.t, kerr.IllegalSaslState.Code, c.sendSASLToken(1, plainToken("alice")).ErrorCode)
		},
		"an unknown mechanism": func(c *rawConn) {
			resp := c.handshake(1, "GSSAPI")
			require.Equal(c.t, kerr.UnsupportedSaslMechanism.Code, resp.ErrorCode)
			require.Equal(c.t, []string{"PLAIN", "SCRAM-SHA-256"}, resp.SupportedMechanisms)
		},
		"a wrong password": func(c *rawConn) {
			c.handshake(1, "PLAIN")
			resp := c.sendSASLToken(1, "\x00alice\x00wrong-0815")
			require.Equal(c.t, kerr.SaslAuthenticationFailed.Code, resp.ErrorCode)
			require.Equal(c.t, "Authentication failed: Invalid username or password", *resp.ErrorMessage)
		},
		"authorization ID of another user": func(c *rawConn) {
			c.handshake(1, "PLAIN")
			require.Equal(c.t, kerr.SaslAuthenticationFailed.Code,
				c.sendSASLToken(1, "bob"+plainToken("alice")).ErrorCode)
		},
		"garbage for PLAIN": func(c *rawConn) {
			c.handshake(1, "PLAIN")
			require.Equal(c.t, kerr.SaslAuthenticationFailed.Code, c.sendSASLToken(1, "\xff\x00\x00").ErrorCode)
		},
		"garbage for SCRAM": func(c *rawConn) {
			c.handshake(1, "SCRAM-SHA-256")
			require.Equal(c.t, kerr.SaslAuthenticationFailed.Code, c.sendSASLToken(1, "n,,n=alice").ErrorCode)
		},
		"no proof for SCRAM": func(c *rawConn) {
			c.handshake(1, "SCRAM-SHA-256")
			first := c.sendSASLToken(1, "n,,n=alice,r=abc")
			require.Zero(c.t, first.ErrorCode)
			nonce, _, _ := strings.Cut(string(first.SASLAuthBytes), ",")
			require.Equal(c.t, kerr.SaslAuthenticationFailed.Code,
				c.sendSASLToken(1, "c=biws,"+nonce+",p=AAAA").ErrorCode)
		},
		"handshake during an exchange": func(c *rawConn) {
			c.handshake(1, "PLAIN")
			require.Equal(c.t, kerr.IllegalSaslState.Code, c.handshake(1, "SCRAM-SHA-256").ErrorCode)
			c.send(kmsg.NewPtrMetadataRequest())
		},
		"a large request": func(c *rawConn) {
			_, err := c.Write(binary.BigEndian.AppendUint32(nil, 4097))
			require.NoError(c.t, err)
		},
		"a large raw token": func(c *rawConn) {
			c.handshake(0, "PLAIN")
			_, err := c.Write(binary.BigEndian.AppendUint32(nil, 1<<30))
			require.NoError(c.t, err)
		},
		"a wrong raw token": func(c *rawConn) {
			c.handshake(0, "PLAIN")
			_, err := c.Write(append(kbin.AppendInt32(nil, 3), 0, 0, 0))
			require.NoError(c.t, err)
		},
		"a TLS hello": func(c *rawConn) {
			_, err := c.Write([]byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"))
			require.NoError(c.t, err)
		},
		"too many requests before authentication": func(c *rawConn) {
			for range requestsBeforeAuth {
				c.call(kmsg.NewPtrApiVersionsRequest())
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := w.dial()
			c.t = t
			do(c)
			c.requireClosed()
		})
	}
	c := w.dial()
	c.authenticate("alice")
	c.requireMetadataResponse()
}

// An expired session closes the connection unless the client re-authenticates with the same user
// and mechanism.
func TestExpiredSASLSessionRequiresReauthentication(t *testing.T) {
	w := newFakeNode(t, withSASL(time.Hour))
	clk := w.clk.(*stepClock)
	c := w.dial()
	idle := w.dial()
	other := w.dial()
	require.Equal(t, time.Hour.Milliseconds(), c.authenticate("alice").SessionLifetimeMillis)
	idle.authenticate("alice")
	other.authenticate("alice")
	require.Equal(t, kerr.IllegalSaslState.Code, c.handshake(0, "PLAIN").ErrorCode,
		"re-authentication requires handshake v1")
	c.authenticate("alice")
	clk.add(50 * time.Minute)
	c.authenticate("alice")
	clk.add(20 * time.Minute)
	c.requireMetadataResponse()
	idle.send(kmsg.NewPtrMetadataRequest())
	idle.requireClosed()
	require.Zero(t, other.handshake(1, "PLAIN").ErrorCode, "an expired session may still re-authenticate")
	resp := other.sendSASLToken(1, plainToken("bob"))
	require.Equal(t, kerr.SaslAuthenticationFailed.Code, resp.ErrorCode)
	require.Contains(t, *resp.ErrorMessage, "Cannot change principals")
	other.requireClosed()
	clk.add(2 * time.Second)
	require.Equal(t, kerr.SaslAuthenticationFailed.Code, c.handshake(1, "SCRAM-SHA-256").ErrorCode,
		"the mechanism must not change")
	c.requireClosed()
}

// FuzzSASL checks that unauthenticated input cannot trigger large responses or affect other
// connections.
func FuzzSASL(f *testing.F) {
	frame := func(req kmsg.Request) []byte { return encodeRequest(req, 1, "fuzz") }
	hello := kmsg.NewPtrSASLHandshakeRequest()
	hello.Version = 1
	hello.Mechanism = "SCRAM-SHA-256"
	token := kmsg.NewPtrSASLAuthenticateRequest()
	token.Version = 2
	token.SASLAuthBytes = []byte("n,,n=alice,r=abc")
	f.Add(append(frame(hello), frame(token)...))
	old := *hello
	old.Version = 0
	old.Mechanism = "PLAIN"
	f.Add(append(frame(&old), 0, 0, 0, 3, 0, 0, 0))
	f.Add(frame(kmsg.NewPtrApiVersionsRequest()))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	w := newFakeNode(f, withSASL(0))
	f.Fuzz(func(t *testing.T, input []byte) {
		c := dialRaw(t, w.addr)
		_, _ = c.Write(input)
		if err := c.closeWrite(); err != nil {
			return // the server has already closed the connection
		}
		for total := 0; ; {
			b, err := c.readFrame()
			if err != nil {
				break
			}
			if total += len(b); total > 1<<20 {
				t.Fatalf("server sent %d bytes", total)
			}
		}
		_ = c.Close()
		after := dialRaw(t, w.addr)
		after.authenticate("alice")
		_ = after.Close()
	})
}

func (c *rawConn) closeWrite() error {
	cw, ok := c.Conn.(interface{ CloseWrite() error })
	if !ok {
		return fmt.Errorf("%T does not support CloseWrite", c.Conn)
	}
	return cw.CloseWrite()
}

// authStep is a client action. The fuzzer combines them in any order.
type authStep byte

const (
	stepHandshake authStep = iota // SaslHandshake v1 for PLAIN
	stepHandshakeScram
	stepHandshakeBare // SaslHandshake v0, after which tokens have no request header
	stepAlice
	stepBob
	stepWrong
	stepBareAlice
	stepBareBob
	stepVersions
	stepCreate // CreateTopics reveals the connection's principal to the test
	stepWait   // advances the clock by most of the session lifetime
	stepCount
)

// FuzzAuthenticationOrder checks that a connection has no access until it presents a valid token,
// and that its principal never changes afterwards.
func FuzzAuthenticationOrder(f *testing.F) {
	f.Add([]byte{0, 3, 9, 0, 4, 9, 3, 9})
	f.Add([]byte{2, 6, 9, 0, 3, 10, 9, 10, 9})
	f.Add([]byte{0, 5, 9})
	f.Add([]byte{0, 3, 10, 0, 9, 3, 9, 2, 7, 9})
	f.Add([]byte{1, 4, 9, 0, 3, 9, 1, 3, 9})
	w := newFakeNode(f, withSASL(time.Hour))
	w.createTopic("t", 1, nil) // create the topic first, so that stepCreate changes nothing
	clk := w.clk.(*stepClock)
	plain := func(mechanism string, version int16) kmsg.Request {
		req := kmsg.NewPtrSASLHandshakeRequest()
		req.Version = version
		req.Mechanism = mechanism
		return req
	}
	token := func(text string) kmsg.Request {
		req := kmsg.NewPtrSASLAuthenticateRequest()
		req.Version = 2
		req.SASLAuthBytes = []byte(text)
		return req
	}
	f.Fuzz(func(t *testing.T, steps []byte) {
		c := dialRaw(t, w.addr)
		defer c.Close()
		user := ""
		bare := false
		for _, b := range steps[:min(len(steps), 40)] {
			var req kmsg.Request
			who := ""
			switch authStep(b) % stepCount {
			case stepHandshake:
				req = plain("PLAIN", 1)
			case stepHandshakeScram:
				req = plain("SCRAM-SHA-256", 1)
			case stepHandshakeBare:
				req = plain("PLAIN", 0)
			case stepAlice:
				req = token(plainToken("alice"))
				who = "alice"
			case stepBob:
				req = token(plainToken("bob"))
				who = "bob"
			case stepWrong:
				req = token("\x00alice\x00bob-4711")
			case stepBareAlice, stepBareBob:
				who = "alice"
				if authStep(b)%stepCount == stepBareBob {
					who = "bob"
				}
				if !bare {
					continue // without a v0 handshake, the server would parse the raw token as a request
				}
				text := plainToken(who)
				_, _ = c.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
				if response, err := c.readFrame(); err != nil || len(response) > 0 {
					return
				}
				bare = false
				if user != "" && user != who {
					t.Fatalf("%s became %s", user, who)
				}
				user = who
				continue
			case stepVersions:
				req = kmsg.NewPtrApiVersionsRequest()
			case stepCreate:
				create := kmsg.NewPtrCreateTopicsRequest()
				create.Version = 7
				create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "t", NumPartitions: 1, ReplicationFactor: 1}}
				req = create
			case stepWait:
				clk.add(50 * time.Minute)
				continue
			case stepCount:
			}
			if bare {
				return // after a v0 handshake, the server would parse the request as a raw token
			}
			correlation := uint32(len(steps))
			if _, err := c.Write(encodeRequest(req, int32(correlation), "fuzz")); err != nil {
				return
			}
			response, err := c.readFrame()
			if err != nil {
				return
			}
			if len(response) < 4 || binary.BigEndian.Uint32(response) != correlation {
				t.Fatalf("response %x lacks correlation ID %d", response, correlation)
			}
			body := response[4:]
			if req.IsFlexible() && req.Key() != int16(kmsg.ApiVersions) {
				body = body[1:]
			}
			resp := req.ResponseKind()
			resp.SetVersion(req.GetVersion())
			if err := resp.ReadFrom(body); err != nil {
				t.Fatal(err)
			}
			switch r := resp.(type) {
			case *kmsg.SASLHandshakeResponse:
				bare = r.ErrorCode == 0 && req.GetVersion() == 0
			case *kmsg.SASLAuthenticateResponse:
				switch {
				case r.ErrorCode == 0 && (who == "" || (user != "" && user != who)):
					t.Fatalf("%q became %q", user, who)
				case r.ErrorCode == 0:
					user = who
				}
			case *kmsg.CreateTopicsResponse:
				if requested := w.lastRequester().Principal; user == "" || requested != userPrefix+user {
					t.Fatalf("user %q has principal %s", user, requested)
				}
			}
		}
	})
}
