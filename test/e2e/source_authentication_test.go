//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

func keytool(t *testing.T, args ...string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "keytool", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// createKeyStore creates a key store with a self-signed certificate.
func createKeyStore(t *testing.T, typ, dname string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "key")
	keytool(t, "-genkeypair", "-keystore", file, "-storetype", typ, "-alias", "a", "-keyalg", "EC", "-dname", dname,
		"-ext", "SAN=ip:127.0.0.1", "-storepass", "store-4711", "-keypass", "store-4711")
	return file
}

// createKeyAndTrustStores creates a key store and a trust store that contains its certificate.
func createKeyAndTrustStores(t *testing.T, typ, dname string) (key, trust string) {
	t.Helper()
	key = createKeyStore(t, typ, dname)
	trust = key + "-trust"
	cert := key + "-cert"
	keytool(t, "-exportcert", "-rfc", "-keystore", key, "-alias", "a", "-file", cert, "-storepass", "store-4711")
	keytool(t, "-importcert", "-keystore", trust, "-storetype", typ, "-alias", "ca", "-file", cert,
		"-noprompt", "-storepass", "store-4711")
	return key, trust
}

// startTokenEndpoint starts an OAuth endpoint that issues short-lived tokens and counts them.
func startTokenEndpoint(t *testing.T, token func() string) (url string, count *atomic.Int64) {
	t.Helper()
	count = new(atomic.Int64)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if user, password, _ := r.BasicAuth(); user != "mirror" || password != "mirror-4711" {
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprint(w, `{"error":"invalid_client"}`)
			return
		}
		count.Add(1)
		fmt.Fprintf(w, `{"access_token":%q,"token_type":"Bearer","expires_in":%d}`, token(), tokenSeconds)
	}))
	t.Cleanup(server.Close)
	return server.URL, count
}

// tokenSeconds is the token lifetime. Tokens must expire during the test but remain usable on
// a slow machine.
const tokenSeconds = 6

// securedKafka is a Kafka broker with an authorizer and one listener per authentication
// mechanism.
type securedKafka struct {
	*kafka.Cluster
	address map[string]string            // host:port of each listener, keyed by listener name
	valid   map[string]map[string]string // valid mirror configs for each listener
	wrong   map[string]map[string]string // overrides that make the credentials invalid
	tokens  *atomic.Int64
	kdc     *kafka.KDC
}

func startSecuredKafka(t *testing.T) *securedKafka {
	t.Helper()
	s := &securedKafka{address: map[string]string{}}
	names := []string{"PLAIN", "SCRAM", "MTLS", "OAUTH", "GSSAPI"}
	ports, err := proc.Ports(len(names))
	require.NoError(t, err)
	var listeners []string
	for i, name := range names {
		s.address[name] = proc.Addr(ports[i])
		listeners = append(listeners, name+"://"+s.address[name])
	}
	serverKey, serverTrust := createKeyAndTrustStores(t, "PKCS12", "CN=broker")
	clientKey, clientTrust := createKeyAndTrustStores(t, "JKS", "CN=mirror,OU=users")
	untrustedKey := createKeyStore(t, "JKS", "CN=mirror,OU=users")
	keys, sign := newTokenSigner(t)
	url, count := startTokenEndpoint(t, func() string { return sign("mirror", tokenSeconds*time.Second) })
	s.tokens = count
	s.kdc = kafka.StartKDC(t, "mirror", "other", "kafka/127.0.0.1")
	flags := strings.Fields("-Djava.security.krb5.conf=" + s.kdc.Config +
		" -Dorg.apache.kafka.sasl.oauthbearer.allowed.files=" + keys +
		" -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file://" + keys)
	s.Cluster = kafka.Start(t, kafka.Options{JVMFlags: flags, Listeners: listeners, Properties: map[string]string{
		"listener.security.protocol.map":                                     "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,PLAIN:SASL_PLAINTEXT,SCRAM:SASL_SSL,MTLS:SSL,OAUTH:SASL_PLAINTEXT,GSSAPI:SASL_PLAINTEXT",
		"ssl.keystore.type":                                                  "PKCS12",
		"ssl.keystore.location":                                              serverKey,
		"ssl.keystore.password":                                              "store-4711",
		"ssl.truststore.type":                                                "JKS",
		"ssl.truststore.location":                                            clientTrust,
		"ssl.truststore.password":                                            "store-4711",
		"listener.name.mtls.ssl.client.auth":                                 "required",
		"ssl.principal.mapping.rules":                                        "RULE:^CN=([^,]+).*$/$1/",
		"listener.name.plain.sasl.enabled.mechanisms":                        "PLAIN",
		"listener.name.plain.plain.sasl.jaas.config":                         `org.apache.kafka.common.security.plain.PlainLoginModule required user_mirror="mirror-4711";`,
		"listener.name.scram.sasl.enabled.mechanisms":                        "SCRAM-SHA-512",
		"listener.name.scram.scram-sha-512.sasl.jaas.config":                 `org.apache.kafka.common.security.scram.ScramLoginModule required;`,
		"listener.name.oauth.sasl.enabled.mechanisms":                        "OAUTHBEARER",
		"listener.name.oauth.oauthbearer.sasl.jaas.config":                   `org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;`,
		"listener.name.oauth.oauthbearer.sasl.server.callback.handler.class": "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
		"listener.name.gssapi.sasl.enabled.mechanisms":                       "GSSAPI",
		"listener.name.gssapi.sasl.kerberos.service.name":                    "kafka",
		"listener.name.gssapi.gssapi.sasl.jaas.config": s.kerberosJAAS("kafka/127.0.0.1",
			"kafka/127.0.0.1"),
		"sasl.oauthbearer.jwks.endpoint.url": "file://" + keys,
		"sasl.oauthbearer.expected.audience": "kafka",
		"sasl.oauthbearer.expected.issuer":   "idp",
		"connections.max.reauth.ms":          "4000",
		"authorizer.class.name":              "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"super.users":                        "User:ANONYMOUS",
	}})
	credentials := func(module, options string) string {
		return "org.apache.kafka.common.security." + module + " required " + options + ";"
	}
	trust := map[string]string{
		"ssl.truststore.type": "PKCS12", "ssl.truststore.location": serverTrust,
		"ssl.truststore.password": "store-4711",
	}
	s.valid = map[string]map[string]string{
		"PLAIN": {
			"security.protocol": "SASL_PLAINTEXT",
			"sasl.jaas.config":  credentials("plain.PlainLoginModule", `username="mirror" password="mirror-4711"`),
		},
		"SCRAM": {
			"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512",
			"sasl.jaas.config": credentials("scram.ScramLoginModule", `username="mirror" password="mirror-4711"`),
		},
		"MTLS": {
			"security.protocol": "SSL", "ssl.keystore.location": clientKey, "ssl.keystore.password": "store-4711",
		},
		"OAUTH": {
			"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER",
			"sasl.oauthbearer.token.endpoint.url": url,
			"sasl.jaas.config": credentials("oauthbearer.OAuthBearerLoginModule",
				`clientId="mirror" clientSecret="mirror-4711" scope="all"`),
		},
		"GSSAPI": {
			"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "GSSAPI", "sasl.kerberos.service.name": "kafka",
			"sasl.jaas.config": s.kerberosJAAS("mirror", "mirror"),
		},
	}
	for name, configs := range s.valid {
		configs["bootstrap.servers"] = s.address[name]
		if name == "SCRAM" || name == "MTLS" {
			maps.Copy(configs, trust)
		}
	}
	s.wrong = map[string]map[string]string{
		"PLAIN": {
			"sasl.jaas.config": credentials("plain.PlainLoginModule", `username="mirror" password="wrong-0815"`),
		},
		"SCRAM": {
			"sasl.jaas.config": credentials("scram.ScramLoginModule", `username="mirror" password="wrong-0815"`),
		},
		"MTLS": {"ssl.keystore.location": untrustedKey},
		"OAUTH": {
			"sasl.jaas.config": credentials("oauthbearer.OAuthBearerLoginModule",
				`clientId="mirror" clientSecret="wrong-0815"`),
		},
		"GSSAPI": {"sasl.jaas.config": s.kerberosJAAS("nobody", "other")},
	}
	return s
}

// kerberosJAAS returns a JAAS entry that authenticates as principal with the keytab of
// keytabOwner.
func (s *securedKafka) kerberosJAAS(principal, keytabOwner string) string {
	return `com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab="` +
		s.kdc.Keytabs[keytabOwner] + `" principal="` + principal + "@" + kafka.Realm + `";`
}

// createMirrorUser creates the SCRAM credentials of user "mirror" and grants it the minimum ACLs for
// mirroring.
func (s *securedKafka) createMirrorUser(ctx context.Context, t *testing.T) {
	t.Helper()
	cl, err := s.Client()
	require.NoError(t, err)
	defer cl.Close()
	adm := kadm.NewClient(cl)
	scrams, err := adm.AlterUserSCRAMs(ctx, nil,
		[]kadm.UpsertSCRAM{{User: "mirror", Mechanism: kadm.ScramSha512, Iterations: 4096, Password: "mirror-4711"}})
	require.NoError(t, errors.Join(err, scrams.Error()))
	for _, b := range []*kadm.ACLBuilder{
		kadm.NewACLs().Allow("User:mirror").Topics("secured-").ResourcePatternType(kadm.ACLPatternPrefixed).Operations(
			kadm.OpRead, kadm.OpDescribeConfigs),
		kadm.NewACLs().Allow("User:mirror").Groups("*").Operations(kadm.OpDescribe),
		kadm.NewACLs().Allow("User:mirror").Clusters().Operations(kadm.OpDescribe),
	} {
		created, err := adm.CreateACLs(ctx, b.AllowHosts("*"))
		require.NoError(t, err)
		for _, c := range created {
			require.NoError(t, c.Err)
		}
	}
}

// alterMirror changes the configs of a running mirror.
func (fix *fixture) alterMirror(mirror string, configs map[string]string) {
	fix.t.Helper()
	cl := testkit.Client(fix.t, fix.bootstrap(), client.MaxVersions())
	defer cl.Close()
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	res := kmsg.NewIncrementalAlterConfigsRequestResource()
	res.ResourceType = kmsg.ConfigResourceType(messages.ResourceClusterMirror)
	res.ResourceName = mirror
	for k, v := range configs {
		res.Configs = append(res.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: k, Value: &v})
	}
	req.Resources = append(req.Resources, res)
	resp, err := req.RequestWith(fix.ctx, cl)
	require.NoError(fix.t, err)
	require.NoError(fix.t, kerr.ErrorForCode(resp.Resources[0].ErrorCode), "%v", resp.Resources[0].ErrorMessage)
}

// partitionError returns the error text of a mirror's only partition.
func (fix *fixture) partitionError(mirror string) (string, error) {
	ps, err := Partitions(fix.ctx, fix.adm, mirror)
	if err != nil {
		return "", err
	}
	if len(ps) != 1 {
		return "", fmt.Errorf("%d partitions", len(ps))
	}
	return ps[0].ErrorText, nil
}

// mirroredEndOffset returns the destination's log end offset of partition 0, or zero if the topic does
// not exist yet.
func (fix *fixture) mirroredEndOffset(topic string) int64 {
	fix.t.Helper()
	ends, err := fix.b.TopicEnds(fix.ctx, topic)
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		return 0
	}
	require.NoError(fix.t, err)
	return ends[0].End
}

// There is one mirror for each authentication mechanism. Each mirror in turn gets wrong
// credentials, reports the cause, and recovers when they are corrected. The other mirrors must be
// unaffected.
func TestMirrorAuthenticatesWithEveryMechanism(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	kafka.RequireProgram(t, "keytool")
	source := startSecuredKafka(t)
	w := newFixtureFor(t, source.Cluster, NodeOptions{Env: []string{"KRB5_CONFIG=" + source.kdc.Config}})
	source.createMirrorUser(w.ctx, t)
	wants := map[string]string{
		"PLAIN": "SASL_AUTHENTICATION_FAILED", "SCRAM": "SASL_AUTHENTICATION_FAILED", "MTLS": "certificate",
		"OAUTH": "HTTP status 401, invalid_client", "GSSAPI": "KRB",
	}
	topicOf := func(name string) string { return "secured-" + strings.ToLower(name) }
	loaded := 0
	loadAll := func() {
		for name := range source.valid {
			w.produceToSource(topicOf(name), Records{Count: 20, From: loaded})
		}
		loaded += 20
	}
	pointers := func(all ...map[string]string) map[string]*string {
		out := map[string]*string{}
		for _, m := range all {
			for k, v := range m {
				out[k] = &v
			}
		}
		return out
	}
	for name, configs := range source.valid {
		w.createTopic(topicOf(name), 1, 1)
		all := pointers(configs)
		if name == "SCRAM" {
			all = pointers(configs, source.wrong[name]) // This mirror starts with wrong credentials.
		}
		require.NoError(t, w.adm.CreateClusterMirror(w.ctx, name, all))
		startByAPI(w, name, topicOf(name))
	}
	loadAll()
	for _, broken := range []string{"SCRAM", "PLAIN", "MTLS", "OAUTH", "GSSAPI"} {
		w.alterMirror(broken, source.wrong[broken])
		var reported string
		require.NoError(t, testkit.Poll(w.ctx, func() (err error) {
			if reported, err = w.partitionError(broken); err == nil &&
				!strings.Contains(strings.ToUpper(reported), strings.ToUpper(wants[broken])) {
				err = fmt.Errorf("%s reports %q, want %q", broken, reported, wants[broken])
			}
			return err
		}))
		before := w.mirroredEndOffset(topicOf(broken))
		loadAll()
		for name := range source.valid {
			if name != broken {
				w.awaitEqual(topicOf(name))
			}
		}
		require.Equal(t, before, w.mirroredEndOffset(topicOf(broken)), "%s must copy nothing with wrong credentials",
			broken)
		w.alterMirror(broken, source.valid[broken])
		w.awaitEqual(topicOf(broken))
		t.Logf("%s: %s", broken, reported)
	}
	// Mirroring continues across a token renewal.
	for given, until := source.tokens.Load(), time.Now().Add(time.Minute); source.tokens.Load() == given; {
		require.True(t, time.Now().Before(until), "tokens are renewed")
		w.produceToSource(topicOf("OAUTH"), Records{Count: 1, From: loaded})
		loaded++
		w.awaitEqual(topicOf("OAUTH"))
	}
	// The first SASL sessions have expired by now, so this write also tests reauthentication.
	loadAll()
	for name := range source.valid {
		w.awaitEqual(topicOf(name))
	}
	require.Less(t, source.tokens.Load(), int64(100), "connections must share a cached token")
	for _, secret := range []string{"mirror-4711", "store-4711", "wrong-0815"} {
		require.NotContains(t, w.node.Process().Log(), secret)
	}
}
