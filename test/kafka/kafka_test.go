//go:build integration

package kafka

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

func contextWithDeadline(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// roundTrip produces three records and consumes them.
func roundTrip(ctx context.Context, t *testing.T, c *Cluster, topic string) {
	t.Helper()
	cl, err := c.Client(kgo.ConsumeTopics(topic))
	require.NoError(t, err)
	defer cl.Close()
	for i := range 3 {
		require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: fmt.Append(nil, i)}).FirstErr())
	}
	var got []string
	for len(got) < 3 {
		fetches := cl.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	require.Equal(t, []string{"0", "1", "2"}, got)
}

func createTopic(ctx context.Context, t *testing.T, c *Cluster, partitions int32, replicas int16, topic string) {
	t.Helper()
	cl, err := c.Client()
	require.NoError(t, err)
	defer cl.Close()
	testkit.CreateTopic(t, cl, topic, partitions, replicas)
}

func TestEveryVersionServesClients(t *testing.T) {
	t.Parallel()
	for _, v := range Versions() {
		t.Run(string(v), func(t *testing.T) {
			if testing.Short() && v != Latest {
				t.Skip("only the latest release with -short")
			}
			ctx := contextWithDeadline(t)
			c := Start(t, Options{Version: v})
			createTopic(ctx, t, c, 1, 1, "t")
			roundTrip(ctx, t, c, "t")
			files, err := filepath.Glob(filepath.Join(c.LogDir(1), "t-0", "*.log"))
			require.NoError(t, err)
			require.Len(t, files, 1)
			require.NoError(t, c.Close())
			require.NoError(t, c.Close(), "twice")
		})
	}
}

// Kafka acknowledges CreateTopics before the brokers know the topic, so a producer must keep retrying.
func TestClientWaitsForNewTopic(t *testing.T) {
	t.Parallel()
	ctx := contextWithDeadline(t)
	c := Start(t, Options{})
	cl, err := c.Client()
	require.NoError(t, err)
	defer cl.Close()
	produced := make(chan error, 1)
	cl.Produce(ctx, &kgo.Record{Topic: "t"}, func(_ *kgo.Record, err error) { produced <- err })
	_, err = c.Tool(ctx, Topics, "--create", "--topic", "t")
	require.NoError(t, err)
	require.NoError(t, <-produced)
}

func TestKafkaToolsRun(t *testing.T) {
	t.Parallel()
	ctx := contextWithDeadline(t)
	c := Start(t, Options{Properties: map[string]string{"message.max.bytes": "2000000"}})

	res, err := c.Tool(ctx, Topics, "--create", "--topic", "t", "--partitions", "2")
	require.NoError(t, err)
	require.Contains(t, res.Stdout, "Created topic t")

	_, err = ToolInput(ctx, strings.NewReader("a:1\nb:2\n"), ConsoleProducer,
		"--bootstrap-server", c.Bootstrap(), "--topic", "t", "--property", "parse.key=true",
		"--property", "key.separator=:")
	require.NoError(t, err)

	res, err = c.Tool(ctx, GetOffsets, "--topic", "t")
	require.NoError(t, err)
	require.Len(t, res.Lines(), 2)

	res, err = c.Tool(ctx, ConsoleConsumer, "--topic", "t", "--from-beginning", "--max-messages", "2",
		"--timeout-ms", "30000")
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"1", "2"}, res.Lines())

	_, err = c.Tool(ctx, Topics, "--describe", "--topic", "missing")
	require.Error(t, err, "a failing tool must return an error")

	RequireProgram(t, "kcat")
	res, err = Kcat(ctx, nil, "-C", "-b", c.Bootstrap(), "-t", "t", "-e", "-q")
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"1", "2"}, res.Lines())

	logs, err := filepath.Glob(filepath.Join(c.LogDir(1), "t-*", "*.log"))
	require.NoError(t, err)
	res, err = Tool(ctx, DumpLog, "--deep-iteration", "--files", strings.Join(logs, ","))
	require.NoError(t, err)
	require.Contains(t, res.Stdout, "baseOffset: 0")
}

func TestKafkaLeaderMovesOnElectionAndBrokerKill(t *testing.T) {
	t.Parallel()
	ctx := contextWithDeadline(t)
	c := Start(t, Options{Brokers: 2})
	createTopic(ctx, t, c, 1, 2, "t")
	require.NoError(t, c.ElectLeader(ctx, "t", 0, 2))
	require.NoError(t, c.ElectLeader(ctx, "t", 0, 1))
	_, before, err := c.Leader(ctx, "t", 0)
	require.NoError(t, err)
	require.NoError(t, c.ElectLeader(ctx, "t", 0, 2))
	require.NoError(t, testkit.Poll(ctx, func() error {
		id, epoch, err := c.Leader(ctx, "t", 0)
		if err == nil && (id != 2 || epoch <= before) {
			err = fmt.Errorf("leader is %d in epoch %d, was 1 in %d", id, epoch, before)
		}
		return err
	}))
	require.Error(t, c.ElectLeader(ctx, "t", 0, 3), "no such replica")

	require.NoError(t, c.Kill(2))
	require.NoError(t, testkit.Poll(ctx, func() error {
		id, _, err := c.Leader(ctx, "t", 0)
		if err == nil && id != 1 {
			err = fmt.Errorf("leader is %d", id)
		}
		return err
	}))
	require.NoError(t, c.Restart(ctx, 2))
	require.NoError(t, c.ElectLeader(ctx, "t", 0, 2))
	roundTrip(ctx, t, c, "t")
}

func TestSecureKafkaChecksUsersAndReplacesItsController(t *testing.T) {
	t.Parallel()
	for _, v := range []Version{V44, V39} {
		t.Run(string(v), func(t *testing.T) {
			ctx := contextWithDeadline(t)
			c := Start(t, Options{Version: v, Brokers: 3, Secure: true})
			_, err := c.Tool(ctx, Topics, "--create", "--topic", "t", "--replication-factor", "3")
			require.NoError(t, err)
			roundTrip(ctx, t, c, "t")
			_, _, err = c.Leader(ctx, "t", 0)
			require.NoError(t, err)

			other := testkit.Client(t, c.Bootstrap(), c.Security().ClientOptions(c.Security().Other)...)
			defer other.Close()
			require.ErrorIs(t, other.ProduceSync(ctx, &kgo.Record{Topic: "t"}).FirstErr(),
				kerr.TopicAuthorizationFailed)

			first, err := c.ActiveController(ctx)
			require.NoError(t, err)
			require.Contains(t, c.IDs(), first)
			require.NoError(t, c.Kill(first))
			second, err := c.ActiveController(ctx)
			require.NoError(t, err)
			require.NotEqual(t, first, second)
		})
	}
}

func TestMirrorMakerCopies(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("three JVMs")
	}
	ctx := contextWithDeadline(t)
	a := Start(t, Options{})
	b := Start(t, Options{})
	createTopic(ctx, t, a, 1, 1, "orders")
	roundTrip(ctx, t, a, "orders")
	MirrorMaker(t, MirrorMakerOptions{Source: a.Bootstrap(), Destination: b.Bootstrap(), Topics: "orders"})
	cl, err := b.Client()
	require.NoError(t, err)
	defer cl.Close()
	adm := kadm.NewClient(cl)
	require.NoError(t, testkit.Poll(ctx, func() error {
		ends, err := adm.ListEndOffsets(ctx, "orders")
		if end, ok := ends.Lookup("orders", 0); err == nil && (!ok || end.Offset != 3) {
			err = fmt.Errorf("end offset %+v", end)
		}
		return err
	}))
}

func TestClassPathResolvesConcurrently(t *testing.T) {
	Require(t)
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	pom, err := Latest.pom()
	require.NoError(t, err)
	dir, err := cacheDir()
	require.NoError(t, err)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			cp, err := resolveClassPath(contextWithDeadline(t), dir, filepath.Join(dir, "x.classpath"), Latest, pom)
			if err != nil || !strings.Contains(cp, "kafka_2.13-4.4.0.jar") {
				t.Errorf("class path %q, error %v", cp, err)
			}
		})
	}
	wg.Wait()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "x.classpath"), []byte("/gone.jar"), 0o644))
	_, ok := readClassPath(filepath.Join(dir, "x.classpath"))
	require.False(t, ok, "a class path with a missing jar is resolved again")
}
