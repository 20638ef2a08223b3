package cli

import (
	"bufio"
	"bytes"
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/cmd/internal/demo"
	"kagami/cmd/internal/kafkacli"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// childEnv makes the test binary run main instead of the tests.
const childEnv = "KAGAMI_TEST_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		Main(nil)
		return
	}
	os.Exit(m.Run())
}

// runKagami runs the kagami command in this process.
func runKagami(t *testing.T, args ...string) (code int, out, errs string) {
	t.Helper()
	var stdout, stderr testkit.Output
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	code = run(ctx, args, &stdout, &stderr)
	return code, stdout.String(), stderr.String()
}

// runMirrorsTool runs kafka-cluster-mirrors against a node.
func runMirrorsTool(t *testing.T, n *nodetest.Node, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = kafkacli.ClusterMirrors(t.Context(), append([]string{"--bootstrap-server", n.Kafka(), "--mirror", "m"},
		args...), kafkacli.Streams{Out: &out, Err: &errs})
	return code, out.String(), errs.String()
}

// child is a node that runs in a separate process.
type child struct {
	cmd          *exec.Cmd
	kafka, admin string
	exited       chan error
	errs         *bytes.Buffer // stderr; complete once the process has exited
}

func startChild(t *testing.T, dir string, more ...string) *child {
	t.Helper()
	args := []string{"server"}
	for _, o := range nodetest.Settings(dir, more...) {
		args = append(args, "--set", o)
	}
	c := &child{cmd: exec.Command(os.Args[0], args...), exited: make(chan error, 1), errs: &bytes.Buffer{}}
	c.cmd.Env = append(os.Environ(), childEnv+"=1")
	c.cmd.SysProcAttr = demo.ChildAttr()
	c.cmd.Stderr = c.errs
	out, err := c.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, c.cmd.Start())
	lines := bufio.NewScanner(out)
	for c.admin == "" && lines.Scan() {
		if _, addr, ok := strings.Cut(lines.Text(), "PLAINTEXT at "); ok {
			c.kafka = addr
		}
		if _, rest, ok := strings.Cut(lines.Text(), "admin at http://"); ok {
			c.admin, _, _ = strings.Cut(rest, ",")
		}
	}
	go func() { c.exited <- c.cmd.Wait() }()
	t.Cleanup(func() { _ = c.cmd.Process.Kill(); c.exited <- <-c.exited })
	if c.admin == "" {
		c.exited <- <-c.exited
		t.Fatalf("the child didn't start: %s", c.errs)
	}
	return c
}
