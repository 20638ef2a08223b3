package node_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"kagami/cluster/replica"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

func TestRestartKeepsDataAndLeaksNoGoroutines(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		defer goleak.VerifyNone(t, goleak.IgnoreCurrent(),
			goleak.IgnoreAnyFunction("github.com/asynkron/protoactor-go/actor.NewDeadLetter.NewThrottle.func4.1"))
		dir := t.TempDir()
		n := nodetest.Start(t, dir)
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 10, nil)
		cluster := n.ClusterID()
		cl.Close()
		nodetest.Stop(t, n)
		nodetest.Stop(t, n)
		again := nodetest.Start(t, dir)
		require.Equal(t, cluster, again.ClusterID())
		_, cl, adm := nodetest.Connect(t, again.Kafka())
		require.Equal(t, int64(10), nodetest.EndOffset(t, adm, "t"))
		nodetest.Produce(t, cl, "t", 1)
		cl.Close()
		nodetest.Stop(t, again)
	})
}

func TestDataDirectoryOfAnotherNodeIsRejected(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		dir := t.TempDir()
		nodetest.Stop(t, nodetest.Start(t, dir))
		_, err := nodetest.TryStart(t, dir, "node.id=2")
		require.ErrorIs(t, err, persistence.ErrForeignDir)
		require.ErrorContains(t, err, dir)
	})
}

func TestDataDirectoryWithAnUnknownRecordIsRefusedAndLeftUnchanged(t *testing.T) {
	tp := messages.TopicPartition{Topic: messages.ClusterMetadataTopic}
	unknown := batch.Append(nil, batch.Plain(), batch.Record{Value: []byte{1, 0xcc, 0x01, 0}}) // type 204
	for name, add := range map[string]func(t *testing.T, dir string){
		"in a snapshot": func(t *testing.T, dir string) {
			t.Helper()
			path := filepath.Join(dir, tp.String(), "00000000000000000001-0000000001.checkpoint")
			require.NoError(t, os.WriteFile(path, unknown, 0o600))
		},
		"in the log": func(t *testing.T, dir string) {
			t.Helper()
			logs, err := persistence.Open(t.Context(), dir, persistence.Options{NodeID: 1, FlushInterval: -1})
			require.NoError(t, err)
			log, err := logs.Open(t.Context(), tp, persistence.Config{})
			require.NoError(t, err)
			b := slices.Clone(unknown)
			batch.SetOffsetAndEpoch(b, log.End(), 1000)
			_, err = log.Append(b, persistence.AppendOptions{})
			require.NoError(t, errors.Join(err, logs.Close()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				dir := t.TempDir()
				nodetest.Stop(t, nodetest.Start(t, dir))
				add(t, dir)
				before := readFiles(t, dir)
				_, err := nodetest.TryStart(t, dir)
				require.ErrorIs(t, err, metadata.ErrUnknownRecord)
				require.ErrorContains(t, err, "run the build that last used it")
				require.Equal(t, before, readFiles(t, dir))
			})
		})
	}
}

func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		files[path] = string(b)
		return err
	}))
	return files
}

func TestPortInUseIsRefused(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, t.TempDir())
	dir := t.TempDir()
	_, err := nodetest.TryStart(t, dir, "listeners=PLAINTEXT://"+n.Kafka())
	require.ErrorContains(t, err, n.Kafka())
	_, err = nodetest.TryStart(t, dir, "kagami.admin.listen="+n.Admin.Addr())
	require.ErrorContains(t, err, n.Admin.Addr())
	nodetest.Start(t, dir) // this succeeds only if the failed starts unlocked the data directory
}

func TestSuspendedReplicaIsNotCompacted(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		_, cl, _ := nodetest.Connect(t, n.Kafka())
		nodetest.CreateTopic(t, cl, "t", 1, 1, map[string]*string{"cleanup.policy": new("compact")})
		local, err := n.Replicas.Get(messages.TopicPartition{Topic: "t"})
		require.NoError(t, err)
		offered := func() (found bool) {
			n.Replicas.Compacted(func(r *replica.Replica, _ replica.CompactionSettings) bool {
				found = r == local
				return !found
			})
			return found
		}
		resume := local.SuspendCleanup()
		require.False(t, offered())
		resume()
		require.True(t, offered())
	})
}

func TestRemotePeersRequireSecurity(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, []messages.NodeID{1, 2, 3})
	err := c.TryStart(1, "cluster.listen=0.0.0.0:0")
	require.ErrorContains(t, err, "neither TLS nor credentials")
	c.Peers[2] = "192.0.2.1:7000"
	err = c.TryStart(1)
	require.ErrorContains(t, err, "neither TLS nor credentials")
}
