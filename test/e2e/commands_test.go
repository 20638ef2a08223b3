//go:build integration

package e2e

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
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
		res, err := Run(w.ctx, "kagami", append([]string{"verify", "--bootstrap-server", w.node.Bootstrap(), "--mirror", "m"}, extra...)...)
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
	ctx, cancel := context.WithTimeout(context.Background(), 2*testTimeout)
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
		require.Contains(t, res.Stdout, "The files of all 12 replicas on B hold the same batches")
		require.Contains(t, res.Stdout, "6. Every batch on A equals the one on B")
	})
	t.Run("kafka", func(t *testing.T) {
		kafka.Require(t)
		res, err := Run(ctx, "kagami", "demo", "--phase", "2s", "--source-bootstrap", kafka.Start(t, kafka.Options{}).Bootstrap())
		require.NoError(t, err)
		require.Zero(t, res.Code, "%s%s", res.Stdout, res.Stderr)
	})
}
