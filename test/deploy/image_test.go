//go:build deploy

package deploy

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

const (
	imageName    = "localhost/kagami:test"
	imageVersion = "v0.0.0-image"
)

// The subtests share one image, because building it takes longer than running them.
func TestImage(t *testing.T) {
	p := newPodman(t)
	build := exec.CommandContext(t.Context(), "make", "-C", "../..", "image", "BIN="+t.TempDir(),
		"CONTAINER=podman "+strings.Join(p.options, " "), "IMAGE="+imageName, "VERSION="+imageVersion)
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)

	t.Run("node is confined and keeps its records", func(t *testing.T) { testSingleContainer(t, p) })
	t.Run("cluster mirrors and fails over", func(t *testing.T) { testContainerCluster(t, p) })
}

func testSingleContainer(t *testing.T, p podman) {
	t.Helper()
	n := p.newNode(t, "single")
	n.start(t)
	n.awaitReady(t)
	require.Equal(t, []string{"USER", "GROUP", "kagami", "kagami"},
		strings.Fields(p.must(t, "top", n.name, "user", "group")))
	require.Contains(t, n.must(t, "kagami version"), imageVersion)
	// Everyone may write to /tmp, so only the read-only mount can cause this error.
	_, err := n.exec(t, "", "kagami man /tmp/man")
	require.ErrorContains(t, err, "read-only file system")
	require.Contains(t, p.must(t, "cp", n.name+":/etc/ssl/certs/ca-certificates.crt", "-"), "BEGIN CERTIFICATE")
	require.Contains(t, p.must(t, "cp", n.name+":/usr/share/doc/kagami/THIRD-PARTY-NOTICES.txt", "-"), "The Go Authors")

	n.must(t, "kagami topic create orders --partitions 1 --config retention.ms=86400000")
	n.produce(t, "apple\nbanana\n")
	for _, suffix := range []string{"", ".sh"} {
		server := suffix + " --bootstrap-server " + n.kafka
		require.Contains(t, n.must(t, "kafka-configs"+server+" --describe --entity-type topics --entity-name orders"),
			"retention.ms=86400000")
		n.must(t, "kafka-cluster-mirrors"+server+" --list")
		require.Contains(t, n.must(t, "kafka-acls"+suffix+" --help"), "--allow-principal")
		require.Contains(t, n.must(t, "kafka-dump-log"+suffix+" --help"), "--files")
	}

	// A new container has only the volume in common with the old one.
	n.stop(t)
	p.must(t, "rm", n.name)
	n.start(t)
	n.awaitReady(t)
	require.Equal(t, "0 0 apple\n0 1 banana\n", n.must(t, "kagami topic consume orders"))
	n.stop(t)
}

func testContainerCluster(t *testing.T, p podman) {
	t.Helper()
	source := p.newNode(t, "source")
	source.start(t)
	source.awaitReady(t)
	source.must(t, "kagami topic create orders --partitions 1")
	source.produce(t, "apple\nbanana\ncherry\n")
	require.Equal(t, "0 0 apple\n0 1 banana\n", source.must(t, "kagami topic consume orders --group billing --count 2"))

	nodes := []*imageNode{p.newNode(t, "node1"), p.newNode(t, "node2"), p.newNode(t, "node3")}
	var peers []string
	for i, n := range nodes {
		peers = append(peers, fmt.Sprintf("%d@%s", i+1, n.peer))
	}
	for i, n := range nodes {
		n.start(t, fmt.Sprint("KAGAMI_NODE_ID=", i+1), "KAGAMI_CLUSTER_PEERS="+strings.Join(peers, ","),
			"KAGAMI_CLUSTER_LISTEN="+n.peer, "KAGAMI_MIRROR_FROM="+source.kafka)
	}
	for _, n := range nodes {
		n.awaitReady(t)
	}
	nodes[0].await(t, "kagami status", "is protected")
	nodes[0].await(t, "kagami group lag billing", "orders")

	p.must(t, "kill", source.name)
	require.Equal(t, "137\n", p.must(t, "wait", source.name))
	nodes[0].must(t, "kagami failover --yes")
	nodes[1].produce(t, "date\n")
	// A failover skips offsets that the lost source may have used, so the new record's offset is not 3.
	const rest = `0 2 cherry\n0 \d+ date\n$`
	require.Regexp(t, `^0 0 apple\n0 1 banana\n`+rest, nodes[2].must(t, "kagami topic consume orders --count 4"))
	require.Regexp(t, "^"+rest, nodes[2].must(t, "kagami topic consume orders --group billing --count 2"))
	// The last node stops without a quorum.
	for _, n := range nodes {
		n.stop(t)
	}
}

// podman runs Podman with its own storage, so that a test does not touch the user's images and containers.
type podman struct{ options []string }

func newPodman(t *testing.T) podman {
	t.Helper()
	for _, program := range []string{"podman", "runc"} {
		_, err := exec.LookPath(program)
		if err != nil && os.Getenv("CI") != "true" {
			t.Skipf("the test of the image needs podman and runc: %v", err)
		}
		require.NoError(t, err)
	}
	// Podman limits the runroot to 50 characters, so the test's name must be short.
	dir := t.TempDir()
	// These drivers need neither overlay mounts nor systemd, so they also work inside a container.
	p := podman{[]string{
		"--root", filepath.Join(dir, "root"), "--runroot", filepath.Join(dir, "run"),
		"--tmpdir", filepath.Join(dir, "tmp"),
		"--storage-driver", "vfs", "--runtime", "runc", "--cgroup-manager", "cgroupfs", "--events-backend", "none",
	}}
	t.Cleanup(func() {
		// Without root, only Podman can delete the files of the image's user.
		p.must(t, "volume", "rm", "--all", "--force")
		p.must(t, "rmi", "--all", "--force")
	})
	return p
}

// run returns Podman's standard output. It also works in a cleanup function.
func (p podman) run(t *testing.T, input string, args ...string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 2*testkit.Timeout)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "podman", slices.Concat(p.options, args)...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("podman %s: %w: %s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return string(out), err
}

func (p podman) must(t *testing.T, args ...string) string {
	t.Helper()
	out, err := p.run(t, "", args...)
	require.NoError(t, err)
	return out
}

// imageNode is a node in a container on the host's network. Its volume has the container's name.
type imageNode struct {
	podman                   podman
	name, kafka, admin, peer string
}

func (p podman) newNode(t *testing.T, name string) *imageNode {
	t.Helper()
	ports, err := proc.Ports(3)
	require.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			log, err := exec.Command("podman",
				slices.Concat(p.options, []string{"logs", "--tail", "40", name})...).CombinedOutput()
			t.Logf("log of %s (error: %v):\n%s", name, err, log)
		}
		p.must(t, "rm", "--force", "--ignore", "--time", "0", name)
	})
	return &imageNode{p, name, proc.Addr(ports[0]), proc.Addr(ports[1]), proc.Addr(ports[2])}
}

// start runs the image's default command with the restrictions of the Helm chart.
func (n *imageNode) start(t *testing.T, environment ...string) {
	t.Helper()
	args := []string{
		"run", "--detach", "--name", n.name, "--pull", "never", "--network", "host", "--log-driver", "k8s-file",
		"--read-only", "--read-only-tmpfs=false", "--cap-drop", "all", "--security-opt", "no-new-privileges",
		"--volume", n.name + ":/var/lib/kagami",
		// Podman's default limits can exceed those that this process may grant.
		"--ulimit", "nofile=4096:4096", "--ulimit", "nproc=4096:4096",
	}
	for _, variable := range append(environment, "KAGAMI_LISTENERS=PLAINTEXT://"+n.kafka,
		"KAGAMI_ADMIN_LISTEN="+n.admin,
		"KAGAMI_BOOTSTRAP_SERVER="+n.kafka, "KAGAMI_ADMIN="+n.admin) {
		args = append(args, "--env", variable)
	}
	n.podman.must(t, append(args, imageName)...)
}

// stop sends SIGTERM. If Podman had to kill the node after the timeout, the exit code is 137.
func (n *imageNode) stop(t *testing.T) {
	t.Helper()
	n.podman.must(t, "stop", "--time", fmt.Sprint(testkit.Timeout.Seconds()), n.name)
	require.Equal(t, "0\n", n.podman.must(t, "wait", n.name), "exit code of %s", n.name)
}

func (n *imageNode) exec(t *testing.T, input, command string) (string, error) {
	t.Helper()
	return n.podman.run(t, input, append([]string{"exec", "--interactive", n.name}, strings.Fields(command)...)...)
}

func (n *imageNode) must(t *testing.T, command string) string {
	t.Helper()
	out, err := n.exec(t, "", command)
	require.NoError(t, err)
	return out
}

func (n *imageNode) produce(t *testing.T, lines string) {
	t.Helper()
	_, err := n.exec(t, lines, "kagami topic produce orders")
	require.NoError(t, err)
}

// await repeats a command until it succeeds and its output contains want.
func (n *imageNode) await(t *testing.T, command, want string) {
	t.Helper()
	testkit.Await(t, n.name+": "+command, func() error {
		out, err := n.exec(t, "", command)
		if err == nil && !strings.Contains(out, want) {
			return fmt.Errorf("the output lacks %q: %s", want, out)
		}
		return err
	})
}

func (n *imageNode) awaitReady(t *testing.T) {
	t.Helper()
	n.await(t, "kagami cluster wait --timeout 10s", "")
}
