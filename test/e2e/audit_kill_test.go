//go:build integration

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/messages"
	"kagami/test/testkit"
)

// auditedState holds the partition fields that both DescribeClusterMirrors and `kagami audit
// --at` report.
type auditedState struct {
	Topic           string
	Partition       int32
	State           string
	LastMirrorEpoch int32
	Retry           int16
	CutRecords      int64
}

// The node is killed at random times while topics are constantly paused, resumed, stopped and
// started. Afterwards, `kagami audit`, which replays __mirror_state, must report the same partition
// states as the running node. The audit runs both on the node's files and over the Kafka protocol.
func TestAuditMatchesStateAfterCrashes(t *testing.T) {
	t.Parallel()
	n := EnvInt(t, "KAGAMI_KILLS", 5)
	seed := killSeed(t)
	t.Logf("repeat with KAGAMI_KILLS=%d KAGAMI_KILL_SEED=%d go test -tags integration -run "+
		"TestAuditMatchesStateAfterCrashes ./test/e2e", n, seed)
	rng := rand.New(rand.NewPCG(seed, 2))
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	source := StartNode(t, NodeOptions{})
	node := StartNode(t, NodeOptions{})
	side, err := source.Side()
	require.NoError(t, err)
	t.Cleanup(side.Close)
	adm, err := node.Admin()
	require.NoError(t, err)
	t.Cleanup(adm.Close)
	topics := []string{"one", "two", "three"}
	opts := client.StartOptions{TopicMetadata: map[string]client.TopicMetadata{}}
	for _, topic := range topics {
		testkit.CreateTopic(t, side.cl, topic, 4, 1)
		d, err := side.Topic(ctx, topic)
		require.NoError(t, err)
		opts.TopicMetadata[topic] = client.TopicMetadata{ID: messages.TopicID(d.ID), Partitions: 4}
	}
	bootstrap := source.Bootstrap()
	require.NoError(t, adm.CreateClusterMirror(ctx, "m", map[string]*string{"bootstrap.servers": &bootstrap}))
	_, err = adm.StartMirrorTopics(ctx, "m", topics, opts)
	require.NoError(t, err)

	// Send random pause, resume, stop and start commands for each topic. Ignore their errors,
	// because many commands are invalid in the topic's current state.
	loading, stop := context.WithCancel(ctx)
	var load sync.WaitGroup
	for i, topic := range topics {
		rng := rand.New(rand.NewPCG(seed, uint64(10+i)))
		load.Go(func() {
			one := []string{topic}
			for loading.Err() == nil {
				requestCtx, done := context.WithTimeout(loading, 5*time.Second)
				switch rng.IntN(4) {
				case 0:
					_, _ = adm.PauseMirrorTopics(requestCtx, "m", one)
				case 1:
					_, _ = adm.ResumeMirrorTopics(requestCtx, "m", one)
				case 2:
					_, _ = adm.StopMirrorTopics(requestCtx, "m", one)
				default:
					_, _ = adm.StartMirrorTopics(requestCtx, "m", one, opts)
				}
				done()
				wait(loading, 5*time.Millisecond) // Do not spin while the node is down.
			}
		})
	}
	halt := sync.OnceFunc(func() { stop(); load.Wait() })
	defer halt()
	for kill := range n {
		// The delay randomizes the time of the kill.
		timer := time.NewTimer(time.Duration(100+rng.IntN(900)) * time.Millisecond)
		<-timer.C
		if kill == n-1 {
			halt()
		}
		require.NoError(t, node.Kill9())
		require.NoError(t, node.Start(ctx), "after kill %d", kill+1)
	}
	require.NoError(t, testkit.Poll(ctx, func() error { return compareAuditsWithLiveState(ctx, node, adm) }))
}

// compareAuditsWithLiveState compares the live partition states with the output of `kagami audit`.
// It runs the audit once on the node's files and once over the Kafka protocol.
func compareAuditsWithLiveState(ctx context.Context, node *Node, adm *client.Client) error {
	live, err := Partitions(ctx, adm, "m")
	if err != nil {
		return err
	}
	var want, got []auditedState
	for _, p := range live {
		want = append(want, auditedState{
			p.Topic, p.Partition, p.State, p.LastMirrorEpoch, p.RetryAttempt, p.TruncatedRecords,
		})
	}
	at := strconv.FormatInt(time.Now().UnixMilli(), 10)
	files, err := Run(ctx, "kagami", "audit", "--mirror", "m", "--data", node.DataDir(), "--at", at, "--json")
	if err != nil || files.Code != 0 {
		return errors.Join(err, fmt.Errorf("audit exited with code %d: %s", files.Code, files.Stderr))
	}
	for line := range bytes.Lines([]byte(files.Stdout)) {
		var s auditedState
		if err := json.Unmarshal(line, &s); err != nil {
			return fmt.Errorf("read %q: %w", line, err)
		}
		got = append(got, s)
	}
	if d := cmp.Diff(want, got); d != "" {
		return fmt.Errorf("the replay differs (-live +replay): %s", d)
	}
	for _, more := range [][]string{{"--at", at, "--json"}, {"--events", "--json"}, nil} {
		args := append([]string{"audit", "--mirror", "m"}, more...)
		files, err1 := Run(ctx, "kagami", append(args, "--data", node.DataDir())...)
		protocol, err2 := Run(ctx, "kagami", append(args, "--bootstrap-server", node.Bootstrap())...)
		if err1 != nil || err2 != nil || files != protocol {
			return errors.Join(err1, err2,
				fmt.Errorf("audit %v, files against protocol: %s", more, cmp.Diff(files, protocol)))
		}
	}
	return nil
}
