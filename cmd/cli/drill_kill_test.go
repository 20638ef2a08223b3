package cli

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestKilledDrillLeavesNeitherProcessesNorFiles(t *testing.T) {
	t.Parallel()
	_, b := mirroredSites(t)
	dir := t.TempDir()
	started := filepath.Join(t.TempDir(), "started")
	cmd := exec.CommandContext(t.Context(), os.Args[0], "drill", "-b", b.address, "--dir", dir,
		"--report", filepath.Join(t.TempDir(), "report"), "--",
		"sh", "-c", `exec 3<&0; (trap '' TERM HUP; touch "$0"; exec sleep 150) & wait`, started)
	cmd.Env = append(os.Environ(), childEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// The command's processes inherit the input, so writes to it fail only once all of them have ended.
	inherited, input, err := os.Pipe()
	require.NoError(t, err)
	defer input.Close()
	cmd.Stdin = inherited
	require.NoError(t, cmd.Start())
	require.NoError(t, inherited.Close())
	testkit.Eventually(t, func() bool {
		_, err := os.Stat(started)
		return err == nil
	})

	require.NoError(t, syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL))
	require.EqualError(t, cmd.Wait(), "signal: killed")
	testkit.Eventually(t, func() bool {
		_, err := input.Write([]byte{0})
		return err != nil
	}, "the command is still running")
	testkit.Eventually(t, func() bool {
		left, err := os.ReadDir(dir)
		return err == nil && len(left) == 0
	}, "the copy is still there")
}

// After a power failure, nothing is left to delete the files.
func TestDrillNeverWritesTheOperatorsPassword(t *testing.T) {
	t.Parallel()
	a := newSite(t)
	b := newSecuredSite(t)
	nodetest.CreateTopic(t, a.cl, "t", 1, 5, nil)
	b.createMirrorOf(a)
	b.mustRunTool("--start --topics t")
	nodetest.SetSCRAM(t, b.cl, "root", "root-4711")
	nodetest.CreateACLs(t, b.cl, nodetest.Allow("app", messages.ACLTopic, "t", messages.ACLRead))
	b.awaitStatus(exitOK, "is protected")
	login := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "root"), `security.protocol=SASL_PLAINTEXT
sasl.mechanism=SCRAM-SHA-256
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="root" password="root-4711";`)
	ctx, interrupt := context.WithTimeout(t.Context(), testkit.Timeout)
	defer interrupt()
	dir := t.TempDir()
	var stored []byte
	out := &triggerWriter{text: "Failing over the copy", f: func() {
		defer interrupt()
		_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			content, _ := os.ReadFile(path) // a directory has none
			stored = append(stored, content...)
			return nil
		})
	}}
	w := struct{ io.Writer }{out}
	run(ctx, []string{
		"drill", "-b", b.node.Addr("SASL_PLAINTEXT"), "--command-config", login, "--dir", dir,
		"--report", filepath.Join(t.TempDir(), "report"),
	}, w, w)
	require.True(t, bytes.Contains(stored, []byte("sasl.jaas.config")), "the mirror's configs were not found: %s",
		out.String())
	require.False(t, bytes.Contains(stored, []byte("root-4711")))
}
