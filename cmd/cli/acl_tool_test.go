package cli

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cmd/internal/kafkacli"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

// kafka-acls adds, lists and removes ACLs with the same output as kafka-acls.sh.
func TestACLToolAddsListsAndRemovesACLs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.StartWithUsers(t, t.TempDir())
		credentials := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "admin.properties"),
			`security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="admin-4711";
`)
		run := func(args string) (out, errs string, code int) {
			var o, e bytes.Buffer
			code = kafkacli.ACLs(t.Context(), append([]string{
				"--bootstrap-server", n.Addr("SASL_PLAINTEXT"), "--command-config", credentials,
			}, strings.Fields(args)...), kafkacli.Streams{Out: &o, Err: &e})
			return o.String(), e.String(), code
		}
		requireOutput := func(args, want string) {
			t.Helper()
			out, errs, code := run(args)
			require.Zero(t, code, errs)
			require.Equal(t, want, out)
		}
		const lines = `      (principal=User:mirror-admin, host=*, operation=ALTER, permissionType=ALLOW)
      (principal=User:mirror-admin, host=*, operation=ALTER_CONFIGS, permissionType=ALLOW)
`
		requireOutput("--add --cluster-mirror my-mirror --operation Alter --operation AlterConfigs --allow-principal "+
			"User:mirror-admin",
			"Adding ACLs for resource `ResourcePattern(resourceType=CLUSTER_MIRROR, name=my-mirror, "+
				"patternType=LITERAL)`:\n"+lines)
		requireOutput("--list --cluster-mirror my-mirror",
			"Current ACLs for resource `ResourcePattern(resourceType=CLUSTER_MIRROR, name=my-mirror, "+
				"patternType=LITERAL)`:\n"+lines)
		requireOutput("--add --cluster-mirror * --operation Describe --allow-principal User:monitor",
			"Adding ACLs for resource `ResourcePattern(resourceType=CLUSTER_MIRROR, name=*, patternType=LITERAL)`:\n "+
				"     (principal=User:monitor, host=*, operation=DESCRIBE, permissionType=ALLOW)\n")
		requireOutput("--add --topic t --resource-pattern-type prefixed --operation read --deny-principal User:x "+
			"--deny-host 10.0.0.1",
			"Adding ACLs for resource `ResourcePattern(resourceType=TOPIC, name=t, patternType=PREFIXED)`:\n      "+
				"(principal=User:x, host=10.0.0.1, operation=READ, permissionType=DENY)\n")
		out, _, code := run("--list")
		require.Zero(t, code)
		for _, want := range []string{
			"TOPIC, name=t, patternType=PREFIXED", "CLUSTER_MIRROR, name=my-mirror", "CLUSTER_MIRROR, name=*",
		} {
			require.Contains(t, out, want)
		}
		requireOutput("--list --principal User:x", "Current ACLs for resource `ResourcePattern(resourceType=TOPIC, "+
			"name=t, patternType=PREFIXED)`:\n      (principal=User:x, host=10.0.0.1, operation=READ, "+
			"permissionType=DENY)\n")
		out, _, code = run("--remove --cluster-mirror my-mirror")
		require.Zero(t, code)
		require.Equal(t, 2, strings.Count(out, "Removed ACLs"))
		requireOutput("--list --cluster-mirror my-mirror", "")
		allowed := func(resource string, ops ...string) string {
			text := "Adding ACLs for resource `ResourcePattern(resourceType=" + resource + ", patternType=LITERAL)`:\n"
			for _, op := range ops {
				text += "      (principal=User:app, host=*, operation=" + op + ", permissionType=ALLOW)\n"
			}
			return text
		}
		requireOutput("--add --allow-principal User:app --producer --consumer --topic orders --group app",
			allowed("TOPIC, name=orders", "WRITE", "CREATE", "DESCRIBE", "READ")+allowed("GROUP, name=app", "READ"))
		for args, want := range map[string]string{
			"--add --consumer --topic t --allow-principal User:a": "needs --topic and --group",
			"--remove --producer --topic t --group g --allow-principal User:a": "no operations " +
				"on ResourceType GROUP",
			"--add --cluster-mirror m --operation Read --allow-principal User:a":                   "only supports operations",
			"--add --cluster-mirror m --operation Alter":                                           "--allow-principal",
			"--add --operation Alter --allow-principal User:a":                                     "at least one resource",
			"--remove --topic t --operation Read":                                                  "to select ACLs",
			"--add --list --topic t":                                                               "exactly one action",
			"--add --topic t --operation Fly --allow-principal User:a":                             "Fly",
			"--add --topic t --resource-pattern-type match --operation Read --allow-principal U:a": "not valid when adding",
			"--add --topic t --operation Read --allow-principal nobody":                            "principal",
		} {
			_, errs, code := run(args)
			require.Equal(t, 1, code, args)
			require.Contains(t, errs, want, args)
		}
	})
}
