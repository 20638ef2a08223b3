package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/broker"
	"kagami/messages"
)

func TestLoadConfigParsesListenersAndRejectsInvalidSettings(t *testing.T) {
	for _, tc := range []struct {
		name       string
		set        []string
		listeners  []broker.Listener
		advertised []messages.Endpoint
		wantErrors []string // substrings of the error; empty if the config is valid
	}{
		{
			name: "one listener", set: []string{"listeners=PLAINTEXT://127.0.0.1:9094"},
			listeners: []broker.Listener{{Name: "PLAINTEXT", Protocol: "PLAINTEXT", Address: "127.0.0.1:9094"}},
			advertised: []messages.Endpoint{{
				Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "127.0.0.1", Port: 9094,
			}},
		},
		{
			name: "two listeners, one advertised elsewhere, IPv6",
			set: []string{
				"listeners=in://0.0.0.0:9094,out://[::1]:9095", "advertised.listeners=IN://node.example:19094",
				"listener.security.protocol.map=IN:PLAINTEXT,out:plaintext",
			},
			listeners: []broker.Listener{
				{Name: "IN", Protocol: "PLAINTEXT", Address: "0.0.0.0:9094"},
				{Name: "OUT", Protocol: "PLAINTEXT", Address: "[::1]:9095"},
			},
			advertised: []messages.Endpoint{
				{Listener: "IN", Protocol: "PLAINTEXT", Host: "node.example", Port: 19094},
				{Listener: "OUT", Protocol: "PLAINTEXT", Host: "::1", Port: 9095},
			},
		},
		{
			name: "wildcard host without advertised.listeners", set: []string{"listeners=PLAINTEXT://:9094"},
			wantErrors: []string{"binds to all interfaces"},
		},
		{
			name: "expanded IPv6 wildcard", set: []string{"listeners=PLAINTEXT://[0:0:0:0:0:0:0:0]:9094"},
			wantErrors: []string{"binds to all interfaces"},
		},
		{
			name: "IPv6 without brackets", set: []string{"listeners=PLAINTEXT://::1:9094"},
			wantErrors: []string{"NAME://host:port"},
		},
		{
			name: "advertised IPv6 address",
			set: []string{
				"listeners=PLAINTEXT://[::]:9094", "advertised.listeners=PLAINTEXT://[2001:db8::1]:9094",
			},
			listeners: []broker.Listener{{Name: "PLAINTEXT", Protocol: "PLAINTEXT", Address: "[::]:9094"}},
			advertised: []messages.Endpoint{{
				Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "2001:db8::1", Port: 9094,
			}},
		},
		{
			name: "advertised without a host", set: []string{"advertised.listeners=PLAINTEXT://:9094"},
			wantErrors: []string{"has no host"},
		},
		{
			name: "advertised listener does not exist", set: []string{"advertised.listeners=X://h:1"},
			wantErrors: []string{"there is no listener X"},
		},
		{
			name: "twice", set: []string{"listeners=PLAINTEXT://127.0.0.1:1,PLAINTEXT://127.0.0.1:2"},
			wantErrors: []string{"is listed twice"},
		},
		{
			name: "unknown protocol", set: []string{"listeners=QUIC://127.0.0.1:9094"},
			wantErrors: []string{"QUIC", "none of PLAINTEXT, SSL"},
		},
		{
			name: "no port", set: []string{"listeners=PLAINTEXT://127.0.0.1"},
			wantErrors: []string{"PLAINTEXT://127.0.0.1", "NAME://host:port"},
		},
		{name: "port too high", set: []string{"listeners=PLAINTEXT://127.0.0.1:99999"}, wantErrors: []string{"99999"}},
		{name: "no listener", set: []string{"listeners="}, wantErrors: []string{"listeners"}},
		{name: "two directories", set: []string{"log.dirs=/a,/b"}, wantErrors: []string{"exactly one directory"}},
		{name: "log level", set: []string{"kagami.log.level=loud"}, wantErrors: []string{"kagami.log.level"}},
		{name: "admin address", set: []string{"kagami.admin.listen=9644"}, wantErrors: []string{"kagami.admin.listen"}},
		{name: "not key=value", set: []string{"nonsense"}, wantErrors: []string{"not key=value"}},
		{
			name:      "loopback by default",
			listeners: []broker.Listener{{Name: "PLAINTEXT", Protocol: "PLAINTEXT", Address: "localhost:9094"}},
			advertised: []messages.Endpoint{{
				Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "localhost", Port: 9094,
			}},
		},
		{
			name: "TLS without a key", set: []string{"listeners=SSL://127.0.0.1:9094"},
			wantErrors: []string{"SSL", "ssl.keystore.location"},
		},
		{
			name: "SASL without a mechanism", set: []string{"listeners=SASL_PLAINTEXT://127.0.0.1:9094"},
			wantErrors: []string{"sasl.enabled.mechanisms"},
		},
		{
			name:       "unsupported mechanism",
			set:        []string{"listeners=SASL_PLAINTEXT://127.0.0.1:9094", "sasl.enabled.mechanisms=GSSAPI"},
			wantErrors: []string{"GSSAPI"},
		},
		{
			name:       "PLAIN without users",
			set:        []string{"listeners=SASL_PLAINTEXT://127.0.0.1:9094", "sasl.enabled.mechanisms=PLAIN"},
			wantErrors: []string{"PLAIN", "sasl.jaas.config", "user_<name>"},
		},
		{
			name:       "OAUTHBEARER without JWKS",
			set:        []string{"listeners=SASL_PLAINTEXT://127.0.0.1:9094", "sasl.enabled.mechanisms=OAUTHBEARER"},
			wantErrors: []string{"sasl.oauthbearer.jwks.endpoint.url"},
		},
		{
			name: "missing JWKS file",
			set: []string{
				"listeners=SASL_PLAINTEXT://127.0.0.1:9094", "sasl.enabled.mechanisms=OAUTHBEARER",
				"sasl.oauthbearer.jwks.endpoint.url=file:///not/there",
			}, wantErrors: []string{"sasl.oauthbearer.jwks.endpoint.url", "/not/there"},
		},
		{
			name: "JWKS over plain HTTP",
			set: []string{
				"listeners=SASL_PLAINTEXT://127.0.0.1:9094", "sasl.enabled.mechanisms=OAUTHBEARER",
				"sasl.oauthbearer.jwks.endpoint.url=http://idp.example/keys",
			}, wantErrors: []string{"https://"},
		},
		{
			name: "settings for an unknown listener", set: []string{"listener.name.other.ssl.client.auth=none"},
			wantErrors: []string{"there is no listener other"},
		},
		{
			name: "a Java class", set: []string{"principal.builder.class=x.Y"},
			wantErrors: []string{"principal.builder.class", "Java"},
		},
		{
			name: "another authorizer", set: []string{"authorizer.class.name=x.Y"},
			wantErrors: []string{"authorizer.class.name"},
		},
		{name: "super users", set: []string{"super.users=admin"}, wantErrors: []string{"super.users", "User:name"}},
		{
			name: "admin user without a password", set: []string{"kagami.admin.user=ops"},
			wantErrors: []string{"kagami.admin.user", "kagami.admin.password"},
		},
		{
			name: "invalid bootstrap user", set: []string{"kagami.bootstrap.scram=SCRAM-SHA-1=[name=a,password=b]"},
			wantErrors: []string{"kagami.bootstrap.scram"},
		},
		{
			name: "all errors are reported together",
			set: []string{
				"listeners=X://h", "log.dirs=", "kagami.admin.listen=x", "node.id=one", "mirror.num.replica.fetchers=0",
			},
			wantErrors: []string{
				"listeners", "log.dirs", "kagami.admin.listen", "node.id", "mirror.num.replica.fetchers",
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s, err := LoadConfig("", append([]string{"log.dirs=/data"}, tc.set...))
			if len(tc.wantErrors) > 0 {
				require.ErrorIs(t, err, ErrConfigValue)
				for _, want := range tc.wantErrors {
					require.ErrorContains(t, err, want)
				}
				return
			}
			require.NoError(t, err)
			if d := cmp.Diff(tc.listeners, s.listeners); d != "" {
				t.Errorf("listeners (-want +got):\n%s", d)
			}
			if d := cmp.Diff(tc.advertised, s.Advertised); d != "" {
				t.Errorf("advertised (-want +got):\n%s", d)
			}
		})
	}
}

func TestLoadConfigAppliesOverridesToFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.properties")
	require.NoError(t, os.WriteFile(file, []byte(strings.Join([]string{
		"# comment", "node.id=7", "log.dirs = /data", "broker.rack=r\\u00e9", "kagami.log.format=json",
		"something.else=1", "kagami.log.level=debug", "password=${HOME}", "",
	}, "\n")), 0o600))
	s, err := LoadConfig(file, []string{"node.id=8"})
	require.NoError(t, err)
	require.Equal(t, messages.NodeID(8), s.NodeID, "an override wins")
	require.Equal(t, "/data", s.DataDir)
	require.Equal(t, "ré", s.rack)
	require.True(t, s.LogJSON)
	require.Equal(t, []string{"password", "something.else"}, s.unknown)
	require.Equal(t, "${HOME}", s.static["password"], "nothing is expanded")
	_, err = LoadConfig(filepath.Join(t.TempDir(), "none"), nil)
	require.ErrorIs(t, err, ErrConfigFile)
}

func TestEnvironmentOverridesFileAndYieldsToSet(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.properties")
	require.NoError(t, os.WriteFile(file,
		[]byte("node.id=1\nbroker.rack=file\nnum.partitions=1\nlisteners=FILE://localhost:1\n"), 0o600))
	t.Setenv("KAGAMI_NODE_ID", "2")
	t.Setenv("KAGAMI_NUM_PARTITIONS", "2")
	t.Setenv("KAGAMI_LISTENERS", "FROM_ENV://localhost:2")
	t.Setenv("KAGAMI_LISTENER_SECURITY_PROTOCOL_MAP", "FROM_ENV:PLAINTEXT")
	t.Setenv("KAGAMI_LISTENER_NAME_FROM_ENV_CONNECTIONS_MAX_REAUTH_MS", "5")
	t.Setenv("KAGAMI_NUM_PARTITON", "secret")
	c, err := LoadConfig(file, []string{"num.partitions=3"})
	require.NoError(t, err)
	require.Equal(t, map[string]string{
		"broker.rack": "file", "node.id": "2", "num.partitions": "3", "listeners": "FROM_ENV://localhost:2",
		"listener.security.protocol.map": "FROM_ENV:PLAINTEXT", "listener.name.from_env.connections.max.reauth.ms": "5",
	}, c.static)
	require.Contains(t, c.unknown, "KAGAMI_NUM_PARTITON")

	_, err = LoadConfig(file, []string{"listeners=PLAINTEXT://localhost:3"})
	require.ErrorContains(t, err,
		"KAGAMI_LISTENER_NAME_FROM_ENV_CONNECTIONS_MAX_REAUTH_MS is not a setting of any listener")

	t.Setenv("KAGAMI_NODE_ID", "two")
	_, err = LoadConfig(file, nil)
	require.ErrorIs(t, err, ErrConfigValue)
	require.ErrorContains(t, err, "node.id is set by the environment variable KAGAMI_NODE_ID")
}

func TestByteOrderMarkDoesNotHideTheFirstSetting(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.properties")
	require.NoError(t, os.WriteFile(file, []byte("\ufeffnode.id=7\n"), 0o600))
	c, err := LoadConfig(file, nil)
	require.NoError(t, err)
	require.EqualValues(t, 7, c.NodeID)
}
