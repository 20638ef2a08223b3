//go:build integration

package e2e

import (
	"context"
	"crypto/sha256"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/testkit"
)

// Three nodes are upgraded under load from the server binary in KAGAMI_PREVIOUS_SERVER, which must
// have an earlier data format version. Afterwards, the old binary must refuse to start on the
// upgraded data directories.
func TestUpgradeFromPreviousFormat(t *testing.T) {
	previous := os.Getenv("KAGAMI_PREVIOUS_SERVER")
	if previous == "" {
		t.Skip("run make upgrade, or set KAGAMI_PREVIOUS_SERVER to a kagami binary with an earlier format version")
	}
	current, err := Program("kagami")
	require.NoError(t, err)
	for name, stop := range map[string]func(*Node) error{"stopped": (*Node).Stop, "killed": (*Node).Kill9} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := StartCluster(t, ClusterOptions{Program: previous})
			s := withStubSource(t, nodes, "127.0.0.1")
			s.createStubTopics(5, map[string]int{"mirrored": 3})
			s.createStubMirror(scriptMirror)
			s.start(scriptMirror, "mirrored")
			stopLoad := s.startSourceLoad("mirrored")
			testkit.CreateTopic(t, s.b.cl, "written", 3, 3)
			s.awaitISR([]string{"written"}, 1, 2, 3)
			detail, err := s.b.Topic(s.ctx, "written")
			require.NoError(t, err)
			history, err := StartProduceHistory(nodes, detail)
			require.NoError(t, err)
			defer history.Stop()
			// Run for longer than the checkpoint interval, so that the old binary writes
			// checkpoints.
			s.runFor(6 * time.Second)
			for _, id := range nodes.IDs() {
				require.NoError(t, stop(nodes.Node(id)))
				nodes.Node(id).program = current
			}
			require.NoError(t, nodes.Start(s.ctx, nodes.IDs()...))
			s.runFor(10 * time.Second)
			t.Logf("upgraded: longest producer stall %v; %s", history.TakeLongestStall(), history.Counts())
			stopLoad()
			s.awaitMatchesSource("mirrored")
			require.NoError(t, history.Check(s.ctx, s.b))
			s.awaitReplicas(3, "mirrored", "written")
			require.NoError(t, stop(nodes.Node(1)))
			requireRefusal(t, previous, nodes.Node(1))
		})
	}
}

// requireRefusal checks that a server binary exits without changing a stopped node's files.
func requireRefusal(t *testing.T, program string, n *Node) {
	t.Helper()
	digests := func() map[string][sha256.Size]byte {
		out := map[string][sha256.Size]byte{}
		require.NoError(t, filepath.WalkDir(n.DataDir(), func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			b, err := os.ReadFile(path)
			out[path] = sha256.Sum256(b)
			return err
		}))
		return out
	}
	before := digests()
	ctx, cancel := context.WithTimeout(t.Context(), nodeStartTimeout)
	defer cancel()
	output, err := exec.CommandContext(ctx, program, "server", "--config", n.configFile()).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(output), "meta.properties has version")
	require.Equal(t, before, digests())
}
