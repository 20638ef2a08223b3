package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// Namespaces connects nodes through Linux network namespaces on a private bridge. Unlike with
// [PeerNetwork], an isolated node is also unreachable for clients, and packets are dropped
// instead of delayed. It requires root and ip(8).
type Namespaces struct {
	name   string // bridge name, also the prefix of the namespace and link names
	prefix string // first three octets of all addresses
	wrap   string // directory for wrapper scripts
	ids    []int
}

const ipTimeout = 10 * time.Second

// NewNamespaces creates a namespace per node id. The directory must exist. The caller must
// close the result.
func NewNamespaces(dir string, ids ...int) (*Namespaces, error) {
	n := &Namespaces{
		name:   fmt.Sprintf("kg%04x", rand.IntN(1<<16)),
		prefix: fmt.Sprintf("10.%d.%d.", 100+rand.IntN(100), rand.IntN(250)),
		wrap:   dir,
		ids:    ids,
	}
	commands := []string{
		"link add " + n.name + " type bridge",
		"addr add " + n.Host() + "/24 dev " + n.name,
		"link set " + n.name + " up",
	}
	for _, id := range ids {
		ns := n.namespaceName(id)
		end := n.linkName(id)
		commands = append(commands,
			"netns add "+ns,
			"link add "+end+" type veth peer name eth0 netns "+ns,
			"link set "+end+" master "+n.name+" up",
			"-n "+ns+" addr add "+n.Addr(id)+"/24 dev eth0",
			"-n "+ns+" link set eth0 up",
			"-n "+ns+" link set lo up",
		)
	}
	for _, c := range commands {
		if err := runIP(c); err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	return n, nil
}

func (n *Namespaces) namespaceName(id int) string { return fmt.Sprintf("%s-%d", n.name, id) }
func (n *Namespaces) linkName(id int) string      { return fmt.Sprintf("%sv%d", n.name, id) }

// Host returns the address at which nodes reach the test process.
func (n *Namespaces) Host() string { return n.prefix + "254" }

// Addr returns a node's IP address.
func (n *Namespaces) Addr(id int) string { return fmt.Sprintf("%s%d", n.prefix, id) }

// Program writes a script that executes program in a node's namespace, and returns its path.
func (n *Namespaces) Program(id int, program string) (string, error) {
	path := filepath.Join(n.wrap, fmt.Sprintf("in-%d.sh", id))
	text := fmt.Sprintf("#!/bin/sh\nexec ip netns exec %s %s \"$@\"\n", n.namespaceName(id), program)
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		return "", fmt.Errorf("write start script: %w", err)
	}
	return path, nil
}

// Isolate takes a node's link down.
func (n *Namespaces) Isolate(id int) error { return runIP("link set " + n.linkName(id) + " down") }

// Reconnect brings a node's link up.
func (n *Namespaces) Reconnect(id int) error { return runIP("link set " + n.linkName(id) + " up") }

// Close deletes the namespaces and the bridge. It is idempotent.
func (n *Namespaces) Close() error {
	var errs []error
	for _, id := range n.ids {
		if _, err := os.Stat("/run/netns/" + n.namespaceName(id)); err == nil {
			errs = append(errs, runIP("netns del "+n.namespaceName(id)))
		}
	}
	if _, err := os.Stat("/sys/class/net/" + n.name); err == nil {
		errs = append(errs, runIP("link del "+n.name))
	}
	return errors.Join(errs...)
}

func runIP(command string) error {
	ctx, cancel := context.WithTimeout(context.Background(), ipTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "ip", strings.Fields(command)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("ip %s: %w: %s", command, err, strings.TrimSpace(string(out)))
	}
	return nil
}
