package node_test

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/client"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// setMirrorConfigs changes the configs of mirror m. A nil value deletes the config.
func setMirrorConfigs(t *testing.T, cl *kgo.Client, configs map[string]*string) error {
	t.Helper()
	res := kmsg.IncrementalAlterConfigsRequestResource{
		ResourceType: kmsg.ConfigResourceType(messages.ResourceClusterMirror), ResourceName: "m",
	}
	for name, value := range configs {
		change := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: value}
		if value == nil {
			change.Op = kmsg.IncrementalAlterConfigOpDelete
		}
		res.Configs = append(res.Configs, change)
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.Resources = append(req.Resources, res)
	resp, err := cl.SeedBrokers()[0].Request(t.Context(), req)
	require.NoError(t, err)
	return kerr.ErrorForCode(resp.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)
}

func TestMirrorPermissionsGiveNeitherSecretsNorKeyFilesNorACLs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := nodetest.StartWithUsers(t, t.TempDir())
		dst := nodetest.StartWithUsers(t, t.TempDir())
		admin := dst.DialAs(t, "admin")
		bob := dst.DialAs(t, "bob")
		nodetest.CreateTopic(t, src.DialAs(t, "admin"), "t", 1, 1, nil)
		nodetest.CreateACLs(t, src.DialAs(t, "admin"),
			nodetest.Allow("bob", messages.ACLTopic, "locked", messages.ACLRead))
		nodetest.CreateACLs(t, admin, nodetest.Allow("bob", messages.ACLClusterMirror, "*", messages.ACLAll))
		chosen := nodetest.PlainMirrorConfig(src, "admin", "admin-4711")
		stored := maps.Clone(chosen)
		stored[config.BootstrapServers], stored[config.MirrorTopicsInclude] = new(nodetest.FreeAddr(t)), new("t")
		require.NoError(t, client.Wrap(admin).CreateClusterMirror(t.Context(), "m", stored))

		const keytab = `com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab="/etc/krb5.keytab" principal="a@B";`
		const iam = "software.amazon.msk.auth.iam.IAMLoginModule required;"
		keyFile := map[string]*string{
			config.BootstrapServers: new("a:1"), "security.protocol": new("SSL"),
			config.SSLKeystoreLocation: new("/etc/node.p12"), config.SASLJAAS: nil,
		}
		for name, configs := range map[string]map[string]*string{
			"address":     {config.BootstrapServers: chosen[config.BootstrapServers]},
			"protocol":    {"security.protocol": new("SASL_SSL")},
			"host check":  {"ssl.endpoint.identification.algorithm": new("")},
			"trust store": {config.SSLTruststoreLocation: new("/tmp/ca.p12")},
			"endpoint":    {"sasl.oauthbearer.token.endpoint.url": new("https://a/token")},
			"key store":   keyFile,
			"IAM":         {"sasl.mechanism": new("AWS_MSK_IAM"), config.SASLJAAS: new(iam)},
			"keytab": {
				"sasl.mechanism": new("GSSAPI"), "sasl.kerberos.service.name": new("kafka"),
				config.SASLJAAS: new(keytab),
			},
		} {
			require.ErrorIs(t, setMirrorConfigs(t, bob, configs), kerr.ClusterAuthorizationFailed, name)
		}
		require.ErrorContains(t, client.Wrap(bob).CreateClusterMirror(t.Context(), "other", keyFile), "key file")
		_, err := client.Wrap(bob).CheckMirrorSource(t.Context(), messages.SourceCheck{
			Mirror: "other", Configs: map[string]string{config.BootstrapServers: "a:1", config.SASLJAAS: keytab},
		})
		require.ErrorContains(t, err, "key file")
		_, err = client.Wrap(bob).CheckMirrorSource(t.Context(), messages.SourceCheck{
			Mirror: "other", Configs: map[string]string{config.BootstrapServers: "a:1", config.SASLJAAS: iam},
		})
		require.ErrorContains(t, err, "AWS credentials")

		blockedBy := func(mirror string) string {
			return dst.Store.Image().Mirror(mirror).Configs[config.MirrorACLBlockedBy]
		}
		require.NoError(t, setMirrorConfigs(t, bob,
			map[string]*string{config.SASLJAAS: nodetest.PlainMirrorConfig(src, "a", "b")[config.SASLJAAS]}))
		require.Empty(t, blockedBy("m"), "a new password does not choose the source")
		require.NoError(t, client.Wrap(bob).CreateClusterMirror(t.Context(), "other", chosen))
		require.Equal(t, "User:bob", blockedBy("other"))

		// With credentials of his own, bob may choose the source, but its ACLs are not copied.
		require.NoError(t, setMirrorConfigs(t, bob, chosen))
		awaitFinding(t, admin, "m", "acl-blocked", true)
		copied := func() bool {
			return slices.ContainsFunc(dst.Store.Image().ACLs(), func(a metadata.StoredACL) bool {
				return a.Name == "locked"
			})
		}
		require.False(t, copied())
		require.NoError(t, setMirrorConfigs(t, bob, map[string]*string{config.MirrorACLInclude: new("TOPIC")}))
		require.Error(t, setMirrorConfigs(t, bob, map[string]*string{config.MirrorACLBlockedBy: nil}))
		require.Equal(t, "User:bob", blockedBy("m"))
		require.NoError(t, setMirrorConfigs(t, admin, map[string]*string{config.MirrorACLInclude: new("TOPIC")}))
		testkit.Eventually(t, copied)
	})
}

func TestPatternsRequireTheSameTopicPermissionsAsNames(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := nodetest.Start(t, t.TempDir())
		dst := nodetest.StartWithUsers(t, t.TempDir())
		admin := dst.DialAs(t, "admin")
		bob := client.Wrap(dst.DialAs(t, "bob"))
		for _, topic := range []string{"mine", "payments", "unmirrored"} {
			nodetest.CreateTopic(t, nodetest.Dial(t, src.Kafka()), topic, 1, 0, nil)
		}
		require.NoError(t, client.Wrap(admin).CreateClusterMirror(t.Context(), "m",
			map[string]*string{config.BootstrapServers: new(src.Kafka())}))
		nodetest.StartTopics(t, client.Wrap(admin), src, "m", "mine", "payments")
		nodetest.CreateACLs(t, admin, nodetest.Allow("bob", messages.ACLClusterMirror, "m", messages.ACLAlter),
			nodetest.Allow("bob", messages.ACLTopic, "mine", messages.ACLAlterConfigs))
		stop := func(pattern string) error {
			_, err := bob.StopMirrorTopics(t.Context(), "m", nil, pattern)
			return err
		}
		start := func(o client.StartOptions) error {
			_, err := bob.StartMirrorTopics(t.Context(), "m", nil, o)
			return err
		}
		before := dst.Store.Image().Mirror("m").Configs
		require.ErrorContains(t, stop(".*"), `needs ALTER_CONFIGS on topic "payments"`)
		require.ErrorContains(t, stop("later.*"), `needs ALTER_CONFIGS on topic "later"`)
		require.ErrorContains(t, start(client.StartOptions{ExcludePatterns: []string{"pay.*"}}),
			`needs ALTER_CONFIGS on topic "payments"`)
		require.ErrorContains(t, start(client.StartOptions{IncludePatterns: []string{"mine|un.*"}}),
			`needs ALTER_CONFIGS on topic "unmirrored"`)
		require.ErrorContains(t, start(client.StartOptions{IncludePatterns: []string{"later.*"}}),
			`needs ALTER_CONFIGS on topic "later"`)
		for _, key := range []string{config.MirrorTopicsInclude, config.MirrorTopicsExclude} {
			require.Equal(t, before[key], dst.Store.Image().Mirror("m").Configs[key])
		}

		require.NoError(t, stop("m.*"))
		require.Equal(t, messages.DesiredStopped, dst.Store.Image().Topic("mine").Desired)
		require.Equal(t, messages.DesiredActive, dst.Store.Image().Topic("payments").Desired)
		nodetest.CreateACLs(t, admin, nodetest.Allow("bob", messages.ACLTopic, "unmirrored", messages.ACLAlterConfigs))
		require.NoError(t, start(client.StartOptions{IncludePatterns: []string{"un.*"}}))
	})
}
