//go:build integration

package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/test/testkit"
)

// awaitPage waits until an admin endpoint of a node succeeds with a body that matches pattern, and
// returns that body.
func (fix *fixture) awaitPage(id int, path, pattern string) string {
	fix.t.Helper()
	var body []byte
	testkit.Await(fix.t, fmt.Sprintf("%s on node %d", path, id), func() (err error) {
		if body, err = fix.nodes.Node(id).Get(fix.ctx, path); err == nil && !regexp.MustCompile(pattern).Match(body) {
			err = fmt.Errorf("nothing matches %s", pattern)
		}
		return err
	})
	return string(body)
}

func TestClusterReportsUnknownLagWhenSourceHangs(t *testing.T) {
	t.Parallel()
	s := withStubSource(t, StartCluster(t, ClusterOptions{}), "")
	s.createStubTopics(20, map[string]int{"t": 3})
	s.createStubMirror("m")
	s.start("m", "t")
	awaitAll := func(ok func(client.DescribedPartition) bool) {
		require.NoError(t, testkit.Poll(s.ctx, func() error {
			ps, err := s.partitionsOf(s.ctx, "m")
			if wrong := slices.DeleteFunc(slices.Clone(ps), ok); len(ps) != 3 || len(wrong) > 0 {
				return errors.Join(err, fmt.Errorf("%+v", ps))
			}
			return nil
		}))
	}
	awaitAll(func(p client.DescribedPartition) bool { return p.Lag == 0 })
	leader := int(s.awaitLeaders([]string{"t"}, s.nodes.IDs()...)["t"][0])
	get := func(path string) string {
		body, err := s.nodes.Node(leader).Get(s.ctx, path)
		require.NoError(t, err)
		return string(bytes.TrimSpace(body))
	}
	s.awaitPage(leader, "/healthz/mirrors", "")
	s.awaitPage(leader, "/metrics", `kagami_mirror_source_up{mirror="m"} 1`)

	s.script.Broker(0).BlackHole(true)
	awaitAll(func(p client.DescribedPartition) bool { return p.Stale && p.Lag == -1 && p.SourceOffset == -1 })
	table, err := s.tryMirrorsTool("--describe")
	require.NoError(t, err)
	require.Regexp(t, `t +0 +- +20 +- +MIRRORING`, table.Stdout)
	require.Contains(t, table.Stderr, "the lag of t-0 in mirror m is unknown")
	require.Regexp(t, `"lastKnownSourceOffset":20,"lastKnownLag":0,"lastKnownAgeMs":\d{5}`,
		s.runMirrorsTool("--describe", "--json"))
	require.Contains(t, get("/api/mirrors"), `"lag":-1`)
	require.NotContains(t, get("/api/partitions"), `"lag":0`)
	for _, id := range s.nodes.IDs() {
		s.awaitPage(id, "/metrics", `kagami_mirror_source_up{mirror="m"} 0`)
	}
	metrics := s.awaitPage(leader, "/metrics", `kagami_mirror_rpo_seconds{mirror="m"} \d\d`)
	require.Contains(t, metrics, `kagami_mirror_status{mirror="m",status="at risk"} 1`)
	require.Contains(t, metrics, "manager_max_lag NaN")
	require.NotContains(t, metrics, "consumer_lag{")
	s.awaitPage(leader, "/readyz", "^ok")
	for _, id := range s.nodes.IDs() {
		_, err := s.nodes.Node(id).Get(s.ctx, "/healthz/mirrors")
		require.ErrorContains(t, err, "503")
	}

	// Kill the leader of t-0. The new leader never gets a response from the source, but it must
	// still record the last known lag when the topic is failed over.
	require.NoError(t, s.nodes.Node(leader).Kill9())
	rest := s.nodes.Others(leader)
	s.awaitLeaders([]string{"t"}, rest...)
	s.runMirrorsTool("--stop", "--mirror", "m", "--topics", "t")
	awaitAll(func(p client.DescribedPartition) bool { return p.State == "STOPPED" })
	const recorded = `t-0 .*last known lag 0 \(.+ old\), local writes begin at offset 21`
	table, err = s.tryMirrorsTool("--describe")
	require.NoError(t, err)
	require.Regexp(t, recorded, table.Stderr)
	require.Regexp(t, `"partition":0[^}]*"stop":{"lag":0,"lagAgeMs":\d{5,},"localWritesFrom":21}`,
		s.runMirrorsTool("--describe", "--json"))

	require.NoError(t, s.nodes.Node(rest[0]).Kill9())
	require.NoError(t, testkit.Poll(s.ctx, func() error {
		if _, err := s.nodes.Node(rest[1]).Get(s.ctx, "/readyz"); err == nil {
			return errors.New("a node without a majority is ready")
		}
		return nil
	}))
}
