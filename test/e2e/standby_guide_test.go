//go:build integration

package e2e

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
)

// standbyGuideBrokerSettings returns the security settings of a broker as the standby guide assumes it, with the
// certificates in dir.
func standbyGuideBrokerSettings(dir, brokerPassword string) map[string]string {
	properties := maps.Clone(estateSecurity)
	maps.Copy(properties, settings(
		patientController,
		"broker.session.timeout.ms=9000",
		"super.users=User:ANONYMOUS;User:kafka;User:broker;User:admin",
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,INTERNAL:SASL_SSL,CLIENT:SASL_SSL,CONTROLLER:SASL_SSL",
		"inter.broker.listener.name=INTERNAL",
		"sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512",
		`listener.name.internal.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="kafka" password="`+brokerPassword+`";`,
		"listener.name.client.scram-sha-512.sasl.jaas.config="+scramListener,
		"sasl.mechanism.controller.protocol=PLAIN",
		"listener.name.controller.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512",
		"listener.name.controller.plain.sasl.jaas.config="+brokerLogin,
		"listener.name.controller.scram-sha-512.sasl.jaas.config="+scramListener,
		"ssl.keystore.type=PEM",
		"ssl.keystore.location="+filepath.Join(dir, "broker.pem"),
		"ssl.truststore.type=PEM",
		"ssl.truststore.location="+filepath.Join(dir, "kafka-ca.pem"),
	))
	return properties
}

// startStandbyGuideCluster starts such a broker. Its listeners INTERNAL and CLIENT have the two ports. The test
// prepares it as an anonymous super user, on another listener.
func startStandbyGuideCluster(t *testing.T, dir, clusterID, brokerPassword string, ports []int) *kafka.Cluster {
	t.Helper()
	listeners := []string{"INTERNAL://" + proc.Addr(ports[0]), "CLIENT://" + proc.Addr(ports[1])}
	return kafka.Start(t, kafka.Options{
		ClusterID: clusterID, Listeners: listeners, Properties: standbyGuideBrokerSettings(dir, brokerPassword),
	})
}

// prepareStandbyGuide returns a step that writes the guide's files and those that it assumes. It gives A an
// application, whose group has read 40 of 100 records, and defines the functions start_nodes and continues_on.
func prepareStandbyGuide(t *testing.T, files []string, dir string, a, c *kafka.Cluster, nodePorts []int) step {
	t.Helper()
	names := []string{"node", "admin", "a", "c"}
	require.Len(t, files, len(names))
	script := "cp " + dir + "/{kafka-ca,server}.pem .\n"
	for i, name := range names {
		script += fmt.Sprintf("cat > %s.properties <<EOF\n%sEOF\n", name, files[i])
	}
	script += fmt.Sprintf(`
		sed 's/kagami-admin/admin/' admin.properties | tee a-admin.properties > c-admin.properties
		sed 's/kagami-admin/shop/; s/ADMIN_/SHOP_/' admin.properties > shop.properties
		echo A_BROKER_PASSWORD | kagami user create kafka -b %[1]s
		echo C_BROKER_PASSWORD | kagami user create kafka -b %[2]s
		echo ADMIN_PASSWORD | kagami user create admin -b %[1]s
		echo ADMIN_PASSWORD | kagami user create admin -b %[2]s
		echo SHOP_PASSWORD | kagami user create shop -b %[1]s
		kagami acl add -b %[1]s --allow-principal User:shop --producer --consumer --topic orders --group shop
		kagami topic create orders -p 3 -b %[1]s
		seq 100 | kagami topic produce orders -b %[1]s
		kagami topic consume orders -b %[1]s --group shop --count 40 > /dev/null
		continues_on() {
			echo "$(kagami topic consume orders -b $1 --group shop --command-config shop.properties | wc -l) records left."
			seq 7 | kagami topic produce orders -b $1 --command-config shop.properties
		}
		start_nodes() {
		`, a.Bootstrap(), c.Bootstrap())
	for id := 1; id <= 3; id++ {
		script += fmt.Sprintf("sed 's/node.id=1/node.id=%[1]d/; s/data$/data%[1]d/; s/b1:9094/%[2]s/; "+
			"s/:9094/%[2]s/' node.properties > %[1]d.properties\n"+
			"kagami server --config %[1]d.properties --set kagami.admin.listen=%[3]s --set "+
			"cluster.replication.listen=127.0.0.1:0 > %[1]d.log 2>&1 &\n",
			id, proc.Addr(nodePorts[id-1]), proc.Addr(nodePorts[2+id]))
	}
	return step{
		commands: script + "until [ $(grep -l 'admin at' ?.log | wc -l) = 3 ]; " +
			"do kill -0 $(jobs -rp) || { cat ?.log; exit 1; }; sleep 0.1; done\n}",
	}
}

// The three nodes share one machine, so they get other ports. The test runs every "sh" block of the page,
// and the way back.
func TestKafkaStandbyRunbookRunsAsWritten(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "openssl")
	const page = "how-to/kafka-standby.md"
	ctx, cancel := context.WithTimeout(t.Context(), clusterTestTimeout)
	defer cancel()
	ports, err := proc.Ports(17)
	require.NoError(t, err)
	dir := t.TempDir()
	ca := pki.NewAuthority(t)
	at := func(i int) string { return proc.Addr(ports[i]) }
	pki.Put(t, filepath.Join(dir, "kafka-ca.pem"), ca.CA())
	for _, name := range []string{"broker", "server"} {
		pki.Put(t, filepath.Join(dir, name+".pem"), ca.Issue(t, name, ca.Cert.NotAfter).PEM(t))
	}
	a := startStandbyGuideCluster(t, dir, "", "A_BROKER_PASSWORD", ports[9:11])
	c := startStandbyGuideCluster(t, dir, kafka.OtherClusterID, "C_BROKER_PASSWORD", ports[11:13])

	section := func(heading string) []step { return readSteps(t, page, heading) }
	start := section("Start Kagami")
	back := readWayBack(t)
	for i := range back {
		back[i].commands = strings.ReplaceAll(back[i].commands, "a.properties", "a.properties --dedicated")
	}
	documented := [][]step{
		start[:1], start[1:], section("Protect A"), section("Fail over"), back[:3], back[3:],
		section("If Kagami is lost too"), section("Clean up"),
	}
	require.Len(t, slices.Concat(documented...), len(readSteps(t, page))+len(back))
	steps := []step{prepareStandbyGuide(t, readProperties(t, page), dir, a, c, ports)}
	for i, after := range []step{
		{commands: "start_nodes"},
		{commands: ":"},
		{`echo Refused: $({
				kagami topic consume orders -b c:9092 --command-config shop.properties || :
				echo early | kagami topic produce orders -b c:9092 --command-config shop.properties || :
			} 2>&1 | grep -c 'is a standby') .
			lose-a`, "Refused: 2 ."},
		{`echo Lag: $(kagami group lag shop -b c:9092 --command-config shop.properties | awk '{ sum += $7 } END { print sum }') .
			continues_on c:9092
			kagami status # exits with 1
			restore-a
			echo stray | kagami topic produce orders -b a:9092 --command-config shop.properties`,
			"Lag: 60 .\n60 records left.\nYou have no standby"},
		{`echo Saved: $(grep -o '"value":"[^"]*"' orders.jsonl) .`, `Saved: "value":"stray" .`},
		{"kill -9 $(jobs -p); wait", ""},
		{
			"continues_on c:9092\nrm ?.log\nstart_nodes\nuntil kagami status | grep 'unlocked on the target'; " +
				"do sleep 0.2; done", "7 records left.\nProduced 7 records",
		},
		{"on_a acl list --principal User:shop", "orders"},
	} {
		steps = append(append(steps, documented[i]...), after)
	}
	// The application continues on A between the switchover and the last reversal.
	last := slices.Index(steps, back[len(back)-1])
	steps = slices.Insert(steps, last, step{"continues_on a:9092", "7 records left.\nProduced 7 records"})
	shell{
		replace: []string{
			"/etc/kagami", "$PWD", "/var/lib/kagami", "$PWD", "DNS:b1,DNS:b2,DNS:b3", "IP:127.0.0.1", "24h", "3m",
			"a:9092", at(10), "c:9092", at(12), "b:9094", at(0), "b:9644", at(3), "b1:7094", at(6), "b2:7094",
			at(7), "b3:7094", at(8),
			"port=9095", fmt.Sprint("port=", ports[13]), "CLIENT:9096", fmt.Sprint("PLAINTEXT,CLIENT:", ports[14]),
			"port=9097", fmt.Sprint("port=", ports[15]), "CLIENT:9098", fmt.Sprint("PLAINTEXT,CLIENT:", ports[16]),
		},
		programs: map[string]func([]string) (string, error){
			"lose-a":    func([]string) (string, error) { return "", a.Kill(1) },
			"restore-a": func([]string) (string, error) { return "", a.Restart(ctx, 1) },
		},
	}.run(&fixture{t: t, ctx: ctx}, steps)
}
