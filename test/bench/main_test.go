//go:build bench

package bench

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/e2e"
	"kagami/test/kafka/proc"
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

// profileNodes profiles the nodes until stop is called, if KAGAMI_BENCH_PROFILE is set. For each node
// it saves the CPU profile, the heap profile at the highest memory use, the allocations and the log.
func profileNodes(t *testing.T, name string, nodes []*e2e.Node) (stop func()) {
	t.Helper()
	dir := os.Getenv("KAGAMI_BENCH_PROFILE")
	if dir == "" {
		return func() {}
	}
	require.NoError(t, os.MkdirAll(dir, 0o755))
	running, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	for i, node := range nodes {
		save := func(kind string, body []byte, err error) {
			if err == nil {
				err = os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%d.%s", name, i+1, kind)), body, 0o600)
			}
			if err != nil {
				t.Errorf("save %s of %s: %v", kind, name, err)
			}
		}
		all.Go(func() {
			body, err := profileCPU(running, node)
			save("cpu", body, err)
			body, err = node.Get(t.Context(), "/debug/pprof/allocs")
			save("allocs", body, err)
			save("log", []byte(node.Process().Log()), nil)
		})
		all.Go(func() {
			for peak := int64(0); pause(running, time.Second) == nil; {
				if memory, _ := node.Process().Memory(); memory > peak+peak/10 {
					peak = memory
					body, err := node.Get(t.Context(), "/debug/pprof/heap")
					save("heap", body, err)
				}
			}
		})
	}
	t.Cleanup(all.Wait)
	return func() { cancel(); all.Wait() }
}

// profileCPU records a CPU profile until ctx ends. It then half-closes its HTTP connection, which
// makes net/http/pprof end the profile early and send the result.
func profileCPU(ctx context.Context, node *e2e.Node) ([]byte, error) {
	conn, err := net.Dial("tcp", node.AdminAddr())
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	fmt.Fprintf(conn, "GET /debug/pprof/profile?seconds=3600 HTTP/1.1\r\nHost: %s\r\n\r\n", node.AdminAddr())
	<-ctx.Done()
	if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
		return nil, err
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("request CPU profile: %s", resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// warmMemoryPages writes to free memory and releases it again, so that the page cache later gets
// pages that have been used before. In a virtual machine, the first use of a page causes a page
// fault on the host, and those faults would dominate the measurement.
func warmMemoryPages(t *testing.T, bytes int64) {
	t.Helper()
	free, err := proc.FreeMemory()
	require.NoError(t, err)
	pages, err := syscall.Mmap(-1, 0, int(min(bytes+bytes/4, free-free/10)), syscall.PROT_READ|syscall.PROT_WRITE,
		syscall.MAP_ANON|syscall.MAP_PRIVATE)
	require.NoError(t, err)
	for i := 0; i < len(pages); i += os.Getpagesize() {
		pages[i] = 1
	}
	require.NoError(t, syscall.Munmap(pages))
}
