package kafkacli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire/wiretest"
)

func runConfigs(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return run(t, func(s Streams) int { return Configs(t.Context(), args, s) })
}

func TestConfigsRejectsInvalidArguments(t *testing.T) {
	const server = "--bootstrap-server=localhost:1"
	for name, tc := range map[string]struct {
		args []string
		want string
	}{
		"no action": {[]string{server}, "Command must include exactly one action: --describe, --alter"},
		"no server": {[]string{"--describe", "--topic", "t"}, "--bootstrap-server must be specified"},
		"no entity": {[]string{server, "--describe"}, "At least one entity type must be specified"},
		"bad entity": {
			[]string{server, "--describe", "--entity-type", "things"},
			"Invalid entity type things, the entity type must be one of topics, brokers, cluster-mirrors, groups, " +
				"clients, users with the --bootstrap-server argument",
		},
		"two entities": {
			[]string{server, "--describe", "--topic", "t", "--broker", "1"},
			"Only one entity may be specified. For the quota of a user with a client ID, use kagami quota.",
		},
		"two entity types": {
			[]string{server, "--describe", "--entity-type", "users", "--entity-type", "clients"},
			"Only one entity may be specified. For the quota of a user with a client ID, use kagami quota.",
		},
		"misspelled mechanism": {
			[]string{server, "--alter", "--user", "u", "--add-config", "SCRAM-512=[password=secret]"},
			"A credential must be SCRAM-SHA-256 or SCRAM-SHA-512, followed by =[password=PASSWORD] or " +
				"=[iterations=N,password=PASSWORD].",
		},
		"credential and quota": {
			[]string{server, "--alter", "--user", "u", "--delete-config", "SCRAM-SHA-512,producer_byte_rate"},
			"Alter a user's SCRAM credentials and quotas in separate commands.",
		},
		"broker name": {
			[]string{server, "--describe", "--entity-type", "brokers", "--entity-name", "x"},
			"The entity name for brokers must be a valid integer broker id, found: x",
		},
		"mirror without name": {
			[]string{server, "--describe", "--entity-type", "cluster-mirrors"},
			"an entity name must be specified with --describe of cluster-mirrors",
		},
		"alter without name": {
			[]string{server, "--alter", "--entity-type", "topics", "--add-config", "a=b"},
			"an entity name must be specified with --alter of topics",
		},
		"alter without change": {
			[]string{server, "--alter", "--topic", "t"},
			"At least one of --add-config, --add-config-file, or --delete-config must be specified with --alter",
		},
		"not key=val": {
			[]string{server, "--alter", "--topic", "t", "--add-config", "a"},
			`Invalid entity config: all configs to be added must be in the format "key=val".`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			code, out, errs := runConfigs(t, tc.args...)
			require.Equal(t, 1, code)
			require.Empty(t, out)
			first, _, _ := strings.Cut(errs, "\n")
			require.Equal(t, tc.want, first)
		})
	}
}

func TestAddConfigParsesPairsAndBracketedLists(t *testing.T) {
	for name, tc := range map[string]struct {
		in   string
		want map[string]string
	}{
		"one":       {"a=b", map[string]string{"a": "b"}},
		"blanks":    {"a = b, c=d", map[string]string{"a": "b", "c": "d"}},
		"equals":    {"a=b=c", map[string]string{"a": "b=c"}},
		"brackets":  {"k1=v1,k2=[0:4,1:5],k3=v3", map[string]string{"k1": "v1", "k2": "0:4,1:5", "k3": "v3"}},
		"no value":  {"a=", map[string]string{"a": ""}},
		"last list": {"bootstrap.servers=[a:1,b:2]", map[string]string{"bootstrap.servers": "a:1,b:2"}},
	} {
		t.Run(name, func(t *testing.T) {
			empty := ""
			got, err := (&configsTool{addConfig: &tc.in, addConfigFile: &empty}).configsToAdd()
			require.NoError(t, err)
			require.Equal(t, tc.want, got)
		})
	}
}

// startFakeConfigBroker starts a fake broker that serves DescribeConfigs and IncrementalAlterConfigs.
func startFakeConfigBroker(t *testing.T) *wiretest.Cluster {
	t.Helper()
	c, err := wiretest.NewCluster(1)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	c.Handle(44, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := kmsg.NewPtrIncrementalAlterConfigsResponse()
		for _, r := range req.(*kmsg.IncrementalAlterConfigsRequest).Resources {
			res := kmsg.NewIncrementalAlterConfigsResponseResource()
			res.ResourceType = r.ResourceType
			res.ResourceName = r.ResourceName
			if r.Configs[0].Name == "mirror.name" {
				res.ErrorCode = 40
				res.ErrorMessage = new("mirror.name is set by the controller only")
			}
			resp.Resources = append(resp.Resources, res)
		}
		return resp
	})
	c.Handle(32, func(_ int32, req kmsg.Request) kmsg.Response {
		resp := kmsg.NewPtrDescribeConfigsResponse()
		r := req.(*kmsg.DescribeConfigsRequest).Resources[0]
		res := kmsg.NewDescribeConfigsResponseResource()
		res.ResourceType = r.ResourceType
		res.ResourceName = r.ResourceName
		set := kmsg.NewDescribeConfigsResponseResourceConfig()
		set.Name = "bootstrap.servers"
		set.Value = new("localhost:9092")
		set.Source = 0
		syn := kmsg.NewDescribeConfigsResponseResourceConfigConfigSynonym()
		syn.Name = set.Name
		syn.Value = set.Value
		syn.Source = kmsg.ConfigSourceDynamicTopicConfig
		set.ConfigSynonyms = append(set.ConfigSynonyms, syn)
		secret := kmsg.NewDescribeConfigsResponseResourceConfig()
		secret.Name = "sasl.jaas.config"
		secret.IsSensitive = true
		def := kmsg.NewDescribeConfigsResponseResourceConfig()
		def.Name = "a.default"
		def.Value = new("x")
		def.Source = kmsg.ConfigSourceDefaultConfig
		res.Configs = append(res.Configs, secret, set, def)
		resp.Resources = append(resp.Resources, res)
		return resp
	})
	return c
}

func TestConfigsPrintsAlterAndDescribeResults(t *testing.T) {
	c := startFakeConfigBroker(t)
	server := []string{"--bootstrap-server", c.Addr(0)}
	for name, tc := range map[string]struct {
		args []string
		code int
		out  string
		errs string
	}{
		"mirror": {
			[]string{
				"--entity-type", "cluster-mirrors", "--entity-name", "my-mirror",
				"--alter", "--add-config", "bootstrap.servers=localhost:9092",
			},
			0, "Completed updating config for mirror my-mirror.\n", "",
		},
		"broker": {
			[]string{
				"--entity-type", "brokers", "--entity-name", "0",
				"--alter", "--add-config", "mirror.replication.throttled.rate=100000000",
			},
			0, "Completed updating config for broker 0.\n", "",
		},
		"all brokers": {
			[]string{
				"--entity-type", "brokers", "--entity-default", "--alter", "--add-config",
				"mirror.replication.throttled.rate=1",
			},
			0, "Completed updating default config for brokers in the cluster.\n", "",
		},
		"topic": {
			[]string{
				"--entity-type", "topics", "--entity-name", "my-topic",
				"--alter", "--add-config", "mirror.replication.throttled.replicas=[0:4]",
			},
			0, "Completed updating config for topic my-topic.\n", "",
		},
		"refused": {
			[]string{"--topic", "my-topic", "--alter", "--add-config", "mirror.name=m"},
			1, "", "mirror.name is set by the controller only\n",
		},
		"delete": {
			[]string{"--cluster-mirror", "my-mirror", "--alter", "--delete-config", "bootstrap.servers"},
			0, "Completed updating config for mirror my-mirror.\n", "",
		},
		"describe": {
			[]string{"--entity-type", "cluster-mirrors", "--entity-name", "my-mirror", "--describe"},
			0, "Dynamic configs for mirror my-mirror are:\n" +
				"  bootstrap.servers=localhost:9092 sensitive=false " +
				"synonyms={DYNAMIC_TOPIC_CONFIG:bootstrap.servers=localhost:9092}\n" +
				"  sasl.jaas.config=null sensitive=true synonyms={}\n", "",
		},
		"describe all": {
			[]string{"--entity-type", "cluster-mirrors", "--entity-name", "my-mirror", "--describe", "--all"},
			0, "All configs for mirror my-mirror are:\n" +
				"  a.default=x sensitive=false synonyms={}\n" +
				"  bootstrap.servers=localhost:9092 sensitive=false " +
				"synonyms={DYNAMIC_TOPIC_CONFIG:bootstrap.servers=localhost:9092}\n" +
				"  sasl.jaas.config=null sensitive=true synonyms={}\n", "",
		},
		"clients": {
			[]string{
				"--alter", "--add-config", "consumer_byte_rate=1024", "--entity-type", "clients",
				"--entity-name", "broker-4-fetcher-0-mirror-my-mirror",
			},
			1, "", "the server does not support client quotas (AlterClientQuotas): " +
				"run this against a cluster that does, such as the source of a mirror\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			code, out, errs := runConfigs(t, append(tc.args, server...)...)
			require.Equal(t, tc.out, out)
			require.Equal(t, tc.errs, errs)
			require.Equal(t, tc.code, code)
		})
	}
	last := c.Requests(44)[0].(*kmsg.IncrementalAlterConfigsRequest)
	require.NotEmpty(t, last.Resources)
}
