//go:build bench

package bench

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/e2e"
)

func TestMain(m *testing.M) {
	if topic := os.Getenv(childTopic); topic != "" {
		n, err := FetchAll(context.Background(), os.Getenv(childBootstrap), topic, os.Getenv(childDir))
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		fmt.Println(n)
		return
	}
	code := m.Run()
	if err := e2e.RemovePrograms(); err != nil {
		code = 1
	}
	os.Exit(code)
}

// envInt returns the integer in an environment variable, or def if it is unset.
func envInt(t *testing.T, key string, def int) int {
	t.Helper()
	text := os.Getenv(key)
	if text == "" {
		return def
	}
	n, err := strconv.Atoi(text)
	require.NoError(t, err, key)
	return n
}

func envInts(t *testing.T, key, def string) []int {
	t.Helper()
	text := os.Getenv(key)
	if text == "" {
		text = def
	}
	var out []int
	for item := range strings.SplitSeq(text, ",") {
		if item == "" || item == "none" {
			continue
		}
		n, err := strconv.Atoi(item)
		require.NoError(t, err, key)
		out = append(out, n)
	}
	return out
}

// saveLog writes a node's log to the profile directory, if there is one.
func saveLog(t *testing.T, n *e2e.Node, name string) {
	t.Helper()
	if dir := os.Getenv("KAGAMI_BENCH_PROFILE"); dir != "" {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+".log"), []byte(n.Process().Log()), 0o600))
	}
}

func cpuOf(t *testing.T, nodes []*e2e.Node) time.Duration {
	t.Helper()
	var sum time.Duration
	for _, n := range nodes {
		cpu, err := n.Process().CPU()
		require.NoError(t, err)
		sum += cpu
	}
	return sum
}

func allNodes(c *e2e.Cluster) (nodes []*e2e.Node) {
	for _, id := range c.IDs() {
		nodes = append(nodes, c.Node(id))
	}
	return nodes
}

// startProfiles saves the output of a pprof endpoint of each node, if KAGAMI_BENCH_PROFILE is set.
// It returns a function that waits until the profiles have been written.
func startProfiles(ctx context.Context, t *testing.T, name, endpoint string, nodes ...*e2e.Node) (wait func()) {
	t.Helper()
	dir := os.Getenv("KAGAMI_BENCH_PROFILE")
	if dir == "" {
		return func() {}
	}
	var all sync.WaitGroup
	for i, node := range nodes {
		all.Go(func() {
			body, err := node.Get(ctx, "/debug/pprof/"+endpoint)
			if err == nil {
				err = os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%d.pprof", name, i+1)), body, 0o600)
			}
			if err != nil {
				t.Errorf("profile %s: %v", name, err)
			}
		})
	}
	return all.Wait
}
