package bustest

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/messages"
)

// childEnv passes server options to a child process, which is the test binary run again.
const childEnv = "KAGAMI_TEST_CHILD_SERVER"

type childOptions struct {
	Node    messages.NodeID
	Cluster bus.ClusterOptions
}

// runChild is the main function of a child process. It returns when stdin is closed.
func runChild(text string, inChild ChildFunc) int {
	var o childOptions
	if err := json.Unmarshal([]byte(text), &o); err != nil {
		return 2
	}
	//nolint:forbidigo // test support code
	s, err := bus.OpenServer(context.Background(), bus.ServerOptions{
		Node:    o.Node,
		Cluster: &o.Cluster,
		Logger:  zap.NewNop(),
	})
	if err != nil {
		_, _ = os.Stdout.WriteString(err.Error() + "\n")
		return 1
	}
	defer s.Close()
	if inChild != nil {
		stop, err := inChild(s, o.Cluster)
		if err != nil {
			return 1
		}
		defer stop()
	}
	_, _ = os.Stdout.WriteString("ready\n")
	_, _ = io.Copy(io.Discard, os.Stdin)
	return 0
}

// Child is a server in a separate process, which tests can kill or suspend.
type Child struct {
	tb      testing.TB
	command *exec.Cmd
	Stdin   io.Closer
	stdout  *bufio.Reader
}

// StartChild runs a node's server in a separate process. The package's TestMain must call Main.
func (c *Cluster) StartChild(id messages.NodeID) *Child {
	c.tb.Helper()
	text, err := json.Marshal(childOptions{id, *c.Options(id).Cluster})
	require.NoError(c.tb, err)
	p := &Child{tb: c.tb, command: exec.Command(os.Args[0])} //nolint:gosec // runs the test binary itself
	p.command.Env = append(os.Environ(), childEnv+"="+string(text))
	stdin, err := p.command.StdinPipe()
	require.NoError(c.tb, err)
	p.Stdin = stdin
	stdout, err := p.command.StdoutPipe()
	require.NoError(c.tb, err)
	require.NoError(c.tb, p.command.Start())
	c.tb.Cleanup(p.Kill)
	p.stdout = bufio.NewReader(stdout)
	p.ExpectLine("ready")
	return p
}

// ExpectLine requires text to be the next line of the process's output.
func (c *Child) ExpectLine(text string) {
	c.tb.Helper()
	line, err := c.stdout.ReadString('\n')
	require.NoError(c.tb, err)
	require.Equal(c.tb, text+"\n", line)
}

// Signal sends a signal to the process.
func (c *Child) Signal(s syscall.Signal) {
	c.tb.Helper()
	require.NoError(c.tb, c.command.Process.Signal(s))
}

// Kill terminates the process with SIGKILL. It is idempotent.
func (c *Child) Kill() {
	if c.command.ProcessState != nil {
		return
	}
	_ = c.command.Process.Kill()
	_ = c.command.Wait()
	_ = c.Stdin.Close()
}

// ChildFunc starts additional components in a child process, using that process's NATS server.
type ChildFunc func(*bus.Server, bus.ClusterOptions) (stop func(), err error)

// Main is the TestMain of packages that start NATS servers or call StartChild. It runs the tests
// and checks for leaked goroutines. In a process started by StartChild, it instead runs a server
// and calls inChild, which may be nil.
func Main(m *testing.M, inChild ChildFunc) {
	if text := os.Getenv(childEnv); text != "" {
		os.Exit(runChild(text, inChild))
	}
	// Ignore the goroutines of a leak in nats-server: it does not close a file store that it opens
	// while it shuts down.
	const server = "github.com/nats-io/nats-server/v2/server"
	goleak.VerifyTestMain(m, goleak.IgnoreTopFunction(server+".(*fileStore).flushStreamStateLoop"),
		goleak.IgnoreTopFunction(server+"/ats.Register.func1"))
}
