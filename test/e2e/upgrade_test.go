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
	load, err := StartLoad(fix.source.Bootstrap(), LoadOptions{
		Topics: []string{fed, mirrored}, Pause: 20 * time.Millisecond,
	})
	require.NoError(t, err)
	for _, topic := range []string{written, txnIn, txnOut, txnWide} {
		testkit.CreateTopic(t, fix.b.cl, topic, 3, 3)
	}
	detail, err := fix.b.Topic(fix.ctx, written)
	require.NoError(t, err)
	writes, err := StartProduceHistory(fix.nodes, detail)
	require.NoError(t, err)
	defer writes.Stop()
	transactions, err := StartTxnHistory(fix.bootstrap(), TxnHistoryOptions{
		Partitions: 3, Transformers: 1, Writers: 2, Timeout: 20 * time.Second,
	})
	require.NoError(t, err)
	defer transactions.Stop()

	// run requires that a command of one of the two builds succeeds. An operator's tools can be older or newer than the
	// nodes.
	run := func(program string, args ...string) {
		t.Helper()
		output, err := exec.CommandContext(fix.ctx, program, args...).CombinedOutput()
		require.NoError(t, err, "%v: %s", args, output)
	}
	active := []string{"m", "dr"}
	replace := func(program string, ids ...int) {
		for _, id := range ids {
			n := fix.nodes.Node(id)
			committed := transactions.Committed()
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
			t.Logf("node %d runs %s; the longest producer stall was %s",
				id, program, writes.TakeLongestStall().Round(time.Millisecond))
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
	for name, contents := range map[string]struct {
		nodes int
		fill  func(*archiveFixture)
	}{
		"nodes-1":         {1, (*archiveFixture).fillMirrors},
		"nodes-3":         {3, (*archiveFixture).fillMirrors},
		"reversal-target": {1, (*archiveFixture).reverseWithTarget},
		"reversal-return": {1, (*archiveFixture).reverseWithReturn},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			archive := fmt.Sprintf("../upgrade/testdata/format-%d-%s.zip", persistence.FormatVersion, name)
			require.NoFileExists(t, archive)
			fix := newArchiveFixture(t, contents.nodes)
			contents.fill(fix)
			dir := fix.stopAndCopy()
			file, err := os.Create(archive)
			require.NoError(t, err)
			w := zip.NewWriter(file)
			require.NoError(t, errors.Join(w.AddFS(os.DirFS(dir)), w.Close(), file.Close()))
		})
	}
}

// archiveFixture is a cluster whose data directories become an archive.
type archiveFixture struct {
	*fixture
	facts upgrade.Facts
}

func newArchiveFixture(t *testing.T, nodes int) *archiveFixture {
	t.Helper()
	key, err := secrets.NewKey()
	require.NoError(t, err)
	fix := newClusterFixtureFor(t, kafka.Start(t, kafka.Options{}), StartCluster(t, ClusterOptions{
		Nodes: nodes, Alone: nodes == 1, Direct: true, DefaultTimers: true, Properties: settings(
			"authorizer.class.name="+standardAuthorizer, "super.users=User:ANONYMOUS",
			"mirror.state.topic.num.partitions=3", "offsets.topic.num.partitions=3",
			"kagami.secrets.key.file="+nodetest.WriteFile(t, filepath.Join(t.TempDir(), "keys"), key)),
	}))
	if nodes == 1 {
		require.NoError(t, fix.nodes.Start(fix.ctx, 1))
	}
	return &archiveFixture{fix, upgrade.Facts{Nodes: nodes, SecretsKey: key}}
}

func (fix *archiveFixture) sh(commands string) {
	addresses := []string{"a:9092", fix.source.Bootstrap(), "b:9094", fix.bootstrap()}
	shell{replace: addresses}.run(fix.fixture, []step{{commands: commands}})
}

// fillMirrors creates two mirrors.
//
//   - The mirror dr has a rewind window. Its topic orders has 150 records, of which the group shop has read 90. The
//     topic ledger has transactions, and so a consistent point. The topic moved has failed over, and has one record
//     that was written afterwards.
//   - The mirror fed has a target, and the topics payments and purged. The first 30 records of purged are in the
//     quarantine.
//   - The user shop may read orders, and no other topic.
func (fix *archiveFixture) fillMirrors() {
	t := fix.t
	fix.sh(
		`for topic in orders ledger moved payments purged; do kagami topic create $topic -p 1 -c max.message.bytes=2000000 -b a:9092; done
		for topic in orders moved payments purged; do seq 100 | kagami topic produce $topic -b a:9092; done
		kagami topic consume orders -b a:9092 --group shop --count 40 > /dev/null
		echo shop-4711 | kagami user create shop -b b:9094
		kagami acl add -b b:9094 --allow-principal User:shop --consumer --topic orders --group shop
		kagami acl add -b b:9094 --allow-principal User:app --producer --consumer --topic '*' --group '*' --transactional-id '*'`,
	)
	fix.createMirror("dr", "mirror.rewind.ms=86400000")
	fix.start("dr", "orders", "ledger", "moved")
	fix.createMirror("fed")
	w := fix.forTarget("fed", kafka.Start(t, kafka.Options{ClusterID: kafka.OtherClusterID}))
	fix.start("fed", "payments", "purged")
	w.kagami(0, "target", "add", "--yes", acceptAnyRisk, w.settings)
	_, err := ProduceTransactions(fix.ctx, fix.source.Bootstrap(), "ledger", 5, false)
	require.NoError(t, err)
	fix.awaitEqual("purged")
	fix.deleteRecords("purged", 0, 30)
	fix.sh(`kagami status -b b:9094 --wait 2m
		kagami failover -b b:9094 --mirror dr --topics moved --yes
		echo written | kagami topic produce moved -b b:9094
		until kagami failover -b b:9094 --mirror dr --topics orders --at 10s --dry-run; do sleep 5; done`)
	fix.facts.RewindTo = time.Now().UTC()
	fix.facts.WrittenAt = fix.endOffset(fix.b, "moved", 0) - 1
	fix.sh(`sleep 2
		seq 101 150 | kagami topic produce orders -b a:9092
		kagami topic consume orders -b a:9092 --group shop --count 50 > /dev/null
		sleep 70 # for another restore point
		kagami status -b b:9094 --mirror dr --topics orders,ledger --wait 2m
		kagami status -b b:9094 --mirror fed --wait 2m`)
	fix.noteGuest(messages.TargetRequest{Action: messages.TargetStatus, Mirror: "fed"})
}

// reverseWithTarget fails over to a target, and then makes the first source the standby. See mirrorOrders.
func (fix *archiveFixture) reverseWithTarget() {
	fix.mirrorOrders()
	c := kafka.Start(fix.t, kafka.Options{ClusterID: kafka.OtherClusterID})
	w := fix.forTarget("dr", c)
	w.kagami(0, "target", "add", "--yes", acceptAnyRisk, w.settings)
	fix.failOverAndReverse(c.Bootstrap(), "--target a:9092")
	w.reversed().awaitReversed("orders")
	fix.noteGuest(messages.TargetRequest{Action: messages.TargetStatus, Mirror: "dr"})
}

// reverseWithReturn fails over to Kagami, and leaves a return that is ready for its switchover. See mirrorOrders.
func (fix *archiveFixture) reverseWithReturn() {
	fix.mirrorOrders()
	fix.failOverAndReverse(fix.bootstrap(), "")
	fix.awaitReturn("dr", func(r messages.TargetReport) bool { return r.Ready })
	fix.noteGuest(messages.TargetRequest{Action: messages.TargetStatus, Mirror: "dr", Return: true})
}

// mirrorOrders lets the mirror dr copy the values 1 to 100 of the topic orders, of which the group shop has read 40.
func (fix *archiveFixture) mirrorOrders() {
	fix.sh(`kagami topic create orders -p 1 -b a:9092
		seq 100 | kagami topic produce orders -b a:9092
		kagami topic consume orders -b a:9092 --group shop --count 40 > /dev/null
		kagami acl add -b b:9094 --allow-principal User:app --producer --consumer --topic '*' --group '*'
		kagami mirror create -b b:9094 --mirror dr --source a:9092
		kagami mirror start -b b:9094 --topics orders --wait`)
}

// failOverAndReverse writes the values 101 to 120 to the new home of orders. The old source gets 1001 to 1037, which
// the reversal moves to the quarantine.
func (fix *archiveFixture) failOverAndReverse(home, options string) {
	fix.sh(`kagami status -b b:9094 --wait 2m
		kagami failover -b b:9094 --yes
		seq 1001 1037 | kagami topic produce orders -b a:9092
		seq 101 120 | kagami topic produce orders -b ` + home + `
		kagami reverse -b b:9094 --yes --lock-out-writers --accept-risks plaintext-guest ` + options)
}

func (fix *archiveFixture) noteGuest(status messages.TargetRequest) {
	report, err := fix.adm.Target(fix.ctx, status)
	require.NoError(fix.t, err)
	fix.facts.GuestID = report.Guest.BrokerID
}

// stopAndCopy returns a directory with the contents of the archive.
func (fix *archiveFixture) stopAndCopy() (dir string) {
	t := fix.t
	cluster, err := fix.b.Admin.BrokerMetadata(fix.ctx)
	require.NoError(t, err)
	dir = t.TempDir()
	for _, id := range fix.nodes.IDs() {
		require.NoError(t, fix.nodes.Node(id).Stop())
		require.NoError(t, os.CopyFS(filepath.Join(dir, fmt.Sprint("n", id)), os.DirFS(fix.nodes.Node(id).DataDir())))
	}
	fix.facts.ClusterID = cluster.Cluster
	fix.facts.StoppedAt = time.Now().UTC()
	text, err := json.MarshalIndent(fix.facts, "", "  ")
	require.NoError(t, err)
	nodetest.WriteFile(t, filepath.Join(dir, upgrade.FactsFile), string(text))
	return dir
}
