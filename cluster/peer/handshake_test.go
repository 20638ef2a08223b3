package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/cluster/bus"
	"kagami/cluster/bus/bustest"
	"kagami/internal/clock"
	"kagami/test/kafka/leak"
	"kagami/test/kafka/pki"
)

func mutualTLS(t *testing.T, issuer, trusted pki.Authority) func(*Options) {
	t.Helper()
	pem := issuer.Issue(t, "node", time.Now().Add(time.Hour)).PEM(t)
	cert, err := tls.X509KeyPair(pem, pem)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(trusted.Cert)
	return func(o *Options) {
		o.Network.TLS = func() *tls.Config {
			return &tls.Config{
				MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{cert}, RootCAs: roots, ClientCAs: roots,
				ClientAuth: tls.RequireAndVerifyClientCert,
			}
		}
	}
}

func TestHandshakeAuthenticatesBothSidesWithoutLoggingTokens(t *testing.T) {
	ca := pki.NewAuthority(t)
	other := pki.NewAuthority(t)
	member := mutualTLS(t, ca, ca)
	foreign := mutualTLS(t, other, ca)
	plaintext := func(*Options) {}
	impostor, err := selfSign()
	require.NoError(t, err)
	for name, tc := range map[string]struct {
		client, server func(*Options)
		tamper         func(*endpoint)
		ok             bool
	}{
		"mutual TLS":                {client: member, server: member, ok: true},
		"pinned certificate":        {client: selfSigned, server: selfSigned, ok: true},
		"client of another CA":      {client: foreign, server: member},
		"server of another CA":      {client: member, server: foreign},
		"client without TLS":        {client: plaintext, server: member},
		"server without TLS":        {client: selfSigned, server: plaintext},
		"self-signed instead of CA": {client: member, server: selfSigned},
		"not the pinned certificate": {
			client: selfSigned, server: selfSigned, tamper: func(e *endpoint) {
				e.Certificate = impostor.Certificate[0]
			},
		},
		"wrong client token": {
			client: plaintext, server: plaintext, tamper: func(e *endpoint) { e.ClientToken[31]++ },
		},
		"wrong server token": {
			client: plaintext, server: plaintext, tamper: func(e *endpoint) { e.ServerToken[0]++ },
		},
		"certificate without token": {
			client: member, server: member, tamper: func(e *endpoint) { clear(e.ClientToken[:]) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			open := newCluster(t)
			core, logs := observer.New(zap.DebugLevel)
			from := open(1, func(o *Options) { tc.client(o); o.Logger = zap.New(core) })
			to := open(2, func(o *Options) { tc.server(o); o.Logger = zap.New(core) })
			serve(t, to, Stage, swap)
			requireSwap(t, from, nil, []byte("sent directly or over the bus"))
			e := to.self
			if tc.tamper != nil {
				tc.tamper(&e)
			}
			c, err := from.dial(t.Context(), &e)
			require.Equal(t, tc.ok, err == nil, "%v", err)
			if tc.ok {
				c.abort()
			}
			to.Close()
			output := fmt.Append(nil, err)
			for _, entry := range logs.All() {
				output = fmt.Append(output, entry.Message, entry.ContextMap())
			}
			require.Contains(t, string(output), to.self.Address)
			for _, token := range [][tokenSize]byte{to.self.ClientToken, to.self.ServerToken} {
				require.Empty(t, leak.New(t, map[string]string{
					"bytes": string(token[:]), "numbers": fmt.Sprint(token),
				}).Find(output))
			}
		})
	}
}

func TestPlaintextListenerMustBeOnLoopback(t *testing.T) {
	network := bus.ReplicationNetwork{Listen: "0.0.0.0:0", Advertise: anyPort}
	_, err := Open(t.Context(), Options{
		Bus: bustest.Open(t, nil), Network: network, Clock: clock.Wall{}, Logger: zap.NewNop(),
	})
	require.ErrorIs(t, err, errPlaintext)
}

func TestMalformedInputClosesOnlyItsConnection(t *testing.T) {
	open := newCluster(t)
	from := open(1, nil)
	to := open(2, nil)
	serve(t, to, Stage, swap)
	serve(t, to, Copy, func(context.Context, []byte, []byte) ([]byte, error) { return []byte("data"), nil })
	token := string(to.self.ClientToken[:])
	welcome := string(to.self.ServerToken[:])
	const node, long, zero, huge = "\x00\x00\x00\x01", "\x00\x00\x75\x30", "\x00\x00\x00\x00", "\xff\xff\xff\xff"
	greeting := "kagami-peer/1\n" + node + token
	for name, tc := range map[string]struct{ input, want string }{
		"HTTP":                {strings.Repeat("GET / HTTP/1.1\r\n", 10), ""},
		"next version":        {"kagami-peer/2\n" + node + token, ""},
		"service 0":           {greeting + "\x00" + long + zero + zero, welcome},
		"huge header":         {greeting + "\x02" + long + huge + zero, welcome},
		"sizes that overflow": {greeting + "\x02" + long + "\x00\x00\x00\x01" + huge, welcome},
		"body never arrives": {
			greeting + "\x02\x00\x00\x00\x05" + zero + "\x00\x00\x00\x09", welcome,
		},
		"unknown service after a valid request": {
			greeting + "\x02" + long + zero + zero + "\xff" + long + zero + zero, welcome + "\x01\x00\x00\x00\x04data",
		},
	} {
		c, err := net.Dial("tcp", to.self.Address)
		require.NoError(t, err)
		require.NoError(t, c.SetDeadline(time.Now().Add(requestTimeout/2)))
		_, err = io.WriteString(c, tc.input)
		require.NoError(t, err)
		got, err := io.ReadAll(c)
		require.NotErrorIs(t, err, os.ErrDeadlineExceeded, name)
		require.Equal(t, tc.want, string(got), name)
		require.NoError(t, c.Close())
	}
	for _, payload := range []string{"", "\x00", huge} {
		require.Empty(t, to.serveRelayed(t.Context(), Copy, []byte(payload)))
	}
	awaitDirect(t, from)
}
