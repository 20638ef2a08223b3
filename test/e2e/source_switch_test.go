//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/kafka/proxy"
	"kagami/test/testkit"
)

// startKafkaBehindProxy starts a Kafka broker whose MIRROR listener advertises the proxy's address. It
// also returns the listener's real address.
func startKafkaBehindProxy(t *testing.T, s *proxy.Faulty, version kafka.Version, id string) (*kafka.Cluster, string) {
	t.Helper()
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	own := proc.Addr(ports[0])
	return kafka.Start(t, kafka.Options{
		Version: version, ClusterID: id, Listeners: []string{"MIRROR://" + own},
		Advertised: map[string]string{"MIRROR": s.Addr()},
		Properties: map[string]string{
			"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,MIRROR:PLAINTEXT",
		},
	}), own
}

// The source address is redirected to a different Kafka cluster with the same topic names. Nothing
// may be copied from that cluster, even after a crash. When the address is restored, each topic
// returns to its previous state. KAGAMI_OTHER_CLUSTER=old adds Kafka 2.8 and 2.1, which fetch by
// topic name.
func TestNothingIsCopiedFromWrongKafkaCluster(t *testing.T) {
	t.Parallel()
	versions := []kafka.Version{kafka.V44}
	if os.Getenv("KAGAMI_OTHER_CLUSTER") != "" {
		versions = append(versions, kafka.V28, kafka.V21)
	}
	for _, v := range versions {
		t.Run(string(v), func(t *testing.T) { testSourceSwitch(t, v) })
	}
}

func testSourceSwitch(t *testing.T, version kafka.Version) {
	t.Helper()
	kafka.Require(t, version)
	s, err := proxy.NewFaulty(proxy.AnyPort, "")
	require.NoError(t, err)
	t.Cleanup(s.Close)
	right, rightAddr := startKafkaBehindProxy(t, s, version, "")
	other, otherAddr := startKafkaBehindProxy(t, s, version, "anotherTestCluster000w")
	s.SetTarget(rightAddr)
	w := newFixtureFor(t, right, NodeOptions{Properties: fastRebalanceProperties(nil)})
	o := &fixture{t: t, ctx: w.ctx, source: other}
	o.a, err = NewSide("other", other.Bootstrap())
	require.NoError(t, err)
	t.Cleanup(o.a.Close)
	for _, topic := range []string{"switched", "switched-paused"} {
		w.createTopic(topic, 2, 1)
		o.createTopic(topic, 2, 1)
		w.produceToSource(topic, Records{Count: 100})
		o.produceToSource(topic, Records{Count: 300, Seed: 7})
	}
	o.createTopic("switched-foreign", 1, 1)
	w.createMirror("m", "bootstrap.servers="+s.Addr(), "mirror.topics.include=switched.*")
	require.NoError(t, AwaitStates(w.ctx, w.adm, "m", []string{"switched", "switched-paused"}, 4, "MIRRORING"))
	w.awaitEqualFor(version, "switched", "switched-paused")
	w.runMirrorsTool("--pause", "--mirror", "m", "--topics", "switched-paused")
	w.awaitState("m", "PAUSED", "switched-paused")
	ends := w.destinationEnds("switched")
	pausedEnds := w.destinationEnds("switched-paused")

	s.SetTarget(otherAddr)
	var offsets kadm.Offsets
	offsets.AddOffset("switched", 0, 3, -1)
	require.NoError(t, testkit.Poll(w.ctx, func() error {
		return o.a.Admin.CommitAllOffsets(w.ctx, "switched-foreign", offsets)
	}))
	w.produceToSource("switched", Records{Count: 50, From: 100})
	w.produceToSource("switched-paused", Records{Count: 50, From: 100})
	ids := func(topics ...string) {
		t.Helper()
		w.awaitState("m", "FAILED", topics...)
		ps, err := Partitions(w.ctx, w.adm, "m")
		require.NoError(t, err)
		for _, side := range []*Side{w.a, o.a} {
			meta, err := side.Admin.BrokerMetadata(w.ctx)
			require.NoError(t, err)
			for _, p := range ps {
				require.Contains(t, p.ErrorText, meta.Cluster, "%s-%d", p.Topic, p.Partition)
			}
		}
	}
	same := func() {
		t.Helper()
		require.Equal(t, ends, w.destinationEnds("switched"))
		require.Equal(t, pausedEnds, w.destinationEnds("switched-paused"))
		_, err := w.b.Topic(w.ctx, "switched-foreign")
		require.Error(t, err, "topics of the wrong cluster must not be discovered")
		require.NoError(t, testkit.Poll(w.ctx, func() error { // The group coordinator may still be loading.
			got, err := fetchCommittedOffsets(w.ctx, w.b, "switched-foreign")
			require.Empty(t, got)
			return err
		}))
	}
	ids("switched", "switched-paused")
	same()
	require.NoError(t, w.node.Kill9())
	require.NoError(t, w.node.Start(w.ctx))
	ids("switched", "switched-paused")
	same()

	s.SetTarget(rightAddr)
	w.awaitState("m", "MIRRORING", "switched")
	w.awaitState("m", "PAUSED", "switched-paused")
	w.awaitEqualFor(version, "switched")
	require.Equal(t, pausedEnds, w.destinationEnds("switched-paused"))
	w.runMirrorsTool("--resume", "--mirror", "m", "--topics", "switched-paused")
	w.awaitEqualFor(version, "switched-paused")
	w.checkManyGroupsSync("switched")
}

// awaitEqualFor waits until the topics are identical. It ignores topic ids for releases that
// have none.
func (fix *fixture) awaitEqualFor(version kafka.Version, topics ...string) {
	fix.t.Helper()
	ctx, cancel := context.WithTimeout(fix.ctx, testkit.Timeout)
	defer cancel()
	require.NoError(fix.t, AwaitEnds(ctx, fix.a, fix.b, topics...))
	for _, topic := range topics {
		require.NoError(fix.t, Compare(ctx, fix.a, fix.b, topic, version != kafka.V21))
	}
}

func (fix *fixture) destinationEnds(topic string) map[int32]Ends {
	fix.t.Helper()
	ends, err := fix.b.TopicEnds(fix.ctx, topic)
	require.NoError(fix.t, err)
	return ends
}

// checkManyGroupsSync checks that the offsets of many groups are synced. KAGAMI_SOURCE_GROUPS
// sets their number.
func (fix *fixture) checkManyGroupsSync(topic string) {
	fix.t.Helper()
	count := EnvInt(fix.t, "KAGAMI_SOURCE_GROUPS", 200)
	names := make([]string, count)
	for i := range names {
		names[i] = fmt.Sprintf("many-%05d", i)
	}
	commit := func(at int64) {
		var offsets kadm.Offsets
		offsets.AddOffset(topic, 0, at, -1)
		var wg sync.WaitGroup
		errs := make([]error, 8)
		for k := range errs {
			wg.Go(func() {
				for i := k; i < count && errs[k] == nil; i += len(errs) {
					errs[k] = testkit.Poll(fix.ctx, func() error {
						return fix.a.Admin.CommitAllOffsets(fix.ctx, names[i], offsets)
					})
				}
			})
		}
		wg.Wait()
		require.NoError(fix.t, errors.Join(errs...))
	}
	for _, at := range []int64{5, 9} {
		began := time.Now()
		commit(at)
		committed := time.Since(began)
		began = time.Now()
		ctx, cancel := context.WithTimeout(fix.ctx, 2*testkit.Timeout)
		require.NoError(fix.t, testkit.Poll(ctx, func() error {
			for name, g := range fix.b.Admin.FetchManyOffsets(ctx, names...) {
				if o, _ := g.Fetched.Lookup(topic, 0); g.Err != nil || o.At != at {
					return fmt.Errorf("group %s is at %d, want %d (%w)", name, o.At, at, g.Err)
				}
			}
			return nil
		}))
		cancel()
		fix.t.Logf("%d groups committed in %s and were synced %s later",
			count, committed.Round(time.Millisecond), time.Since(began).Round(time.Millisecond))
	}
}
