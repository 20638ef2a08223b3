//go:build integration

package scripted

import (
	"bufio"
	"crypto/tls"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/test/testkit"
)

// newServerTLS returns a server TLS config for 127.0.0.1 and its PEM certificate.
func newServerTLS(t *testing.T) (settings *tls.Config, trust string) {
	t.Helper()
	s := httptest.NewTLSServer(http.NotFoundHandler())
	defer s.Close()
	return &tls.Config{Certificates: s.TLS.Certificates}, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}

// listenWithFullBacklog listens on addr and fills the accept queue, so that the kernel drops
// further SYN packets.
func listenWithFullBacklog(t *testing.T, addr string) {
	t.Helper()
	to, err := net.ResolveTCPAddr("tcp4", addr)
	require.NoError(t, err)
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, syscall.Close(fd)) })
	require.NoError(t, syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	// A child process that another test is starting keeps a closed listener open until its exec.
	testkit.Await(t, "the port is free", func() error {
		return syscall.Bind(fd, &syscall.SockaddrInet4{Port: to.Port, Addr: [4]byte(to.IP.To4())})
	})
	require.NoError(t, syscall.Listen(fd, 0))
	for range 8 {
		c, err := net.DialTimeout("tcp4", addr, 100*time.Millisecond)
		if err != nil {
			var late net.Error
			require.True(t, errors.As(err, &late) && late.Timeout(), "%v", err)
			return
		}
		t.Cleanup(func() { _ = c.Close() })
	}
	require.Fail(t, "the accept queue did not fill up")
}

// connections lists the node's TCP connections to the proxy. It returns nil if /proc is
// unavailable.
func (c *stopCase) connections() []string {
	c.t.Helper()
	own, err := socketInodes(c.node.Process().Pid())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	require.NoError(c.t, err)
	to, err := net.ResolveTCPAddr("tcp4", c.proxy.Addr())
	require.NoError(c.t, err)
	f, err := os.Open("/proc/net/tcp")
	require.NoError(c.t, err)
	defer f.Close()
	out := map[string]string{} // Key by local address, because /proc can list a socket twice.
	for lines := bufio.NewScanner(f); lines.Scan(); {
		fields := strings.Fields(lines.Text())
		if len(fields) < 10 || !own[fields[9]] {
			continue
		}
		_, port, _ := strings.Cut(fields[2], ":")
		if b, err := hex.DecodeString(port); err == nil && int(b[0])<<8|int(b[1]) == to.Port {
			out[fields[1]] = fmt.Sprintf("%s to %s in state %s", fields[1], fields[2], fields[3])
		}
	}
	return slices.Collect(maps.Values(out))
}

// socketInodes returns the inodes of a process's sockets.
func socketInodes(pid int) (map[string]bool, error) {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	out := map[string]bool{}
	for _, f := range files {
		to, err := os.Readlink(filepath.Join(dir, f.Name()))
		if err != nil {
			continue // The node closed the file descriptor after the directory was listed.
		}
		if inode, ok := strings.CutPrefix(to, "socket:["); ok {
			out[strings.TrimSuffix(inode, "]")] = true
		}
	}
	return out, nil
}
