package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"kagami/client"
	"kagami/test/kafka/proc"
)

// ClusterOptions configures a Kagami cluster.
type ClusterOptions struct {
	Nodes      int               // number of nodes; defaults to 3
	Properties map[string]string // server properties that are set on every node
	Dir        string            // parent of the nodes' directories; required by PrepareCluster
	Program    string            // server binary; built from source by default
	// Net, if set, puts each node in a network namespace. Otherwise nodes connect through proxies.
	Net *Namespaces
	// Env, if set, returns extra environment variables for the node in dir.
	Env func(dir string) []string
	// Listeners, if set, returns a node's additional listeners as NAME://host:port.
	Listeners func(id int) []string
	// Alone configures each node as a standalone server without peers, and leaves starting the
	// nodes to the test. [Cluster.Join] adds the peers later.
	Alone bool
	// Direct connects the nodes without proxies, which saves CPU time but rules out [Cluster.Isolate].
	Direct bool
	// DefaultTimers keeps the mirrors' default refresh interval and backoffs, which the harness
	// otherwise shortens.
	DefaultTimers bool
	// DiskBytes, if set, makes [StartCluster] call [Cluster.MountDisks] with this size.
	DiskBytes int64
}

// Cluster is a set of Kagami nodes with ids starting at 1. Traffic between nodes passes
// through proxies, so a test can isolate a node from its peers while clients still reach it.
type Cluster struct {
	nodes  map[int]*Node
	routes map[int]int // port of each node's NATS server (cluster.listen), by node id
	bulk   map[int]int // port for record batches (cluster.replication.listen), by node id
	// Proxies for the traffic between nodes; nil if the nodes connect directly or run in network namespaces.
	proxies *PeerNetwork
	net     *Namespaces   // the nodes' network namespaces; nil if the nodes connect through proxies
	disks   map[int]*Disk // by node id; nil unless MountDisks was called
}

// PrepareCluster configures the nodes without starting them. The caller must close the
// cluster.
func PrepareCluster(opts ClusterOptions) (*Cluster, error) {
	if opts.Nodes == 0 {
		opts.Nodes = 3
	}
	c := &Cluster{nodes: map[int]*Node{}, routes: map[int]int{}, bulk: map[int]int{}, net: opts.Net}
	ports, err := proc.Ports(2 * opts.Nodes)
	if err != nil {
		return nil, err
	}
	targets := map[string]int{}
	for i := range opts.Nodes {
		id := i + 1
		c.routes[id] = ports[2*i]
		c.bulk[id] = ports[2*i+1]
		targets[proc.Addr(c.routes[id])], targets[proc.Addr(c.bulk[id])] = id, id
	}
	if c.net == nil && !opts.Direct {
		if c.proxies, err = NewPeerNetwork(targets); err != nil {
			return nil, err
		}
	}
	for id := range c.routes {
		dir := filepath.Join(opts.Dir, fmt.Sprintf("node-%d", id))
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return nil, fmt.Errorf("create directory of node %d: %w", id, err)
		}
		props := map[string]string{"node.id": fmt.Sprint(id)}
		maps.Copy(props, opts.Properties)
		maps.Copy(props, propertiesFromEnv())
		if !opts.Alone {
			maps.Copy(props, c.peerProperties(id))
		}
		node := NodeOptions{Dir: dir, Properties: props, Program: opts.Program, DefaultTimers: opts.DefaultTimers}
		if opts.Env != nil {
			node.Env = opts.Env(dir)
		}
		if opts.Listeners != nil {
			node.Listeners = opts.Listeners(id)
		}
		if err := c.configureNamespace(&node, id); err != nil {
			return nil, err
		}
		if c.nodes[id], err = PrepareNode(node); err != nil {
			c.closeProxies()
			return nil, err
		}
	}
	return c, nil
}

// propertiesFromEnv parses KAGAMI_CLUSTER_PROPERTIES=key=value,key=value, which overrides
// properties on all nodes.
func propertiesFromEnv() map[string]string {
	out := map[string]string{}
	for pair := range strings.SplitSeq(os.Getenv("KAGAMI_CLUSTER_PROPERTIES"), ",") {
		if key, value, ok := strings.Cut(pair, "="); ok {
			out[key] = value
		}
	}
	return out
}

// configureNamespace configures a node for its network namespace, if it has one.
func (c *Cluster) configureNamespace(node *NodeOptions, id int) (err error) {
	if c.net == nil {
		return nil
	}
	if node.Program == "" {
		if node.Program, err = Program("kagami"); err != nil {
			return err
		}
	}
	node.Host = c.net.Addr(id)
	// Listening on a non-loopback address requires a password and explicit permission to run
	// without TLS.
	maps.Copy(node.Properties, map[string]string{
		"cluster.user": "nodes", "cluster.password": "secret-of-the-nodes", "cluster.allow.clear": "true",
		"kagami.admin.allow.clear": "true", "kagami.admin.allow.anonymous": "true",
	})
	node.Program, err = c.net.Program(id, node.Program)
	return err
}

// Isolate disconnects a node from its peers. If the cluster runs in network namespaces, clients
// cannot reach the node either.
func (c *Cluster) Isolate(id int) error {
	if c.net != nil {
		return c.net.Isolate(id)
	}
	c.proxies.Isolate(id)
	return nil
}

// Reconnect restores an isolated node's connectivity.
func (c *Cluster) Reconnect(id int) error {
	if c.net != nil {
		return c.net.Reconnect(id)
	}
	c.proxies.Reconnect(id)
	return nil
}

// Cut blocks the traffic between two nodes, both of which still reach all others. It needs the proxies.
func (c *Cluster) Cut(a, b int) { c.proxies.Cut(a, b) }

// Mend restores the link between two nodes.
func (c *Cluster) Mend(a, b int) { c.proxies.Mend(a, b) }

func (c *Cluster) closeProxies() {
	if c.proxies != nil {
		c.proxies.Close()
	}
}

// peerAddresses returns the listen address and advertised address of one of a node's inter-node ports.
func (c *Cluster) peerAddresses(id, port int) (listen, advertised string) {
	if c.net != nil {
		at := net.JoinHostPort(c.net.Addr(id), strconv.Itoa(port))
		return at, at
	}
	listen = proc.Addr(port)
	if c.proxies == nil {
		return listen, listen
	}
	return listen, c.proxies.Addr(listen)
}

// peerProperties returns the properties that make a node a cluster member.
func (c *Cluster) peerProperties(id int, members ...int) map[string]string {
	if members == nil {
		members = slices.Sorted(maps.Keys(c.routes))
	}
	var peers []string
	for _, other := range members {
		_, at := c.peerAddresses(other, c.routes[other])
		peers = append(peers, fmt.Sprintf("%d@%s", other, at))
	}
	listen, advertised := c.peerAddresses(id, c.routes[id])
	bulkListen, bulkAdvertised := c.peerAddresses(id, c.bulk[id])
	return map[string]string{
		"cluster.peers": strings.Join(peers, ","), "cluster.listen": listen, "cluster.advertised.listen": advertised,
		"cluster.replication.listen": bulkListen, "cluster.replication.advertised.listen": bulkAdvertised,
	}
}

// Join adds the peer list to a standalone node's configuration. It takes effect at the next
// start. The list has the given members, by default all nodes.
func (c *Cluster) Join(id int, members ...int) error {
	return c.nodes[id].Configure(c.peerProperties(id, members...))
}

// StartCluster runs a cluster for the duration of a test and waits until all nodes are ready.
func StartCluster(tb testing.TB, opts ClusterOptions) *Cluster {
	tb.Helper()
	if opts.Dir == "" {
		opts.Dir = tb.TempDir()
	}
	c, err := PrepareCluster(opts)
	if err != nil {
		tb.Fatalf("prepare cluster: %v", err)
	}
	tb.Cleanup(func() {
		c.showLogs(tb)
		if err := c.Close(); err != nil {
			tb.Errorf("stop cluster: %v", err)
		}
	})
	if opts.DiskBytes > 0 {
		if err := c.MountDisks(opts.DiskBytes); err != nil {
			tb.Fatalf("mount disks: %v", err)
		}
	}
	if opts.Alone {
		return c
	}
	ctx, cancel := context.WithTimeout(context.Background(), nodeStartTimeout)
	defer cancel()
	if err := c.Start(ctx, c.IDs()...); err != nil {
		tb.Fatalf("start cluster: %v", err)
	}
	return c
}

// showLogs prints the last log lines of each node if the test failed. If KAGAMI_CLUSTER_LOGS
// names a directory, it always saves the full logs there.
func (c *Cluster) showLogs(tb testing.TB) {
	tb.Helper()
	for _, id := range c.IDs() {
		if c.nodes[id].process == nil {
			continue
		}
		if tb.Failed() {
			tb.Logf("--- node %d:\n%s", id, c.nodes[id].process.Tail(40))
		}
		if dir := os.Getenv("KAGAMI_CLUSTER_LOGS"); dir != "" {
			name := filepath.Join(dir, fmt.Sprintf("%s-node-%d.log", strings.ReplaceAll(tb.Name(), "/", "_"), id))
			if err := os.WriteFile(name, []byte(c.nodes[id].process.Log()), 0o644); err != nil {
				tb.Logf("save log: %v", err)
			}
		}
	}
}

// IDs returns the node ids in order.
func (c *Cluster) IDs() []int { return slices.Sorted(maps.Keys(c.nodes)) }

// Others returns all node ids except id.
func (c *Cluster) Others(id int) []int {
	return slices.DeleteFunc(c.IDs(), func(other int) bool { return other == id })
}

// Node returns the node with the given id.
func (c *Cluster) Node(id int) *Node { return c.nodes[id] }

// Bootstrap returns the Kafka addresses of all nodes, including stopped ones.
func (c *Cluster) Bootstrap() string { return c.BootstrapOf(c.IDs()...) }

// BootstrapOf returns the Kafka addresses of the given nodes.
func (c *Cluster) BootstrapOf(ids ...int) string {
	var all []string
	for _, id := range ids {
		all = append(all, c.nodes[id].Bootstrap())
	}
	return strings.Join(all, ",")
}

// Start starts nodes concurrently and waits until they are ready.
func (c *Cluster) Start(ctx context.Context, ids ...int) error {
	var g errgroup.Group
	for _, id := range ids {
		g.Go(func() error {
			if err := c.nodes[id].Start(ctx); err != nil {
				return fmt.Errorf("node %d: %w", id, err)
			}
			return nil
		})
	}
	return g.Wait()
}

// Pause suspends a node with SIGSTOP.
func (c *Cluster) Pause(id int) error { return c.nodes[id].process.Signal(syscall.SIGSTOP) }

// Continue resumes a paused node with SIGCONT.
func (c *Cluster) Continue(id int) error { return c.nodes[id].process.Signal(syscall.SIGCONT) }

// Close kills all nodes and deletes their disks. It is idempotent.
func (c *Cluster) Close() error {
	errs := []error{c.HealDisks()} // A process cannot exit while it waits for its disk.
	for _, id := range c.IDs() {
		errs = append(errs, c.nodes[id].Close())
	}
	c.closeProxies()
	return errors.Join(append(errs, c.closeDisks())...)
}

// Running returns the ids of the nodes that have a live process, including paused ones.
func (c *Cluster) Running() []int {
	return slices.DeleteFunc(c.IDs(), func(id int) bool { p := c.nodes[id].process; return p == nil || !p.Running() })
}

// Admin returns a client for the KIP-1279 APIs. The caller must close it.
func (c *Cluster) Admin() (*client.Client, error) { return c.AdminOf(c.IDs()...) }

// AdminOf is like Admin but bootstraps from the given nodes only.
func (c *Cluster) AdminOf(ids ...int) (*client.Client, error) {
	return client.New(kgo.SeedBrokers(strings.Split(c.BootstrapOf(ids...), ",")...))
}

// Side returns a client that reads the cluster's logs and offsets, to compare them with another
// cluster's. The caller must close it.
func (c *Cluster) Side() (*Side, error) { return NewSide("B", c.Bootstrap()) }

// CheckJournalSpread returns an error unless each of the given number of nodes stores exactly one data
// shard of the journal.
func (n *Node) CheckJournalSpread(ctx context.Context, nodes int) error {
	rows, err := n.Query(ctx, "journal")
	copies := 0
	holders := map[any]bool{}
	for _, row := range rows {
		current, _ := row["current"].([]any)
		if row["shard"] != "meta" {
			for _, id := range current {
				copies = copies + 1
				holders[id] = true
			}
		}
	}
	if err == nil && (copies != nodes || len(holders) != nodes) {
		err = fmt.Errorf("the journal is not spread over %d nodes: %v", nodes, rows)
	}
	return err
}
