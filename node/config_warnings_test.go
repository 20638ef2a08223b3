package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/broker/listener"
	"kagami/internal/clock"
)

// shiftedClock is the wall clock plus a fixed offset.
type shiftedClock struct {
	clock.Wall
	by time.Duration
}

func (c shiftedClock) Now() time.Time { return c.Wall.Now().Add(c.by) }

func TestRiskyConfigIsLogged(t *testing.T) {
	pair, trust := pemStores(t)
	base := []string{
		"log.dirs=/data", "listeners=SSL://127.0.0.1:7001", "ssl.keystore.type=PEM", "ssl.keystore.location=" + pair,
	}
	for name, tc := range map[string]struct {
		set  []string
		by   time.Duration
		want []string
	}{
		"nothing":             {nil, 0, nil},
		"expired certificate": {nil, 100 * 365 * 24 * time.Hour, []string{"expired or not yet valid"}},
		"not valid yet":       {nil, -100 * 365 * 24 * time.Hour, []string{"expired or not yet valid"}},
		"another host": {
			[]string{"advertised.listeners=SSL://node9.example.com:7001"}, 0,
			[]string{"does not match the advertised host"},
		},
		"any CA": {[]string{"ssl.client.auth=required"}, 0, []string{"every CA that the system trusts"}},
		"one CA": {
			[]string{"ssl.client.auth=required", "ssl.truststore.type=PEM", "ssl.truststore.location=" + trust}, 0, nil,
		},
		"no authorizer": {[]string{"super.users=User:admin"}, 0, []string{"super.users has no effect"}},
		"authorizer": {
			[]string{
				"super.users=User:admin",
				"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			}, 0, nil,
		},
		"mechanism not enabled": {
			[]string{"kagami.bootstrap.scram=SCRAM-SHA-256=[name=admin,password=4711]"}, 0,
			[]string{"no listener offers the mechanism"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			s, err := LoadConfig("", append(base, tc.set...))
			require.NoError(t, err)
			n := &Node{cfg: s, log: zap.New(core), clock: shiftedClock{by: tc.by}}
			listeners, err := listener.Security{
				Static: s.static, Clock: n.clock, Log: zap.NewNop(),
			}.Configure(s.listeners)
			require.NoError(t, err)
			n.warnRiskyConfig(listeners)
			require.Equal(t, len(tc.want), logs.Len(), "%v", logs.All())
			for i, want := range tc.want {
				require.Contains(t, logs.All()[i].Message, want)
			}
		})
	}
}
