//go:build integration

package e2e

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// `kagami verify` succeeds for identical logs and fails for diverged ones. `kagami query` lists
// partitions, mirrors and actors.
func TestVerifyDetectsDivergenceAndQueryListsState(t *testing.T) {
	t.Parallel()
	w := newFixture(t, NodeOptions{})
	w.createTopic("verified", 3, 1)
	w.produceToSource("verified", Records{Count: 300, Headers: 1})
	w.createMirror("m")
	w.start("m", "verified")
	w.awaitEqual("verified")
	for _, extra := range [][]string{nil, {"--deep"}} {
		res, err := Run(w.ctx, "kagami",
			append([]string{"verify", "--bootstrap-server", w.node.Bootstrap(), "--mirror", "m"}, extra...)...)
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
		require.Contains(t, res.Stdout, "verified")
	}
	for what, want := range map[string]string{"partitions": "MIRRORING", "mirrors": "m", "actors": "partition"} {
		res, err := Run(w.ctx, "kagami", "query", what, "--admin", w.node.AdminAddr())
		require.NoError(t, err)
		require.Zero(t, res.Code, res.Stderr)
		require.Contains(t, res.Stdout, want, what)
	}
	w.stop("m", "verified")
	require.NoError(t, Produce(w.ctx, w.node.Bootstrap(), "verified", Records{Count: 30, From: 1000}))
	w.produceToSource("verified", Records{Count: 60, From: 2000})
	res, err := Run(w.ctx, "kagami", "verify", "--bootstrap-server", w.node.Bootstrap(), "--mirror", "m")
	require.NoError(t, err)
	require.Equal(t, 1, res.Code, "%s%s", res.Stdout, res.Stderr)
}

// The demo succeeds with either Kagami or Apache Kafka as the source.
func TestDemoBinarySucceeds(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 4*testTimeout)
	defer cancel()
	t.Run("kagami", func(t *testing.T) {
		res, err := Run(ctx, "kagami", "demo", "--phase", "2s")
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
	})
	t.Run("three nodes", func(t *testing.T) {
		res, err := Run(ctx, "kagami", "demo", "--phase", "2s", "--nodes", "3")
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
		require.Contains(t, res.Stdout, "The files of all 21 replicas on B hold the same batches")
		require.Contains(t, res.Stdout, "6. Every batch on A equals the one on B")
	})
	t.Run("rewind", func(t *testing.T) {
		res, err := Run(ctx, "kagami", "demo", "--rewind")
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
		require.Contains(t, res.Stdout, "moved 200 later records to the quarantine")
	})
	t.Run("kafka", func(t *testing.T) {
		kafka.Require(t)
		res, err := Run(ctx, "kagami", "demo", "--phase", "2s",
			"--source-bootstrap", kafka.Start(t, kafka.Options{}).Bootstrap())
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
	})
	t.Run("kafka as a child process", func(t *testing.T) {
		a := kafka.Start(t, kafka.Options{Stopped: true})
		res, err := Run(ctx, "kagami", "demo", "--phase", "2s", "--source-bootstrap", a.Bootstrap(),
			"--source-command", a.Command(1))
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
		require.Contains(t, res.Stdout, "3. Killed A")
		require.Contains(t, res.Stdout, "The total is unchanged")
		require.Contains(t, res.Stdout, "8. A accepted a write")
	})
}

func TestLiveDemoMirrorsUntilInterrupted(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	path, err := Program("kagami")
	require.NoError(t, err)
	cmd := exec.CommandContext(ctx, path, "demo", "--live")
	cmd.Env, cmd.Stderr = append(os.Environ(), "TMPDIR="+t.TempDir()), t.Output()
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	console := ""
	found := false
	for lines := bufio.NewScanner(stdout); !found && lines.Scan(); {
		_, console, found = strings.Cut(lines.Text(), "Console: ")
	}
	require.True(t, found, "the demo printed no address")
	page, err := http.Get(console + "docs/how-to/failover.md")
	require.NoError(t, err)
	require.NoError(t, page.Body.Close())
	require.Equal(t, http.StatusOK, page.StatusCode, "the binary serves its documentation")
	testkit.AwaitWithin(t, testTimeout, "a protected mirror with records", func() error {
		resp, err := http.Get(console + "api/console/overview")
		require.NoError(t, err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err == nil && !regexp.MustCompile(`"level":"protected".*"records":[1-9]`).Match(body) {
			err = errors.New(string(body))
		}
		return err
	})
	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	require.NoError(t, cmd.Wait())
}
