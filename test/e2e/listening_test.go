//go:build integration

package e2e

import (
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka/proc"
)

// listeningAddresses returns the TCP addresses that a process listens on, according to /proc.
func listeningAddresses(t *testing.T, pid int) []string {
	t.Helper()
	own := map[string]bool{} // inodes of the process's sockets
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		target, err := os.Readlink(dir + "/" + e.Name())
		if inode, ok := strings.CutPrefix(target, "socket:["); err == nil && ok {
			own[strings.TrimSuffix(inode, "]")] = true
		}
	}
	var out []string
	for _, table := range []string{"tcp", "tcp6"} {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/%s", pid, table))
		if os.IsNotExist(err) {
			continue // IPv6 is disabled.
		}
		require.NoError(t, err)
		for _, line := range strings.Split(strings.TrimSpace(string(text)), "\n")[1:] {
			const local, state, listen, inode = 1, 3, "0A", 9
			if f := strings.Fields(line); f[state] == listen && own[f[inode]] {
				out = append(out, socketAddress(t, f[local]))
			}
		}
	}
	slices.Sort(out)
	return out
}

// socketAddress parses a /proc/net/tcp address such as 0100007F:1F90, whose host consists of
// little-endian 32-bit words.
func socketAddress(t *testing.T, text string) string {
	t.Helper()
	host, port, _ := strings.Cut(text, ":")
	raw, err := hex.DecodeString(host)
	require.NoError(t, err)
	for i := 0; i < len(raw); i += 4 {
		slices.Reverse(raw[i : i+4])
	}
	n, err := strconv.ParseUint(port, 16, 16)
	require.NoError(t, err)
	return net.JoinHostPort(net.IP(raw).String(), fmt.Sprint(n))
}

// Enabling pprof must not open another port.
func TestNodeListensOnlyOnConfiguredAddresses(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("reads /proc of Linux")
	}
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	clients := fmt.Sprint("127.0.0.1:", ports[0])
	more := map[string]string{
		"kagami.pprof.enable": "true", "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CLIENTS:PLAINTEXT",
	}
	alone := StartNode(t, NodeOptions{Properties: more, Listeners: []string{"CLIENTS://" + clients}})
	want := []string{alone.Bootstrap(), alone.AdminAddr(), clients}
	slices.Sort(want)
	require.Equal(t, want, listeningAddresses(t, alone.Process().Pid()))
}

// checkNoExtraListeners verifies that cluster nodes open no extra ports, such as NATS client or
// monitoring ports.
func checkNoExtraListeners(t *testing.T, c *Cluster) {
	t.Helper()
	if runtime.GOOS != "linux" {
		return
	}
	for _, id := range c.IDs() {
		n := c.Node(id)
		listen, _ := c.peerAddresses(id, c.routes[id])
		replication, _ := c.peerAddresses(id, c.bulk[id])
		want := []string{n.Bootstrap(), n.AdminAddr(), listen, replication}
		slices.Sort(want)
		require.Equal(t, want, listeningAddresses(t, n.Process().Pid()), "node %d", id)
	}
}
