package mirrormaker

import (
	"cmp"
	"crypto/x509/pkix"
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/mirrorfile"
	"kagami/messages"
	"kagami/test/kafka/pki"
)

var update = flag.Bool("update", false, "rewrite the expected outputs")

// secret stands for every secret in the inputs.
const secret = "hunter2"

const oneFlow = "clusters=A,B\nA.bootstrap.servers=a:9092\nA->B.enabled=true\n"

func TestWholeFilesConvertAsExpected(t *testing.T) {
	for _, name := range []string{"active-active.properties", "strimzi.yaml"} {
		path := filepath.Join("testdata", name)
		input, err := os.ReadFile(path)
		require.NoError(t, err)
		got, err := Convert(strings.NewReader(string(input)), "west")
		require.NoError(t, err)
		require.NotContains(t, got, secret)
		if *update {
			require.NoError(t, os.WriteFile(path+".golden", []byte(got), 0o600))
		}
		want, err := os.ReadFile(path + ".golden")
		require.NoError(t, err)
		require.Equal(t, string(want), got)
		requireAccepted(t, got)
	}
}

// requireAccepted writes the secrets to which a mirrors file refers, and validates its mirrors as the controller does.
func requireAccepted(t *testing.T, text string) {
	t.Helper()
	dir := t.TempDir()
	pair := string(pki.SelfSigned(t, pkix.Name{CommonName: "mm2"}).PEM(t))
	text = strings.ReplaceAll(text, secretsDir, "secrets/")
	for _, reference := range regexp.MustCompile(`\{file: (secrets/([^/]+)/(\S+))\}`).FindAllStringSubmatch(text, -1) {
		content := pair
		if reference[3] == config.SASLJAAS {
			logins := map[string]string{
				"idp": `OAuthBearerLoginModule required clientId="c" clientSecret="s";`,
				"msk": "IAMLoginModule required;",
			}
			content = cmp.Or(logins[reference[2]], `ScramLoginModule required username="u" password="p";`)
		}
		path := filepath.Join(dir, reference[1])
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	}
	mirrors, err := mirrorfile.Parse(filepath.Join(dir, "mirrors.yaml"), []byte(text))
	require.NoError(t, err)
	for _, m := range mirrors {
		resolved, err := m.Resolve()
		require.NoError(t, err)
		configs := map[string]string{}
		for key, value := range resolved {
			configs[key] = *value
		}
		_, err = fetch.ParseConfig(configs)
		require.NoError(t, err, m.Name)
	}
}

func TestMirrorSelectsAtLeastTheTopicsOfItsFlow(t *testing.T) {
	for _, c := range []struct {
		settings, selected, skipped string
		widened                     bool
	}{
		{
			"", "t app-internal app.internal C.t car.heartbeats",
			"__x .x t.replica B.t heartbeats mm2-offsets.B.internal B.checkpoints.internal", false,
		},
		{"topics=", "", "t", false},
		{"topics=heartbeats", "heartbeats", "t", false},
		{"topics=a\nA->B.topics=b\nA.topics=c", "b", "a c", false},
		{"topics=a|b , (c,d)x,[e,f]", "a b cx dx e f", "c ab", false},
		{"topics=a,(?i)b,c", "a B C", "A", false},
		{"topics.exclude=x", "t.replica", "x __x mm2-status.B.internal", false},
		{"topics.exclude=x\ntopics.blacklist=y", "y", "x", false},
		{"replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy", "B.t", "", false},
		{"replication.policy.separator=_", "B.t", "B_t", false},
		{"replication.policy.separator=", "Bt B.t", "", false},
		{"A->B.target.cluster.alias=X", "B.t", "", false},
		{"topics=^(?!tmp|(a|b)$)(?!x).*", "t ab", "tmp1 a x1", false},
		{"topics=(?!tmp)t.*,tmp-keep", "t1 tmp-keep", "u", true},
		{"topics=((?!tmp).)*", "t", "", true},
		{"topics=(?!a(?!b)).*", "t ab", "", true},
		{"topics=[a-z&&[^x]]+", "t", "", true},
		{"topics=[a[b]]", "b", "", true},
		{"topics=t{1,3}", "tt", "", true},
		{"topics=${env:TOPICS}", "t", "", true},
		{"topics.exclude=(?!keep).*,x", "keep", "x", true},
		{"topics.exclude=a | b", "a b", "", true},
		{"topics=a\ntopics.exclude=b\ntopic.filter.class=com.example.Filter", "a b c", "", true},
	} {
		t.Run(c.settings, func(t *testing.T) {
			text, err := Convert(strings.NewReader(oneFlow+c.settings), "")
			require.NoError(t, err)
			require.Equal(t, c.widened, strings.Contains(text, "Review: topics") ||
				strings.Contains(text, "Review: the filter"), text)
			mirrors, err := mirrorfile.Parse("converted", []byte(text))
			require.NoError(t, err)
			configs, err := mirrors[0].Resolve()
			require.NoError(t, err)
			selector, err := messages.TopicPatterns{
				Include: messages.ParseList(*configs[messages.MirrorTopicsIncludeConfig]),
				Exclude: messages.ParseList(*configs[messages.MirrorTopicsExcludeConfig]),
			}.Compile()
			require.NoError(t, err)
			for topic := range strings.FieldsSeq(c.selected) {
				require.True(t, selector.Discovers(topic), "%s in\n%s", topic, text)
			}
			for topic := range strings.FieldsSeq(c.skipped) {
				require.False(t, selector.Discovers(topic), "%s in\n%s", topic, text)
			}
		})
	}
}

func TestMisplacedSecretsAreNotPrinted(t *testing.T) {
	const next = "\\\nA.ssl.key.password=x,hunter2,y"
	for _, input := range []string{
		oneFlow + "hunter2", oneFlow + "hunter2==", oneFlow + "ey.hunter2.sig", oneFlow + "hunter2 and more",
		oneFlow + "my.setting=hunter2",
		oneFlow + "topics=a," + next, oneFlow + "topics.exclude=a," + next, oneFlow + "groups.exclude=a," + next,
		oneFlow + "A.ssl.keystore.location=/a" + next, oneFlow + "A.bootstrap.servers=a:1," + next,
		oneFlow + "clusters=A,B," + next,
		oneFlow + "A.bootstrap.servers=u:hunter2@a:1", oneFlow + "A.sasl.mechanism=hunter2",
		oneFlow + "A.sasl.login.class=hunter2",
		oneFlow + "A.sasl.oauthbearer.token.endpoint.url=https://u:hunter2@idp/token",
		oneFlow + "A.sasl.oauthbearer.token.endpoint.url=https://idp/token?client_secret=hunter2",
		oneFlow + "replication.policy.class=hunter2", oneFlow + "replication.policy.separator=hunter2",
		oneFlow + `x=\uhunter2`,
		"kind: KafkaMirrorMaker2\nspec: *hunter2", "kind: KafkaMirrorMaker2\nspec: !!int hunter2",
		"kind: x\n---\nhunter2",
		"kind: KafkaMirrorMaker2\nspec:\n  target: {alias: b}\n  mirrors: [{sourceConnector: {}, source: {alias: " +
			"a, bootstrapServers: 'a:1', config: {ssl.key.password: x,hunter2}, authentication: {type: plain, " +
			"password: hunter2, passwordSecret: {password: hunter2}}}}]",
	} {
		text, err := Convert(strings.NewReader(input), "")
		if err != nil {
			text = err.Error()
		}
		require.NotContains(t, strings.ToLower(text), secret, input)
	}
}

func TestErrorsNameTheWayOut(t *testing.T) {
	for _, c := range []struct{ input, destination, want string }{
		{"", "", "clusters is missing"},
		{"clusters=A,B\nA->B.enabled=false", "", "enabled=true"},
		{oneFlow + "B->A.enabled=true", "", "--to A or --to B"},
		{"clusters=A,B\nenabled=true", "", "--to A or --to B"},
		{oneFlow, "C", "use --to B"},
		{oneFlow + "A.bootstrap.servers=${env:A}", "", "without a config provider"},
		{"kind: KafkaMirrorMaker", "", "no object has the kind KafkaMirrorMaker2"},
		{"kind: KafkaMirrorMaker2\nspec:\n  a: b: c", "", "line 3"},
	} {
		_, err := Convert(strings.NewReader(c.input), c.destination)
		require.ErrorContains(t, err, c.want, c.input)
	}
}
