//go:build bench

package bench

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/test/e2e"
	"kagami/test/kafka"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// system is a running cluster of Kagami or Apache Kafka.
type system struct {
	bootstrap string
	security  []kgo.Opt // what a client needs to connect to bootstrap
	side      *e2e.Side
	replicas  int
	processes []*proc.Process // the processes whose resource usage is measured
	nodes     []*e2e.Node     // empty for Apache Kafka
}

func connect(t *testing.T, bootstrap string, replicas int, security ...kgo.Opt) *system {
	t.Helper()
	side, err := e2e.NewSide(t.Name(), bootstrap, security...)
	require.NoError(t, err)
	t.Cleanup(side.Close)
	return &system{bootstrap: bootstrap, security: security, side: side, replicas: replicas}
}

func startNodes(t *testing.T, program string, count int, props map[string]string) *e2e.Cluster {
	t.Helper()
	return e2e.StartCluster(t, e2e.ClusterOptions{
		Program: program, Nodes: count, Properties: clusterProperties(props), Direct: true, DefaultTimers: true,
	})
}

// startKagami starts count nodes, with default settings except for props.
func startKagami(t *testing.T, count int, props map[string]string) *system {
	t.Helper()
	return startProgram(t, "", count, props)
}

// startProgram is startKagami for another build, unless program is empty.
func startProgram(t *testing.T, program string, count int, props map[string]string) *system {
	t.Helper()
	var nodes []*e2e.Node
	if count == 1 {
		nodes = append(nodes, e2e.StartNode(t, e2e.NodeOptions{
			Program: program, Properties: clusterProperties(props), DefaultTimers: true,
		}))
	} else {
		nodes = allNodes(startNodes(t, program, count, props))
	}
	return connect(t, nodes[0].Bootstrap(), min(count, 3)).measuring(nodes)
}

// startKagamiWithTLS starts three nodes that use TLS for clients and among themselves.
func startKagamiWithTLS(t *testing.T) *system {
	t.Helper()
	ca := pki.NewAuthority(t)
	caFile := filepath.Join(t.TempDir(), "ca.pem")
	keyFile := filepath.Join(t.TempDir(), "node.pem")
	pki.Put(t, caFile, ca.CA())
	pki.Put(t, keyFile, ca.Issue(t, "node", ca.Cert.NotAfter).PEM(t))
	ports, err := proc.Ports(3)
	require.NoError(t, err)
	c := e2e.StartCluster(t, e2e.ClusterOptions{
		Direct: true, DefaultTimers: true, Listeners: func(id int) []string {
			return []string{"SSL://" + proc.Addr(ports[id-1])}
		},
		Properties: clusterProperties(map[string]string{
			"ssl.keystore.type": "PEM", "ssl.keystore.location": keyFile,
			"cluster.tls.certificate.file": keyFile, "cluster.tls.key.file": keyFile, "cluster.tls.ca.file": caFile,
		}),
	})
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	return connect(t, proc.Addr(ports[0]), 3, kgo.DialTLSConfig(&tls.Config{RootCAs: roots})).measuring(allNodes(c))
}

func (s *system) measuring(nodes []*e2e.Node) *system {
	s.nodes = nodes
	for _, n := range nodes {
		s.processes = append(s.processes, n.Process())
	}
	return s
}

// startKafka starts brokers with Kafka's default heap size, thread counts and timers, which the test
// fixture otherwise reduces.
func startKafka(t *testing.T, count int) *system {
	t.Helper()
	return startBrokers(t, count, false)
}

func startBrokers(t *testing.T, count int, secure bool) *system {
	t.Helper()
	return startBrokersWith(t, kafka.Options{Brokers: count, Secure: secure})
}

func startBrokersWith(t *testing.T, opts kafka.Options) *system {
	t.Helper()
	t.Setenv(javaOptions, productionJVM+" -Xms1g -Xmx1g")
	opts.Properties = map[string]string{
		"num.network.threads": "3", "num.io.threads": "8", "log.cleaner.backoff.ms": "15000",
		"log.retention.check.interval.ms": "300000",
		"broker.session.timeout.ms":       "9000", "broker.heartbeat.interval.ms": "2000",
		"share.coordinator.state.topic.num.partitions":     "50",
		"share.coordinator.state.topic.replication.factor": fmt.Sprint(opts.Brokers),
	}
	c := kafka.Start(t, opts)
	var security []kgo.Opt
	if opts.Secure {
		security = c.Security().ClientOptions(c.Security().Broker)
	}
	s := connect(t, c.Bootstrap(), opts.Brokers, security...)
	for _, id := range c.IDs() {
		s.processes = append(s.processes, c.Process(id))
	}
	return s
}

// createTopic creates a topic with three replicas, or one on a single server, and waits until it has leaders.
func (s *system) createTopic(
	ctx context.Context, t *testing.T, topic string, configs map[string]*string,
) client.TopicMetadata {
	t.Helper()
	return s.createPartitions(ctx, t, topic, targetPartitions, configs)
}

func (s *system) createPartitions(
	ctx context.Context, t *testing.T, topic string, partitions int32, configs map[string]*string,
) client.TopicMetadata {
	t.Helper()
	created, err := s.side.Admin.CreateTopic(ctx, partitions, int16(s.replicas), configs, topic)
	require.NoError(t, err)
	s.awaitRecords(ctx, t, topic, 0)
	return client.TopicMetadata{ID: [16]byte(created.ID), Partitions: partitions}
}

func (s *system) startMirror(ctx context.Context, t *testing.T, source, topic string, from client.TopicMetadata) {
	t.Helper()
	adm, err := s.nodes[0].Admin()
	require.NoError(t, err)
	defer adm.Close()
	require.NoError(t, adm.CreateClusterMirror(ctx, "m", map[string]*string{"bootstrap.servers": &source}))
	res, err := adm.StartMirrorTopics(ctx, "m", []string{topic},
		client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{topic: from}})
	require.NoError(t, err)
	require.NoError(t, res.Err())
}

// awaitRecords waits until a topic has at least goal records, and returns its record count.
func (s *system) awaitRecords(ctx context.Context, t *testing.T, topic string, goal int64) (n int64) {
	t.Helper()
	require.NoError(t, testkit.Poll(ctx, func() error {
		ends, err := s.side.Admin.ListEndOffsets(ctx, topic)
		if err != nil {
			return err
		}
		n = 0
		for _, e := range ends[topic] {
			n += e.Offset
		}
		if n < goal {
			return fmt.Errorf("%d records of %d", n, goal)
		}
		return ends.Error()
	}))
	return n
}

// usage returns the CPU time that the processes have used and the bytes that they have written.
func (s *system) usage(t *testing.T) (cpu time.Duration, written int64) {
	t.Helper()
	for _, p := range s.processes {
		c, err := p.CPU()
		require.NoError(t, err)
		w, err := p.Written()
		require.NoError(t, err)
		cpu = cpu + c
		written = written + w
	}
	return cpu, written
}

// measure runs work and returns its duration and resource usage. work must return the number of
// bytes that it transferred.
func (s *system) measure(t *testing.T, work func() int64) Run {
	t.Helper()
	cpuBefore, writtenBefore := s.usage(t)
	start := time.Now()
	bytes := work()
	took := time.Since(start)
	cpu, written := s.usage(t)
	return Run{Bytes: bytes, Time: took, CPU: cpu - cpuBefore, Written: written - writtenBefore}
}

// peakMiB returns the peak resident memory of each process.
func (s *system) peakMiB(t *testing.T) (peaks []int64) {
	t.Helper()
	for _, p := range s.processes {
		peak, err := p.MemoryPeak()
		require.NoError(t, err)
		peaks = append(peaks, peak>>20)
	}
	return peaks
}

// isolationMessages counts the log messages in which a node reports that it has lost contact with
// the rest of the cluster, or that a peer has left or returned.
func (s *system) isolationMessages() (count int) {
	for _, p := range s.processes {
		log := p.Log()
		for _, message := range []string{"this node stops leading", "node is isolated;", "live nodes changed"} {
			count += strings.Count(log, message)
		}
	}
	return count
}
