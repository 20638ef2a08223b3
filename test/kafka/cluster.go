package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka/proc"
)

const (
	// startTimeout is generous because JVMs start slowly on a loaded machine.
	startTimeout = 4 * time.Minute
	// stopGrace is how long a broker may take to shut down before it is killed.
	stopGrace = time.Minute
	// clientConfig is the file with which tools connect to a secure cluster.
	clientConfig = "client.properties"
)

// OtherClusterID is an [Options].ClusterID that differs from the default.
const OtherClusterID = "kagamiTestCluster0001w"

// Options configures a cluster. The zero value selects a single broker of release [Latest].
type Options struct {
	Version    Version
	Brokers    int               // number of brokers, whose ids start at 1; defaults to 1
	Properties map[string]string // broker configs that override the fixture's defaults
	// Listeners lists additional listeners as NAME://host:port. It requires a single-broker
	// cluster.
	Listeners []string
	// Advertised overrides the advertised host:port of listeners, keyed by listener name.
	Advertised map[string]string
	ClusterID  string // defaults to a fixed id; ZooKeeper clusters ignore it
	// BrokerProperties, if set, returns additional configs for one broker.
	BrokerProperties func(id int) map[string]string
	// EditProperties, if set, may change all configs of one broker, for example to add a proxied listener.
	EditProperties func(id int, properties map[string]string)
	JVMFlags       []string // extra options for the java command
	HeapMB         int      // maximum heap per broker; defaults to 384
	Dir            string   // existing directory for data and logs; defaults to a temporary one
	// Secure makes every listener use SASL_SSL with PLAIN and enables ACLs. It requires KRaft and
	// [Start]. See [Cluster.Security].
	Secure bool
	// ClientOptions are added to those of [Cluster.Client], for example a login that EditProperties requires.
	ClientOptions []kgo.Opt
	// Stopped formats the storage but starts no broker. See [Cluster.Command].
	Stopped bool

	security *Security
}

func (o Options) withDefaults() Options {
	if o.Version == "" {
		o.Version = Latest
	}
	if o.Brokers == 0 {
		o.Brokers = 1
	}
	if o.ClusterID == "" {
		o.ClusterID = "kagamiTestCluster0000w"
	}
	if o.HeapMB == 0 {
		o.HeapMB = 384
	}
	return o
}

// Cluster is a running Apache Kafka cluster. It is safe for concurrent use as long as
// concurrent calls address different brokers.
type Cluster struct {
	opts      Options
	dir       string
	ownDir    bool
	classPath string

	// classList, if set, is the file in which broker 1's JVM lists the classes that it loads. The
	// list is used to build a class archive, which speeds up later JVM starts.
	classList string
	zkPort    int
	zk        *proc.Process

	mu      sync.Mutex
	brokers map[int]*broker
}

type broker struct {
	id             int
	port           int
	controllerPort int // zero if the node is not a controller
	process        *proc.Process
}

// Start starts a cluster for the duration of a test. If the test fails, it prints the last
// lines of each broker's log.
func Start(tb testing.TB, opts Options) *Cluster {
	tb.Helper()
	Require(tb, opts.withDefaults().Version)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if opts.Secure {
		opts.security = newSecurity(tb)
	}
	c, err := New(ctx, opts)
	if err != nil {
		tb.Fatalf("start Kafka: %v", err)
	}
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Log(c.LogTail(40))
		}
		if err := c.Close(); err != nil {
			tb.Errorf("stop Kafka: %v", err)
		}
	})
	return c
}

// New starts a cluster and waits until all brokers have registered. The caller must call
// [Cluster.Close].
func New(ctx context.Context, opts Options) (_ *Cluster, err error) {
	opts = opts.withDefaults()
	if opts.Secure && (opts.security == nil || opts.Version.usesZooKeeper()) {
		return nil, errors.New("a secure cluster requires kafka.Start and a KRaft release")
	}
	c := &Cluster{opts: opts, dir: opts.Dir, brokers: map[int]*broker{}}
	if c.classPath, err = ClassPath(ctx, opts.Version); err != nil {
		return nil, err
	}
	if c.dir == "" {
		if c.dir, err = os.MkdirTemp("", "kagami-kafka-"); err != nil {
			return nil, fmt.Errorf("create cluster directory: %w", err)
		}
		c.ownDir = true
	}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("%w\n%s", err, c.LogTail(30)), c.Close())
		}
	}()
	if err := c.writeConfigs(); err != nil {
		return nil, err
	}
	if opts.Version.usesZooKeeper() {
		if err := c.startZooKeeper(); err != nil {
			return nil, err
		}
	} else if err := c.formatStorage(ctx); err != nil {
		return nil, err
	}
	if opts.Stopped {
		return c, nil
	}
	if opts.Version == Latest && !isFile(classArchive(c.classPath)) && !archiveClaimed.Swap(true) {
		c.classList = c.path("classes.list")
	}
	for _, id := range c.IDs() {
		if err := c.launchBroker(id); err != nil {
			return nil, err
		}
	}
	if err := c.awaitReady(ctx, c.IDs(), opts.Brokers); err != nil {
		return nil, err
	}
	if c.classList != "" {
		// Ignore errors, because the class archive only speeds up JVM startup.
		_ = buildClassArchive(ctx, c.classPath, c.classList)
		c.classList = ""
	}
	return c, nil
}

// writeConfigs allocates ports and writes the configuration files.
func (c *Cluster) writeConfigs() error {
	ports, err := proc.Ports(2*c.opts.Brokers + 1)
	if err != nil {
		return err
	}
	c.zkPort = ports[0]
	for i := range c.opts.Brokers {
		b := &broker{id: i + 1, port: ports[1+2*i]}
		// A quorum of two cannot survive the loss of either node, so a two-broker cluster has one
		// controller.
		if !c.opts.Version.usesZooKeeper() && (i == 0 || c.opts.Brokers >= 3) {
			b.controllerPort = ports[2+2*i]
		}
		c.brokers[b.id] = b
	}
	if err := os.WriteFile(c.path("log4j.properties"), []byte(log4jProperties), 0o644); err != nil {
		return fmt.Errorf("write log settings: %w", err)
	}
	if s := c.Security(); s != nil {
		if err := os.WriteFile(c.path(clientConfig), renderProperties(s.ClientProperties(s.Broker)),
			0o600); err != nil {
			return fmt.Errorf("write client settings: %w", err)
		}
	}
	for _, id := range c.IDs() {
		if err := os.WriteFile(c.brokerConfig(id), c.properties(id), 0o644); err != nil {
			return fmt.Errorf("write settings of broker %d: %w", id, err)
		}
	}
	return nil
}

func (c *Cluster) path(name string) string { return filepath.Join(c.dir, name) }

func (c *Cluster) brokerConfig(id int) string { return c.path(fmt.Sprintf("broker-%d.properties", id)) }

func (c *Cluster) javaArgs(class string, heapMB int, args ...string) []string {
	all := append(jvmFlags(c.classPath, c.opts.JVMFlags...),
		fmt.Sprintf("-Xmx%dm", heapMB), "-Xms64m", "-Djava.awt.headless=true",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=info", "-Dorg.slf4j.simpleLogger.showDateTime=true",
		"-Dlog4j.configuration=file:"+c.path("log4j.properties"), "-Dzookeeper.admin.enableServer=false",
		"-cp", c.classPath, class,
	)
	return append(all, args...)
}

func (c *Cluster) startJVM(name, class string, heapMB int, args ...string) (*proc.Process, error) {
	all := c.javaArgs(class, heapMB, args...)
	if name == "broker-1" && c.classList != "" {
		all = slices.Insert(all, 0, "-XX:DumpLoadedClassList="+c.classList)
	}
	return proc.Start(proc.Spec{Name: name, Path: "java", Args: all, Log: c.path(name + ".log")})
}

// Command returns a shell command that runs a broker in the foreground.
func (c *Cluster) Command(id int) string {
	words := []string{"java"}
	for _, arg := range c.javaArgs("kafka.Kafka", c.opts.HeapMB, c.brokerConfig(id)) {
		words = append(words, "'"+strings.ReplaceAll(arg, "'", `'\''`)+"'")
	}
	return strings.Join(words, " ")
}

func (c *Cluster) startZooKeeper() (err error) {
	const heapMB = 128
	c.zk, err = c.startJVM("zookeeper", "org.apache.zookeeper.server.ZooKeeperServerMain", heapMB, fmt.Sprint(c.zkPort),
		c.path("zookeeper"))
	return err
}

// formatStorage runs kafka-storage to format each node's KRaft storage.
func (c *Cluster) formatStorage(ctx context.Context) error {
	for _, id := range c.IDs() {
		const heapMB = 128
		p, err := c.startJVM(fmt.Sprintf("format-%d", id), "kafka.tools.StorageTool", heapMB,
			"format", "-t", c.opts.ClusterID, "-c", c.brokerConfig(id))
		if err != nil {
			return err
		}
		select {
		case <-p.Done():
		case <-ctx.Done():
			return errors.Join(fmt.Errorf("format storage of broker %d: %w", id, context.Cause(ctx)), p.Kill())
		}
		if err := p.Err(); err != nil {
			return fmt.Errorf("format storage of broker %d: %w\n%s", id, err, p.Tail(20))
		}
	}
	return nil
}

func (c *Cluster) launchBroker(id int) error {
	p, err := c.startJVM(fmt.Sprintf("broker-%d", id), "kafka.Kafka", c.opts.HeapMB, c.brokerConfig(id))
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.brokers[id].process = p
	return nil
}

// Version returns the cluster's Kafka release.
func (c *Cluster) Version() Version { return c.opts.Version }

// IDs returns all broker ids in order, including those of stopped brokers.
func (c *Cluster) IDs() []int { return slices.Sorted(maps.Keys(c.brokers)) }

// Addr returns a broker's host:port.
func (c *Cluster) Addr(id int) string { return proc.Addr(c.brokers[id].port) }

// Bootstrap returns the addresses of all brokers, separated by commas.
func (c *Cluster) Bootstrap() string { return strings.Join(c.Seeds(), ",") }

// Seeds returns the addresses of all brokers, for kgo.SeedBrokers.
func (c *Cluster) Seeds() []string {
	var seeds []string
	for _, id := range c.IDs() {
		seeds = append(seeds, c.Addr(id))
	}
	return seeds
}

// Controllers returns the addresses of all controller listeners, in the order of their node ids.
func (c *Cluster) Controllers() []string {
	var addrs []string
	for _, id := range c.IDs() {
		if port := c.brokers[id].controllerPort; port != 0 {
			addrs = append(addrs, proc.Addr(port))
		}
	}
	return addrs
}

// InterBrokerListener returns the name of the listener that both clients and brokers use.
func (c *Cluster) InterBrokerListener() string {
	if c.opts.Secure {
		return "SASL_SSL"
	}
	return "PLAINTEXT"
}

// LogDir returns a broker's log.dirs.
func (c *Cluster) LogDir(id int) string { return c.path(fmt.Sprintf("data-%d", id)) }

// Process returns a broker's JVM process.
func (c *Cluster) Process(id int) *proc.Process {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.brokers[id].process
}

// Stop shuts a broker down gracefully and waits for it to exit.
func (c *Cluster) Stop(id int) error { return c.Process(id).Stop(stopGrace) }

// Kill sends SIGKILL to a broker and waits for it to exit.
func (c *Cluster) Kill(id int) error { return c.Process(id).Kill() }

// Restart starts a broker again with the same port and data, and waits until it serves
// requests. It stops a running broker first.
func (c *Cluster) Restart(ctx context.Context, id int) error {
	if c.Process(id).Running() {
		if err := c.Stop(id); err != nil {
			return err
		}
	}
	if err := c.launchBroker(id); err != nil {
		return err
	}
	return c.awaitReady(ctx, []int{id}, 1)
}

// Rebuild replaces a KRaft cluster with an empty one that has the same addresses, settings and cluster ID.
func (c *Cluster) Rebuild(ctx context.Context) error {
	for _, id := range c.IDs() {
		if err := errors.Join(c.Kill(id), os.RemoveAll(c.LogDir(id))); err != nil {
			return err
		}
	}
	if err := c.formatStorage(ctx); err != nil {
		return err
	}
	for _, id := range c.IDs() {
		if err := c.launchBroker(id); err != nil {
			return err
		}
	}
	return c.awaitReady(ctx, c.IDs(), c.opts.Brokers)
}

// UseRelease makes brokers start with another release from now on. No other call may run at the same time.
func (c *Cluster) UseRelease(ctx context.Context, v Version) (err error) {
	c.opts.Version = v
	c.classPath, err = ClassPath(ctx, v)
	return err
}

// LogTail returns the last lines of each broker's log.
func (c *Cluster) LogTail(lines int) string {
	var out strings.Builder
	for _, id := range c.IDs() {
		if p := c.Process(id); p != nil {
			fmt.Fprintf(&out, "--- %s (Kafka %s):\n%s\n", p.Name(), c.opts.Version, p.Tail(lines))
		}
	}
	return out.String()
}

// Close kills all processes and removes the temporary directory. It is idempotent.
func (c *Cluster) Close() error {
	var errs []error
	for _, id := range c.IDs() {
		if p := c.Process(id); p != nil {
			errs = append(errs, p.Kill())
		}
	}
	if c.zk != nil {
		errs = append(errs, c.zk.Kill())
	}
	if c.ownDir {
		errs = append(errs, os.RemoveAll(c.dir))
	}
	return errors.Join(errs...)
}
