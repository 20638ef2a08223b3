//go:build upgrade && integration

package e2e

import (
	"archive/zip"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence"
	"kagami/test/kafka"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/upgrade"
)

// TestUpgradeRollsForwardAndBackAndFailsOverInAMixedCluster is `make test-upgrade`, which builds the earlier program.
func TestUpgradeRollsForwardAndBackAndFailsOverInAMixedCluster(t *testing.T) {
	earlier := os.Getenv("KAGAMI_EARLIER_PROGRAM")
	require.NotEmpty(t, earlier, "run make test-upgrade")
	current, err := Program("kagami")
	require.NoError(t, err)
	fix := newClusterFixture(t, ClusterOptions{Program: earlier, Direct: true, DefaultTimers: true})
	const fed, mirrored, written = "fed-orders", "orders", "written"
	fix.createTopic(fed, 6, 2)
	fix.createTopic(mirrored, 6, 2)
	fix.createMirror("m")
	fix.createMirror("dr", "mirror.rewind.ms=3600000")
	fix.start("dr", mirrored)
	w := fix.addTarget(startTargetCluster(t, kafka.Latest), "fed-")
	load, err := StartLoad(fix.source.Bootstrap(), LoadOptions{Topics: []string{fed, mirrored}, Pause: 20 * time.Millisecond})
	require.NoError(t, err)
	for _, topic := range []string{written, txnIn, txnOut, txnWide} {
		testkit.CreateTopic(t, fix.b.cl, topic, 3, 3)
	}
	detail, err := fix.b.Topic(fix.ctx, written)
	require.NoError(t, err)
	writes, err := StartProduceHistory(fix.nodes, detail)
	require.NoError(t, err)
	defer writes.Stop()
	transactions, err := StartTxnHistory(fix.bootstrap(), TxnHistoryOptions{Partitions: 3, Transformers: 1, Writers: 2, Timeout: 20 * time.Second})
	require.NoError(t, err)
	defer transactions.Stop()

	// run requires that a command of one of the two builds succeeds. An operator's tools can be older or newer than the nodes.
	run := func(program string, args ...string) {
		t.Helper()
		output, err := exec.CommandContext(fix.ctx, program, args...).CombinedOutput()
		require.NoError(t, err, "%v: %s", args, output)
	}
	active := []string{"m", "dr"}
	replace := func(program string, ids ...int) {
		for _, id := range ids {
			n, committed := fix.nodes.Node(id), transactions.Committed()
			n.SetProgram(program)
			require.NoError(t, n.Restart(fix.ctx))
			restarted := time.Now()
			for _, tool := range []string{earlier, current} {
				run(tool, "cluster", "wait", "--admin", n.AdminAddr(), "--timeout", testkit.Timeout.String())
				for _, mirror := range active {
					run(tool, "status", "-b", n.Bootstrap(), "--mirror", mirror, "--wait", testkit.Timeout.String())
				}
			}
			testkit.Await(t, "writes", func() error { return writes.CheckProgress(restarted) })
			testkit.Eventually(t, func() bool { return transactions.Committed() > committed }, "transactions")
			t.Logf("node %d runs %s; the longest producer stall was %s", id, program, writes.TakeLongestStall().Round(time.Millisecond))
		}
	}
	replace(current, 1, 2, 3)
	replace(earlier, 3, 2, 1)

	// The controller has the earlier build in the first failover, and the current one in the second.
	findController := func() int { // the client's metadata may be older than the last restart
		resp, err := kmsg.NewPtrMetadataRequest().RequestWith(fix.ctx, fix.b.cl)
		require.NoError(t, err)
		return int(resp.ControllerID)
	}
	controller := findController()
	others := fix.nodes.Others(controller)
	replace(current, others...)
	require.NoError(t, load.Stop())
	fix.awaitEqual(fed, mirrored)
	want := fix.snapshotLogs(fix.b, mirrored)
	run(current, "failover", "-b", fix.bootstrap(), "--mirror", "dr", "--yes")
	for tp, log := range fix.snapshotLogs(fix.b, mirrored) {
		kept := rawBatches(want[tp].batches, want[tp].Ends)
		require.Equal(t, kept, rawBatches(log.batches, want[tp].Ends), tp)
	}
	require.NoError(t, Produce(fix.ctx, fix.bootstrap(), mirrored, Records{Count: 60}))
	active = active[:1]

	replace(earlier, controller)
	require.Contains(t, others, findController())
	run(earlier, "failover", "-b", fix.bootstrap(), "--mirror", "m", "--yes")
	w.awaitCopies([]int{1, 2, 3}, fed)
	_, err = w.write(fed)
	require.NoError(t, err)
	require.NoError(t, errors.Join(writes.Check(fix.ctx, fix.b), transactions.Check(fix.ctx, fix.b)))
	t.Log(writes.Counts(), transactions.Counts())
}

// TestCreateDataDirectories writes the archives of test/upgrade for a new format version. It never replaces one.
func TestCreateDataDirectories(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			t.Parallel()
			archive := fmt.Sprintf("../upgrade/testdata/format-%d-nodes-%d.zip", persistence.FormatVersion, nodes)
			require.NoFileExists(t, archive)
			dir := fillDataDirectories(t, nodes)
			file, err := os.Create(archive)
			require.NoError(t, err)
			w := zip.NewWriter(file)
			require.NoError(t, errors.Join(w.AddFS(os.DirFS(dir)), w.Close(), file.Close()))
		})
	}
}

// fillDataDirectories runs a cluster with two mirrors, and returns a directory with the contents of an archive.
//
//   - The mirror dr has a rewind window. Its topic orders has 150 records, of which the group shop has read 90. The topic ledger has
//     transactions, and so a consistent point. The topic moved has failed over, and has one record that was written afterwards.
//   - The mirror fed has a target, and the topics payments and purged. The first 30 records of purged are in the quarantine.
//   - The user shop may read orders, and no other topic.
func fillDataDirectories(t *testing.T, nodes int) (dir string) {
	t.Helper()
	key, err := secrets.NewKey()
	require.NoError(t, err)
	facts := upgrade.Facts{Nodes: nodes, SecretsKey: key}
	fix := newClusterFixtureFor(t, kafka.Start(t, kafka.Options{}), StartCluster(t, ClusterOptions{
		Nodes: nodes, Alone: nodes == 1, Direct: true, DefaultTimers: true, Properties: settings(
			"authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS", "mirror.state.topic.num.partitions=3", "offsets.topic.num.partitions=3",
			"kagami.secrets.key.file="+nodetest.WriteFile(t, filepath.Join(t.TempDir(), "keys"), key)),
	}))
	if nodes == 1 {
		require.NoError(t, fix.nodes.Start(fix.ctx, 1))
	}
	sh := func(commands string) {
		shell{replace: []string{"a:9092", fix.source.Bootstrap(), "b:9094", fix.bootstrap()}}.run(fix, []step{{commands: commands}})
	}
	sh(`for topic in orders ledger moved payments purged; do kagami topic create $topic -p 1 -c max.message.bytes=2000000 -b a:9092; done
		for topic in orders moved payments purged; do seq 100 | kagami topic produce $topic -b a:9092; done
		kagami topic consume orders -b a:9092 --group shop --count 40 > /dev/null
		echo shop-4711 | kagami user create shop -b b:9094
		kagami acl add -b b:9094 --allow-principal User:shop --consumer --topic orders --group shop
		kagami acl add -b b:9094 --allow-principal User:app --producer --consumer --topic '*' --group '*' --transactional-id '*'`)
	fix.createMirror("dr", "mirror.rewind.ms=86400000")
	fix.start("dr", "orders", "ledger", "moved")
	fix.createMirror("fed")
	w := fix.forTarget("fed", kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID}))
	fix.start("fed", "payments", "purged")
	w.kagami(0, "target", "add", "--yes", acceptAnyRisk, w.settings)
	_, err = ProduceTransactions(fix.ctx, fix.source.Bootstrap(), "ledger", 5, false)
	require.NoError(t, err)
	fix.awaitEqual("purged")
	fix.deleteRecords("purged", 0, 30)
	sh(`kagami status -b b:9094 --wait 2m
		kagami failover -b b:9094 --mirror dr --topics moved --yes
		echo written | kagami topic produce moved -b b:9094
		until kagami failover -b b:9094 --mirror dr --topics orders --at 10s --dry-run; do sleep 5; done`)
	facts.RewindTo, facts.WrittenAt = time.Now().UTC(), fix.endOffset(fix.b, "moved", 0)-1
	sh(`sleep 2
		seq 101 150 | kagami topic produce orders -b a:9092
		kagami topic consume orders -b a:9092 --group shop --count 50 > /dev/null
		sleep 70 # for another restore point
		kagami status -b b:9094 --mirror dr --topics orders,ledger --wait 2m
		kagami status -b b:9094 --mirror fed --wait 2m`)
	report, err := fix.adm.Target(fix.ctx, messages.TargetRequest{Action: messages.TargetStatus, Mirror: "fed"})
	require.NoError(t, err)
	cluster, err := fix.b.Admin.BrokerMetadata(fix.ctx)
	require.NoError(t, err)
	dir = t.TempDir()
	for _, id := range fix.nodes.IDs() {
		require.NoError(t, fix.nodes.Node(id).Stop())
		require.NoError(t, os.CopyFS(filepath.Join(dir, fmt.Sprint("n", id)), os.DirFS(fix.nodes.Node(id).DataDir())))
	}
	facts.GuestID, facts.ClusterID, facts.StoppedAt = report.Guest.BrokerID, cluster.Cluster, time.Now().UTC()
	text, err := json.MarshalIndent(facts, "", "  ")
	require.NoError(t, err)
	nodetest.WriteFile(t, filepath.Join(dir, upgrade.FactsFile), string(text))
	return dir
}
