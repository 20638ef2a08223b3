package config

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestNearMissOfClusterOrSecurityKeyIsAnError(t *testing.T) {
	for typed, meant := range map[string]string{
		"cluster.peer": ClusterPeers, "kagami.cluster.peers": ClusterPeers, "CLUSTER_PEERS": ClusterPeers,
		"cluster.seed.nodes": "",
		"cluster.tls.ca":     ClusterTLSCA, "nats.urls": NATSURL, "nodeid": NodeIDConfig, "listener": "listeners",
		"logs.dirs":             "log.dirs",
		"authoriser.class.name": AuthorizerClass, "authorizer.class": AuthorizerClass,
		"authorizerClassName": AuthorizerClass,
		"super.user":          SuperUsers, "allow.everyone.if.no.acls.found": AllowEveryoneIfNoACL,
		"admin.password":         AdminPassword,
		"kagami.secret.key.file": SecretsKeyFile, "ssl.client.authentication": "",
		"sasl.oauthbearer.expected.audiences": OAuthAudience,
		"peers":                               ClusterPeers, "kagami.peers": ClusterPeers,
		"kafka.cluster.peers": ClusterPeers, "Cluster.Nodes": "",
		"cluster_nodes": "",
		"authorizer":    AuthorizerClass, "auth.class.name": "", "export": "remove that word",
		"listener.name.plaintext.ssl.client.aut":          SSLClientAuth,
		"listeners.name.plaintext.ssl.client.auth":        SSLClientAuth,
		"listener.name.ssl.client.auth":                   SSLClientAuth,
		"listener.name.plaintext.plian.sasl.jaas.config":  SASLJAAS,
		"listener.name.plaintext.authorizer.class.name":   AuthorizerClass,
		"kagami.admin.ssl.client.aut":                     SSLClientAuth,
		"oauthbearer.sasl.oauthbearer.expected.audiences": OAuthAudience,
	} {
		_, err := ValidateFile(map[string]string{typed: "hunter2"})
		require.ErrorIs(t, err, messages.ErrInvalidConfig, typed)
		require.ErrorContains(t, err, meant, typed)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestKafkaVariableForCriticalKeyIsReported(t *testing.T) {
	values, unknown, err := FromEnvironment([]string{"KAFKA_AUTHORIZER_CLASS_NAME=x", "KAFKA_HEAP_OPTS=-Xmx1g"}, "")
	require.NoError(t, err)
	require.Empty(t, values)
	require.Equal(t, []string{"KAFKA_AUTHORIZER_CLASS_NAME"}, unknown)
}

// The file lists KafkaConfig.configDef().names() of Apache Kafka 3.9 and 4.4.
func TestKeysOfApacheKafkaAreNoNearMisses(t *testing.T) {
	text, err := os.ReadFile("testdata/kafka_broker_keys.txt")
	require.NoError(t, err)
	keys := strings.Fields(string(text))
	require.Contains(t, keys, "zookeeper.ssl.keystore.location")
	var rejected []string
	check := func(key string) {
		if brokerSet.Lookup(key) == nil && lookupPrefixedKey(key) == nil &&
			(checkUnknownKey(key) != nil || checkUnknownVariable(Variable(key)) != nil) {
			rejected = append(rejected, key)
		}
	}
	for _, key := range append(keys, "listener.name.a.gssapi.sasl.jaas.config", "listener.name.a.max.connections",
		"security.protocol", "sasl.mechanism", "advertised.host.name", "port") {
		check(key)
		if strings.HasPrefix(key, "ssl.") || strings.HasPrefix(key, "sasl.") {
			check("listener.name.internal." + key)
			check("listener.name.sasl_ssl.oauthbearer." + key)
		}
	}
	require.Empty(t, rejected)
}
