package demo

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/config"
	"kagami/internal/ports"
)

var errNodeExited = errors.New("the process exited")

// nodeProcess is a Kagami node or a Kafka broker that runs as a child process.
type nodeProcess struct {
	name     string
	dir      string
	kafka    string // host:port of the node's Kafka listener
	admin    string
	settings []string // additional node configs, each as key=value
	command  string   // shell command that runs a Kafka broker; empty for a Kagami node
	cmd      *exec.Cmd
	exited   chan error
}

func newNodeProcess(name, base string) (*nodeProcess, error) {
	n := &nodeProcess{name: name, dir: filepath.Join(base, name)}
	var err error
	if n.kafka, err = ports.FreeAddr(); err != nil {
		return nil, err
	}
	if n.admin, err = ports.FreeAddr(); err != nil {
		return nil, err
	}
	return n, os.MkdirAll(n.dir, 0o755)
}

func (n *nodeProcess) dataDir() string { return filepath.Join(n.dir, "data") }

// start runs the node and waits until it is ready.
func (n *nodeProcess) start(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	out, err := os.OpenFile(filepath.Join(n.dir, "node.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("open log of node %s: %w", n.name, err)
	}
	defer func() { _ = out.Close() }() // the child process keeps its own descriptor for the log file
	args := []string{"server"}
	for _, setting := range append([]string{
		"log.dirs=" + n.dataDir(), "listeners=PLAINTEXT://" + n.kafka, "kagami.admin.listen=" + n.admin,
		"mirror.metadata.refresh.interval.ms=2000",
		"log.retention.check.interval.ms=30000",
	}, n.settings...) {
		args = append(args, "--set", setting)
	}
	n.cmd = exec.Command(self, args...)
	if n.command != "" {
		n.cmd = exec.Command("sh", "-c", "exec "+n.command)
	}
	// Inherited settings, such as KAGAMI_CLUSTER_PEERS, could connect the demo to a real cluster.
	n.cmd.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool {
		settings, _, err := config.FromEnvironment([]string{entry}, "")
		return len(settings) > 0 || err != nil
	})
	n.cmd.Stdout = out
	n.cmd.Stderr = out
	n.cmd.SysProcAttr = ChildAttr()
	if err := n.cmd.Start(); err != nil {
		return fmt.Errorf("start node %s: %w", n.name, err)
	}
	n.exited = make(chan error, 1)
	go func() { n.exited <- n.cmd.Wait() }()
	return n.waitUntilHealthy(ctx)
}

func (n *nodeProcess) waitUntilHealthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, 2*time.Minute,
		fmt.Errorf("node %s isn't up after 2 minutes, see %s", n.name, filepath.Join(n.dir, "node.log")))
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for !n.healthy(ctx) {
		select {
		case err := <-n.exited:
			n.exited <- err
			return fmt.Errorf("start node %s, see %s: %w",
				n.name, filepath.Join(n.dir, "node.log"), errors.Join(errNodeExited, err))
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
	return nil
}

func (n *nodeProcess) healthy(ctx context.Context) bool {
	if n.command != "" {
		cl, err := kgo.NewClient(kgo.SeedBrokers(n.kafka), kgo.RequestRetries(0))
		if err != nil {
			return false
		}
		defer cl.Close()
		meta, err := kadm.NewClient(cl).BrokerMetadata(ctx)
		return err == nil && len(meta.Brokers) > 0
	}
	probe, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.admin+"/healthz", nil)
	if err != nil {
		return false
	}
	resp, err := http.DefaultClient.Do(probe)
	return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
}

// kill sends SIGKILL and waits for the process to exit.
func (n *nodeProcess) kill() {
	if n.cmd == nil || n.cmd.Process == nil {
		return
	}
	_ = n.cmd.Process.Signal(syscall.SIGKILL) // the process may already have exited
	n.exited <- <-n.exited
}
