//go:build integration

package e2e

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
)

// startGuideSource starts the Kafka cluster that the production guide assumes. Its brokers use SCRAM over TLS among
// themselves, and trust the certificates in dir/trusted.pem. The fixture's clients are anonymous super users on another
// listener.
func startGuideSource(t *testing.T, dir, address string) *kafka.Cluster {
	t.Helper()
	ca := pki.NewAuthority(t)
	for name, content := range map[string][]byte{
		"a-ca.pem": ca.CA(), "trusted.pem": ca.CA(), "a.pem": ca.Issue(t, "a", ca.Cert.NotAfter).PEM(t),
	} {
		pki.Put(t, filepath.Join(dir, name), content)
	}
	const login = `org.apache.kafka.common.security.scram.ScramLoginModule required username="kafka" password="BROKER_PASSWORD";`
	properties := maps.Clone(estateSecurity)
	maps.Copy(properties, settings(
		patientController, "inter.broker.listener.name=SASL_SSL", "sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512",
		"super.users=User:ANONYMOUS;User:kafka",
		"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config="+login, "ssl.keystore.type=PEM",
		"ssl.keystore.location="+filepath.Join(dir, "a.pem"),
		"ssl.truststore.type=PEM", "ssl.truststore.location="+filepath.Join(dir, "trusted.pem"),
	))
	return kafka.Start(t, kafka.Options{Listeners: []string{"SASL_SSL://" + address}, Properties: properties})
}

// The three nodes share one machine, so they get other ports. The failover and return runbooks follow the guide.
func TestProductionGuideRunsAsWritten(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "openssl")
	const page = "how-to/production.md"
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	ports, err := proc.Ports(11)
	require.NoError(t, err)
	dir := t.TempDir()
	onA := proc.Addr(ports[9])
	source := startGuideSource(t, dir, onA)
	files := readProperties(t, page)
	guide := readSteps(t, page)
	require.Len(t, files, 4)
	require.Len(t, guide, 11)

	var prepare string
	for i, name := range []string{"node", "admin", "dr", "a"} {
		prepare += fmt.Sprintf("cat > %s.properties <<EOF\n%sEOF\n", name, files[i])
	}
	prepare += fmt.Sprintf(`
		sed 's/kagami-admin/kafka/; s/ADMIN_/BROKER_/; s/=ca.pem/=a-ca.pem/' admin.properties > a-admin.properties
		sed 's/kagami-admin/shop/; s/ADMIN_/SHOP_/; s/=ca.pem/=trusted.pem/' admin.properties > shop.properties
		echo BROKER_PASSWORD | kagami user create kafka -b %[1]s
		echo SHOP_PASSWORD | kagami user create shop -b %[1]s
		kagami acl add -b %[1]s --allow-principal User:shop --producer --consumer --topic orders --group shop
		kagami topic create orders -p 3 -b %[1]s
		seq 100 | kagami topic produce orders -b %[1]s
		kagami topic consume orders -b %[1]s --group shop --count 40 > /dev/null
		`, source.Bootstrap())
	for id := 1; id <= 3; id++ {
		prepare += fmt.Sprintf("sed 's/node.id=1/node.id=%[1]d/; s/node.pem/b%[1]d.pem/; s/data$/data%[1]d/; "+
			"s/b1:9094/%[2]s/; s/:9094/%[2]s/' node.properties > %[1]d.properties\n"+
			"kagami server --config %[1]d.properties --set kagami.admin.listen=%[3]s --set "+
			"cluster.replication.listen=127.0.0.1:0 > %[1]d.log 2>&1 &\n",
			id, proc.Addr(ports[id-1]), proc.Addr(ports[2+id]))
	}
	prepare += "until [ $(grep -l 'admin at' ?.log | wc -l) = 3 ]; do kill -0 $(jobs -p); sleep 0.1; done\n"
	trust := step{commands: "cp trusted.pem " + dir + "\nrestore-a"}
	steps := slices.Concat([]step{{commands: "cp " + dir + "/a-ca.pem ."}, guide[0], trust, {commands: prepare}},
		guide[1:], []step{{commands: "lose-a"}})
	steps = append(steps, readSteps(t, "how-to/failover.md", "Steps")...)
	steps = append(steps, step{
		commands: "echo new | kagami topic produce orders --command-config shop.properties\nrestore-a",
	})
	steps = append(steps, step{
		commands: "echo stray | kagami topic produce orders -b a:9092 --command-config shop.properties",
	})
	steps = append(steps, readWayBack(t)...)
	steps = append(steps, step{"cat orders.jsonl", `"value":"stray"`})
	steps = append(steps, step{
		`echo "$(kagami topic consume orders -b a:9092 --group shop --command-config shop.properties | wc -l) records left."`,
		"61 records left.",
	})
	steps = append(steps, step{
		"kagami failover --yes\n! kagami switchover --to a:9092 --yes 2>&1",
		"cannot move these topics there\norders\nrehearsal",
	})
	shell{
		replace: []string{
			"/etc/kagami", "$PWD", "/var/lib/kagami", "$PWD", "DNS:$host,DNS:b", "IP:127.0.0.1", "a:9092", onA,
			"b:9094", proc.Addr(ports[0]), "b:9644", proc.Addr(ports[3]),
			"b1:7094", proc.Addr(ports[6]), "b2:7094", proc.Addr(ports[7]), "b3:7094", proc.Addr(ports[8]),
			"guest.port=9095", fmt.Sprint("guest.port=", ports[10]), "24h", "3m",
			"CLIENT:9096", "PLAINTEXT",
			"1 topic of mirror dr is", "2 topics of mirror dr are",
		},
		programs: map[string]func([]string) (string, error){
			"lose-a":    func([]string) (string, error) { return "", source.Kill(1) },
			"restore-a": func([]string) (string, error) { return "", source.Restart(ctx, 1) },
		},
	}.run(&fixture{t: t, ctx: ctx}, steps)
}
