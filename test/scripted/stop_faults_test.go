package scripted

import (
	"crypto/tls"
	"errors"
	"fmt"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/test/kafka/pki"
	"kagami/test/kafka/proxy"
	"kagami/test/kafka/stub"
	"kagami/test/memnet"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func corruptSource(c *stopCase) { c.appendCorruptBatch(c.name) }

const (
	stopEpoch int32 = 3 // leader epoch of the source's records
	// A source leader epoch above the destination's, which forces the destination to bump its epoch.
	aheadEpoch int32 = 40
	// connectionsMax is the most connections that a mirror may have to one source broker. The
	// mirror has five clients (metadata, rounds, config and ACL sync, offset sync, fetcher), and each may
	// have a second connection while it reconnects. The diagnosis of a failed round has one more.
	connectionsMax = 11
)

// stopCase is one failover test: a partition in a particular state, whose source suffers a
// particular network fault.
type stopCase struct {
	*fixture
	proxy *proxy.Faulty
	name  string // topic name
	hang  map[int16]*hangSwitch
}

// hangSwitch intercepts requests to the stub source and, once it is enabled, never responds to
// them.
type hangSwitch struct {
	mu   sync.Mutex
	on   bool
	pass int // number of requests that still get a response before requests start to hang
}

func (h *hangSwitch) hangAfter(pass int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.on = true
	h.pass = pass
}

func (h *hangSwitch) reply(*stub.Request) stub.Reply {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.on {
		return stub.Reply{}
	}
	h.pass--
	return stub.Reply{Hang: h.pass < 0}
}

// sourceFault is a way in which the source becomes unreachable.
type sourceFault struct {
	name string
	tls  bool
	do   func(c *stopCase)
}

func sourceFaults() []sourceFault {
	fault := func(f proxy.Fault) func(*stopCase) { return func(c *stopCase) { c.proxy.Set(f) } }
	return []sourceFault{
		{"refused", false, func(c *stopCase) {
			c.proxy.StopListening()
			c.proxy.Set(proxy.Reset)
		}},
		{"black hole", false, fault(proxy.BlackHole)},
		{"SYN dropped", false, func(c *stopCase) {
			c.dropNewConnections()
			c.proxy.Set(proxy.BlackHole)
		}},
		{"half response", false, fault(proxy.HalfResponse)},
		{"drip", false, fault(proxy.Drip)},
		{"TLS handshake hangs", true, func(c *stopCase) {
			c.proxy.Set(proxy.Reset)
			c.proxy.Set(proxy.BlackHole)
		}},
		{"silent after TLS handshake", true, func(c *stopCase) {
			c.src.Broker(0).BlackHole(true)
			c.proxy.Set(proxy.Reset)
			c.proxy.Set(proxy.Open)
		}},
	}
}

// stopState describes how to put a partition into one of the states from which the test fails it
// over.
type stopState struct {
	name string
	// state is the partition state in which the fault is injected.
	state string
	// permanent selects a node with mirror.failed.retry.max.attempts=1, so that a FAILED partition
	// is not retried.
	permanent bool
	// reach, if set, moves a caught-up MIRRORING partition into the state under test.
	reach func(c *stopCase)
	// beforeStop, if set, runs between the fault and the stop.
	beforeStop func(c *stopCase)
	// concurrent sends several stop requests at once.
	concurrent bool
}

// statesBeforeStopping returns the states that may directly precede STOPPING.
func (s stopState) statesBeforeStopping() []string {
	switch {
	// Only the test of PAUSING sets beforeStop. It requests a pause, which may complete before the
	// stop.
	case s.beforeStop != nil:
		return []string{"PAUSING", "PAUSED"}
	case s.state == "STOPPED":
		return []string{"MIRRORING"}
	// These states have a request to the source in flight. If the fault resets that connection, the
	// partition becomes FAILED before the stop arrives.
	case s.state == "LOG_TRUNCATION", s.state == "EPOCH_FENCING":
		return []string{s.state, "FAILED"}
	default:
		return []string{s.state}
	}
}

// putBatchAhead appends a batch with aheadEpoch, which causes EPOCH_FENCING. The partition keeps its
// leader epoch, because a mirror that learns of a new one may bump its own before it fetches the batch.
func putBatchAhead(p *stub.Partition) {
	p.Put(stub.Build(stub.Spec{Base: p.End(), Epoch: aheadEpoch, Records: []stub.Record{{Value: []byte("ahead")}}}))
}

func stopStates() []stopState {
	return []stopState{
		{name: "LOG_TRUNCATION", state: "LOG_TRUNCATION", reach: func(c *stopCase) {
			// Refreshes describe the source's mirrors too while a stopped topic is not retired.
			c.requireOK(c.adm.RetireMirrorTopics(c.ctx, c.mirror, []string{c.name}))
			c.awaitState("STOPPED", c.name)
			// Let the first request through, because the start uses it to check for a mirror loop.
			// The second request then hangs and keeps the partition in LOG_TRUNCATION.
			c.hang[keyDescribeMirrors].hangAfter(1)
			require.NoError(c.t, c.tryStart(c.name))
		}},
		{name: "EPOCH_FENCING", state: "EPOCH_FENCING", reach: func(c *stopCase) {
			c.hang[keyMetadata].hangAfter(0)
			c.updateSource(c.name, 0, putBatchAhead)
		}},
		{name: "MIRRORING", state: "MIRRORING"},
		{name: "PAUSING", state: "MIRRORING", beforeStop: func(c *stopCase) {
			c.requireOK(c.adm.PauseMirrorTopics(c.ctx, c.mirror, []string{c.name}))
			// The response means only that the request is stored. A partition that sees it together
			// with the stop never enters PAUSING.
			c.awaitPartition(c.name, 0, func(p client.DescribedPartition) bool {
				return p.State == "PAUSING" || p.State == "PAUSED"
			})
		}},
		{name: "PAUSED", state: "PAUSED", reach: func(c *stopCase) {
			c.requireOK(c.adm.PauseMirrorTopics(c.ctx, c.mirror, []string{c.name}))
		}},
		{name: "FAILED with retries left", state: "FAILED", reach: corruptSource},
		{name: "FAILED permanently", state: "FAILED", permanent: true, reach: corruptSource},
		{name: "STOPPING", state: "MIRRORING", concurrent: true},
		{name: "STOPPED", state: "STOPPED", reach: func(c *stopCase) {
			c.requireOK(c.adm.StopMirrorTopics(c.ctx, c.mirror, []string{c.name}))
		}},
	}
}

// For every partition state and network fault, a failover completes before the 60 s socket timeout,
// makes the topic writable and leaks no source connections.
func TestStopFromEveryStateUnderNetworkFaults(t *testing.T) {
	t.Parallel()
	faults := sourceFaults()
	for i, f := range faults {
		for j, s := range stopStates() {
			if testing.Short() && j%len(faults) != i { // each state meets one fault
				continue
			}
			t.Run(f.name+"/"+s.name, func(t *testing.T) {
				virtual.Run(t, func(t *testing.T) {
					attempts := 5
					if s.permanent {
						attempts = 1
					}
					c := newStopCase(t, f, attempts)
					c.start(c.name)
					c.awaitEqual(c.name)
					if s.reach != nil {
						s.reach(c)
					}
					c.awaitState(s.state, c.name)
					c.checkStopUnderFault(f, s)
				})
			})
		}
	}
}

// A topic can be stopped even if its source was never reachable.
func TestStopBeforeSourceWasReached(t *testing.T) {
	t.Parallel()
	for _, f := range sample.Values(sourceFaults()) {
		t.Run(f.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				c := newStopCase(t, f, 0)
				f.do(c)
				require.NoError(t, c.tryStart(c.name))
				c.stopAndWrite(1, func(client.DescribedPartition) {
					require.Zero(t, c.endOffset(c.name, 0), "an empty log has no producer state to reset")
				})
			})
		})
	}
}

// A node can shut down, restart and stop its topics while their sources are unreachable.
func TestStopAfterRestartWithoutSource(t *testing.T) {
	t.Parallel()
	for _, f := range sample.Values(sourceFaults()) {
		t.Run(f.name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				c := newStopCase(t, f, 0)
				c.start(c.name)
				c.awaitEqual(c.name)
				f.do(c)
				c.restart()
				c.stopAndWrite(1, func(p client.DescribedPartition) {
					require.Equal(t, stopEpoch, p.LastMirrorEpoch)
					require.Equal(t, int64(6), c.endOffset(c.name, 0), "five records and the reset")
				})
			})
		})
	}
}

// newStopCase creates a mirror whose source is behind a proxy. A FAILED partition has the given number
// of attempts, and is not retried before the test stops it.
func newStopCase(t *testing.T, f sourceFault, attempts int) *stopCase {
	t.Helper()
	w := newFixture(t, "replica.socket.timeout.ms=60000", "mirror.failed.retry.initial.backoff.ms=100000",
		fmt.Sprint("mirror.failed.retry.max.attempts=", attempts))
	c := &stopCase{fixture: w, hang: map[int16]*hangSwitch{keyDescribeMirrors: {}, keyMetadata: {}}}
	var configs []string
	if f.tls {
		settings, trust := newServerTLS(t)
		c.src = startSource(t, stub.Options{ClusterID: w.mirror, TLS: settings})
		configs = append(configs, "security.protocol=SSL", "ssl.truststore.type=PEM",
			"ssl.truststore.certificates="+trust)
	}
	var err error
	c.proxy, err = proxy.NewFaulty(proxy.AnyPort, c.src.Address())
	require.NoError(t, err)
	t.Cleanup(c.proxy.Close)
	c.src.Broker(0).Advertise(c.proxy.Addr())
	for key, h := range c.hang {
		c.src.Intercept(key, h.reply)
	}
	c.src.Update(func(s *stub.State) { s.Versions = stub.VersionsWithMirrors() })
	c.name = c.createSourceTopic("orders", 1, func(tp *stub.Topic) {
		tp.Partitions[0].Epoch = stopEpoch
		tp.Partitions[0].Fill(5)
	})
	c.createMirror(append(configs, "bootstrap.servers="+c.proxy.Addr())...)
	return c
}

// newServerTLS returns a server TLS config for 127.0.0.1 and the PEM certificate of its issuer.
func newServerTLS(t *testing.T) (settings *tls.Config, trust string) {
	t.Helper()
	ca := pki.NewAuthority(t)
	pair := ca.Issue(t, "source", time.Now().Add(time.Hour))
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{pair.Cert.Raw}, PrivateKey: pair.Key}},
	}, string(ca.CA())
}

// dropNewConnections gives the proxy's port to a host that the node cannot reach, so that a dial
// gets no answer.
func (c *stopCase) dropNewConnections() {
	c.t.Helper()
	const unreachable = "unreachable"
	c.proxy.StopListening()
	virtual.Network().SetLink(nodeHost, unreachable, memnet.Link{Cut: true})
	_, err := virtual.Network().Host(unreachable).Listen(c.ctx, "tcp", c.proxy.Addr())
	require.NoError(c.t, err)
}

// checkStopUnderFault injects the fault, stops mirroring and verifies the result.
func (c *stopCase) checkStopUnderFault(f sourceFault, s stopState) {
	before := c.describe(c.name, 0)
	end := c.endOffset(c.name, 0)
	f.do(c)
	if s.beforeStop != nil {
		s.beforeStop(c)
	}
	times := 1
	if s.concurrent {
		times = 4
	}
	// Run the command-line tools in only one of the states, because once per fault is enough.
	if s.name == "MIRRORING" {
		c.checkTools()
	}
	c.stopAndWrite(times, func(p client.DescribedPartition) {
		require.Equal(c.t, stopEpoch, p.LastMirrorEpoch)
		path := slices.DeleteFunc(c.stateHistory(c.name), func(s string) bool { return s == "" })
		require.Contains(c.t, s.statesBeforeStopping(), path[max(0, len(path)-3)],
			"unexpected state before STOPPING: %v", path)
		c.checkLog(s, before, p, end)
	})
}

// stopAndWrite sends the given number of concurrent stop requests and calls check once the
// partition is STOPPED. It then writes to the topic, deletes the mirror and waits until the node
// has no connection to the source and no client for it.
func (c *stopCase) stopAndWrite(times int, check func(client.DescribedPartition)) {
	t := c.t
	t.Helper()
	begun := time.Now()
	var all sync.WaitGroup
	errs := make([]error, times)
	for i := range times {
		all.Go(func() {
			res, err := c.adm.StopMirrorTopics(c.ctx, c.mirror, []string{c.name})
			errs[i] = errors.Join(err, res.Err())
		})
	}
	c.queryStatus()
	all.Wait()
	require.NoError(t, errors.Join(errs...))
	c.awaitState("STOPPED", c.name)
	require.Less(t, time.Since(begun), waitTimeout, "the stop must not wait for the source")
	p := c.describe(c.name, 0)
	require.Zero(t, p.RetryAttempt)
	check(p)
	end := c.endOffset(c.name, 0)
	c.write(c.name, "first", end)
	rs := c.consume(c.name, end, 1)
	require.Equal(t, []int64{end}, offsets(rs))
	require.Equal(t, "first", string(rs[0].Value))
	c.requireOK(c.adm.StopMirrorTopics(c.ctx, c.mirror, []string{c.name}))
	require.Equal(t, end+1, c.endOffset(c.name, 0), "one more stop changes nothing")
	require.LessOrEqual(t, c.node.host.connections(c.proxy.Addr()), connectionsMax, "connections to the source")
	require.NoError(t, c.adm.DeleteClusterMirror(c.ctx, c.mirror))
	c.closeClients() // Their goroutines look like those of the node's clients.
	testkit.AwaitWithin(t, waitTimeout, "the source clients to close", func() error {
		if left := c.node.host.connections(c.proxy.Addr()); left > 0 {
			return fmt.Errorf("the mirror is deleted, but %d connections to its source are left", left)
		}
		var stacks strings.Builder
		require.NoError(t, pprof.Lookup("goroutine").WriteTo(&stacks, 1))
		if strings.Contains(stacks.String(), "franz-go/pkg/kgo") {
			return fmt.Errorf("clients of the source are left:\n%s", &stacks)
		}
		return nil
	})
}

// checkLog verifies that the log contains the five mirrored batches and ends with MIRROR_PID_RESET
// in a higher leader epoch.
func (c *stopCase) checkLog(s stopState, before, after client.DescribedPartition, end int64) {
	t := c.t
	t.Helper()
	got := c.logBytes(c.name, 0)
	hs := parseHeaders(t, got)
	var copied []byte
	c.src.Read(func(st *stub.State) {
		for _, b := range st.Topics[c.name].Partitions[0].Batches[:5] {
			copied = append(copied, b.Bytes...)
		}
	})
	require.Equal(t, copied, got[:len(copied)], "mirrored batches must be kept")
	last := hs[len(hs)-1]
	require.True(t, last.isControl(), "the reset record")
	require.Greater(t, last.epoch, stopEpoch)
	switch s.name {
	case "STOPPED":
		require.Equal(t, before.LeaderEpoch, after.LeaderEpoch)
		require.Len(t, hs, 6, "a second stop changes nothing")
		require.Equal(t, end, c.endOffset(c.name, 0))
	case "LOG_TRUNCATION": // The log also holds the MIRROR_PID_RESET of the earlier stop.
		require.GreaterOrEqual(t, after.LeaderEpoch, last.epoch)
	default:
		require.Greater(t, after.LeaderEpoch, before.LeaderEpoch)
		require.Equal(t, after.LeaderEpoch, last.epoch)
		require.Len(t, hs, 6, "five batches and one reset")
	}
}

// checkTools checks that the command-line tools can describe the mirror.
func (c *stopCase) checkTools() {
	c.t.Helper()
	stdout, _ := c.node.tool("kafka-cluster-mirrors", "--describe", "--mirror", c.mirror)
	require.Contains(c.t, stdout, c.name)
	stdout, _ = c.node.command("query", "partitions", "--topic", c.name, "--admin", c.node.admin)
	require.Contains(c.t, stdout, c.name)
}

// queryStatus sends describe, list and query requests, which must succeed while the source is
// unreachable.
func (c *stopCase) queryStatus() {
	c.t.Helper()
	c.describe(c.name, 0)
	require.Equal(c.t, c.name, c.queryPartition(c.name, 0)["topic"])
	rows := c.node.query("mirrors")
	require.True(c.t, slices.ContainsFunc(rows, func(r map[string]any) bool {
		return r["mirror"] == c.mirror || r["name"] == c.mirror
	}), "%v", rows)
	list, err := c.adm.ListClusterMirrors(c.ctx)
	require.NoError(c.t, err)
	require.True(c.t, slices.ContainsFunc(list, func(m client.ListedMirror) bool { return m.Name == c.mirror }))
}
