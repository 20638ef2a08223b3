package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEveryNodeConfigHasItsOwnVariable(t *testing.T) {
	want := map[string]string{}
	var environ []string
	for _, key := range Broker().Names() {
		want[key] = "value of " + key
		environ = append(environ, Variable(key)+"="+want[key])
	}
	got, unknown, err := FromEnvironment(environ, "")
	require.NoError(t, err)
	require.Empty(t, unknown)
	require.Equal(t, want, got)
}

func TestVariablesResolveToKeys(t *testing.T) {
	const listeners = "SASL_SSL://:1,in-house://:2,A://:3,A_PLAIN://:4"
	for name, want := range map[string]struct {
		key, err string
		unknown  bool
	}{
		"KAGAMI_NODE_ID":                                {key: "node.id"},
		"KAGAMI_LOG_LEVEL":                              {key: "kagami.log.level"},
		"KAGAMI_ADMIN_SSL_CLIENT_AUTH":                  {key: "kagami.admin.ssl.client.auth"},
		"KAGAMI_PLAIN_SASL_JAAS_CONFIG":                 {key: "plain.sasl.jaas.config"},
		"KAGAMI_LISTENER_NAME_IN_HOUSE_SSL_CLIENT_AUTH": {key: "listener.name.in-house.ssl.client.auth"},
		"KAGAMI_LISTENER_NAME_SASL_SSL_SCRAM_SHA_256_SASL_JAAS_CONFIG": {
			key: "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config",
		},
		"KAGAMI_PRINCIPAL_BUILDER_CLASS":                {key: "principal.builder.class"},
		"KAGAMI_LISTENER_NAME_OTHER_SSL_CLIENT_AUTH":    {err: "not a setting of any listener"},
		"KAGAMI_LISTENER_NAME_A_PLAIN_SASL_JAAS_CONFIG": {err: "rename a listener"},
		"KAGAMI_NODEID":       {err: "did you mean KAGAMI_NODE_ID?"},
		"KAGAMI_SECRET_KEY":   {err: "did you mean KAGAMI_SECRETS_KEY?"},
		"KAGAMI_CLUSTER_PEER": {err: "did you mean KAGAMI_CLUSTER_PEERS?"},
		"KAGAMI_AUTHORISER_CLASS_NAME": {
			err: "did you mean KAGAMI_AUTHORIZER_CLASS_NAME?",
		},
		"KAGAMI_NUM_PARTITION":      {unknown: true},
		"NODE_ID":                   {},
		"KAGAMI_SECRETS_KEY":        {},
		"KAGAMI_ADMIN":              {},
		"KAGAMI_MIRROR_FROM":        {},
		"KAGAMI_PORT":               {},
		"KAGAMI_PORT_9094_TCP_ADDR": {},
		"KAGAMI_DR_SERVICE_HOST":    {},
		"KAGAMI_SERVICE_PORT_ADMIN": {},
	} {
		t.Run(name, func(t *testing.T) {
			values, unknown, err := FromEnvironment([]string{name + "=top=secret\n"}, listeners)
			if want.err != "" {
				require.ErrorContains(t, err, want.err)
				require.NotContains(t, err.Error(), "secret")
				return
			}
			require.NoError(t, err)
			require.Equal(t, want.unknown, len(unknown) == 1)
			if want.key == "" {
				require.Empty(t, values)
			} else {
				require.Equal(t, map[string]string{want.key: "top=secret"}, values)
			}
		})
	}
}
