//go:build integration

package e2e

import (
	"bytes"
	gocmp "cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"kagami/client"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
)

const (
	crashMirror = "m"
	crashTopic  = "t"
	// crashTryTimeout bounds one attempt at a request. A crash normally fails the request much
	// sooner.
	crashTryTimeout = 5 * time.Second
	// crashRunTimeout bounds one run, which takes about three seconds without a crash.
	crashRunTimeout = 2 * time.Minute
	// strayFetchWait is how long a test watches for new records after fetching should have
	// stopped. A fetcher that is wrongly still running would append them within this time.
	strayFetchWait = 100 * time.Millisecond
)

// crashNode is a node that kills itself at chosen places in its code (fault points) and is
// restarted automatically. Its request methods retry until they succeed.
type crashNode struct {
	ctx  context.Context
	node *Node
	adm  *client.Client
	cl   *kgo.Client
	fifo string // path of a FIFO; whileBlocked uses it to pause the node at a fault point

	baseEnv    []string   // environment variables for the node's next start
	restartEnv []string   // replaces baseEnv once the node has started for the first time
	envs       [][]string // each start of the node takes the next entry and adds it to baseEnv
	crashes    int        // number of times the node has crashed; read it only after the ended channel is closed
	failed     error      // set if the node failed for any reason other than an injected crash
	stop       context.CancelFunc
	ended      chan struct{}

	acked []ackedRecord
}

// ackedRecord is a record that the node acknowledged.
type ackedRecord struct {
	value  string
	offset int64
}

// crashNodeOptions configures a crashNode.
//
// blockAt lists the fault points (named places in the server's code, see package invariant) at
// which a test can block the node. blockAtAfterRestart, if set, replaces that list after a crash.
// Set it if a restarting node could reach a blockAt point while holding a replica's lock, because
// the node would then never become ready.
type crashNodeOptions struct {
	dir                          string
	blockAt, blockAtAfterRestart string
	props                        map[string]string
	envs                         [][]string
}

// newCrashNode starts a node. Each start or restart of the node takes its extra environment
// variables from the next entry of o.envs.
func newCrashNode(ctx context.Context, o crashNodeOptions) (*crashNode, error) {
	path, err := FaultServer()
	if err != nil {
		return nil, err
	}
	n := &crashNode{ctx: ctx, ended: make(chan struct{}), envs: o.envs, fifo: filepath.Join(o.dir, "fifo")}
	if o.blockAt != "" {
		n.baseEnv = []string{"KAGAMI_FAULT_HOLD=" + o.blockAt + "=" + n.fifo}
		n.restartEnv = []string{"KAGAMI_FAULT_HOLD=" + gocmp.Or(o.blockAtAfterRestart, o.blockAt) + "=" + n.fifo}
	}
	props := map[string]string{"mirror.state.topic.num.partitions": "1", "mirror.metadata.refresh.interval.ms": "300"}
	maps.Copy(props, o.props)
	if n.node, err = PrepareNode(NodeOptions{Dir: o.dir, Program: path, Properties: props}); err != nil {
		return nil, err
	}
	if n.adm, err = client.New(kgo.SeedBrokers(n.node.Bootstrap()), kgo.RequestRetries(0)); err != nil {
		return nil, err
	}
	n.cl, err = testkit.NewClient(n.node.Bootstrap(), kgo.RequestRetries(0), kgo.MaxVersions(kversion.V3_3_0()),
		kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }))
	if err != nil {
		return nil, err
	}
	watching, stop := context.WithCancel(ctx)
	n.stop = stop
	n.setNextEnv()
	go n.restartAfterCrashes(watching)
	return n, nil
}

// setNextEnv sets the environment variables for the node's next start: n.baseEnv plus the next
// entry of n.envs.
func (n *crashNode) setNextEnv() {
	env := n.baseEnv
	if len(n.envs) > 0 {
		env = append(slices.Clone(env), n.envs[0]...)
		n.envs = n.envs[1:]
	}
	n.node.SetEnv(env...)
	n.baseEnv = n.restartEnv
}

// restartAfterCrashes starts the node and restarts it after every injected crash. It returns when
// ctx ends or the node fails for another reason.
func (n *crashNode) restartAfterCrashes(ctx context.Context) {
	defer close(n.ended)
	for {
		// Finish the start even if ctx ends. A process that has only just begun cannot handle SIGTERM yet.
		err := n.node.Start(n.ctx)
		if err != nil && (n.node.process == nil || n.node.process.Running()) {
			if ctx.Err() == nil {
				n.failed = err
			}
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-n.node.process.Done():
		}
		n.crashes++
		if !strings.Contains(fmt.Sprint(n.node.process.Err()), "killed") {
			n.failed = fmt.Errorf("the node exited unexpectedly: %w\n%s", n.node.process.Err(), n.node.process.Tail(40))
			return
		}
		n.setNextEnv()
	}
}

// close stops restarting the node and shuts it down.
func (n *crashNode) close() error {
	n.stop()
	<-n.ended
	n.adm.Close()
	n.cl.Close()
	return errors.Join(n.failed, n.shutDown(), n.node.Close())
}

// shutDown stops the node gracefully. If it crashes during shutdown, it is restarted and
// stopped again.
func (n *crashNode) shutDown() error {
	if n.node.process == nil || n.failed != nil {
		return nil
	}
	err := n.node.Stop()
	if err == nil || !strings.Contains(err.Error(), "killed") || strings.Contains(err.Error(), "did not end") {
		return err
	}
	n.crashes++
	n.node.SetEnv()
	ctx, cancel := context.WithTimeout(context.Background(), nodeStartTimeout)
	defer cancel()
	if err := n.node.Start(ctx); err != nil {
		return err
	}
	return n.node.Stop()
}

// retry calls f until it succeeds. From the second attempt on, the errors in alreadyDone count as
// success, because they show that an earlier attempt took effect.
func (n *crashNode) retry(what string, f func(ctx context.Context) error, alreadyDone ...error) error {
	retried := false
	var gone error
	err := testkit.Poll(n.ctx, func() error {
		ctx, cancel := context.WithTimeout(n.ctx, crashTryTimeout)
		defer cancel()
		err := f(ctx)
		matches := func(d error) bool { return errors.Is(err, d) }
		if err == nil || (retried && slices.ContainsFunc(alreadyDone, matches)) {
			return nil
		}
		retried = true
		select {
		case <-n.ended:
			gone = fmt.Errorf("the node is gone: %w, last: %w", errors.Join(n.failed, context.Cause(n.ctx)), err)
			return nil
		default:
			return err
		}
	})
	if err = errors.Join(err, gone); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// whileBlocked calls trigger, waits until the node blocks at one of the places in its code that
// crashNodeOptions.blockAt lists, runs f and then releases the node. If the node crashes in the
// meantime, the new process blocks again.
func (n *crashNode) whileBlocked(trigger, f func() error) error {
	if err := syscall.Mkfifo(n.fifo, 0o600); err != nil {
		return fmt.Errorf("create FIFO: %w", err)
	}
	if err := trigger(); err != nil {
		return err
	}
	var pipe *os.File
	err := n.retry("wait for a held point", func(context.Context) (err error) {
		pipe, err = os.OpenFile(n.fifo, os.O_WRONLY|syscall.O_NONBLOCK, 0)
		return err
	})
	if err != nil {
		return err
	}
	err = f()
	return errors.Join(err, os.Remove(n.fifo), pipe.Close())
}

// retryTopicRequest is like retry, for requests that return per-topic results.
func (n *crashNode) retryTopicRequest(
	what string, f func(context.Context, string, []string) (client.TopicResults, error), alreadyDone ...error,
) error {
	return n.retry(what, func(ctx context.Context) error {
		res, err := f(ctx, crashMirror, []string{crashTopic})
		return errors.Join(err, res.Err())
	}, alreadyDone...)
}

func (n *crashNode) createMirror(bootstrap string) error {
	return n.retry("create mirror", func(ctx context.Context) error {
		return n.adm.CreateClusterMirror(ctx, crashMirror, map[string]*string{"bootstrap.servers": &bootstrap})
	}, messages.ErrMirrorExists)
}

func (n *crashNode) startTopic(id messages.TopicID, partitions int32, force bool) error {
	return n.retryTopicRequest("start",
		func(ctx context.Context, mirror string, topics []string) (client.TopicResults, error) {
			return n.adm.StartMirrorTopics(ctx, mirror, topics, client.StartOptions{
				TopicMetadata: map[string]client.TopicMetadata{crashTopic: {ID: id, Partitions: partitions}},
				Force:         force,
			})
		}, messages.ErrTopicInMirror)
}

func (n *crashNode) requestStop() error {
	return n.retryTopicRequest("stop", func(ctx context.Context, m string, t []string) (client.TopicResults, error) {
		return n.adm.StopMirrorTopics(ctx, m, t)
	})
}

// requestStopAndConfirm requests a stop and waits until the partition's desired state is "stopped".
func (n *crashNode) requestStopAndConfirm() error {
	if err := n.requestStop(); err != nil {
		return err
	}
	return n.retry("wait for desired state stopped", func(ctx context.Context) error {
		rows, err := n.node.Query(ctx, "partitions")
		if err == nil && (len(rows) == 0 || rows[0]["desired"] != "stopped") {
			err = fmt.Errorf("partitions are %v", rows)
		}
		return err
	})
}

func (n *crashNode) stopTopic() (client.DescribedPartition, error) {
	if err := n.requestStop(); err != nil {
		return client.DescribedPartition{}, err
	}
	return n.awaitState("STOPPED")
}

func (n *crashNode) requestPause() error {
	return n.retryTopicRequest("pause", n.adm.PauseMirrorTopics, messages.ErrAlreadyPaused)
}

func (n *crashNode) pauseTopic() error {
	if err := n.requestPause(); err != nil {
		return err
	}
	_, err := n.awaitState("PAUSED")
	return err
}

func (n *crashNode) resumeTopic() error {
	return n.retryTopicRequest("resume", n.adm.ResumeMirrorTopics, messages.ErrNotPaused)
}

// awaitPartition waits until ok accepts the description of partition 0.
func (n *crashNode) awaitPartition(
	ok func(client.DescribedPartition) error,
) (found client.DescribedPartition, err error) {
	err = n.retry("describe", func(ctx context.Context) error {
		ps, err := Partitions(ctx, n.adm, crashMirror)
		if err != nil {
			return err
		}
		for _, p := range ps {
			if p.Topic == crashTopic && p.Partition == 0 {
				found = p
				return ok(p)
			}
		}
		return errors.New("the partition isn't described")
	})
	return found, err
}

func (n *crashNode) awaitState(states ...string) (client.DescribedPartition, error) {
	return n.awaitPartition(func(p client.DescribedPartition) error {
		if !slices.Contains(states, p.State) {
			return fmt.Errorf("it is %s (%s), want %v", p.State, p.ErrorText, states)
		}
		return nil
	})
}

// awaitEndOffset waits until the partition is MIRRORING, its log ends at endOffset and its retry
// count is zero.
func (n *crashNode) awaitEndOffset(endOffset int64) (client.DescribedPartition, error) {
	return n.awaitPartition(func(p client.DescribedPartition) error {
		if p.State != "MIRRORING" || p.DestinationOffset != endOffset || p.RetryAttempt != 0 {
			return fmt.Errorf("it is %s (%s) at %d after %d failures, the source at %d",
				p.State, p.ErrorText, p.DestinationOffset, p.RetryAttempt, endOffset)
		}
		return nil
	})
}

// produceOnce sends one record and returns its offset.
func (n *crashNode) produceOnce(ctx context.Context, spec stub.Spec) (int64, error) {
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = int32(crashTryTimeout.Milliseconds())
	t := kmsg.NewProduceRequestTopic()
	t.Topic = crashTopic
	p := kmsg.NewProduceRequestTopicPartition()
	spec.Timestamp = time.Now().UnixMilli()
	p.Records = stub.Build(spec)
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	// Send a raw request, because a kgo producer waits ten seconds after a lost connection.
	resp, err := req.RequestWith(ctx, n.cl)
	if err != nil {
		return 0, err
	}
	result := resp.Topics[0].Partitions[0]
	return result.BaseOffset, kerr.ErrorForCode(result.ErrorCode)
}

// produce writes one record idempotently, so retries cannot duplicate it.
func (n *crashNode) produce(value string, pid int64, sequence int32) error {
	return n.retry("produce "+value, func(ctx context.Context) error {
		offset, err := n.produceOnce(ctx, stub.Spec{
			Producer: true, ProducerID: pid, BaseSequence: sequence, Records: []stub.Record{{Value: []byte(value)}},
		})
		if err == nil {
			n.acked = append(n.acked, ackedRecord{value, offset})
		}
		return err
	})
}

// checkReadOnly checks that the topic rejects writes.
func (n *crashNode) checkReadOnly() error {
	return n.retry("a write that must be refused", func(ctx context.Context) error {
		_, err := n.produceOnce(ctx, stub.Spec{Records: []stub.Record{{Value: []byte("refused")}}})
		if !errors.Is(err, kerr.PolicyViolation) {
			return errors.Join(errors.New("want POLICY_VIOLATION"), err)
		}
		return nil
	})
}

// listOffset returns the earliest (-2) or latest (-1) offset.
func (n *crashNode) listOffset(ctx context.Context, timestamp int64) (int64, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	t := kmsg.NewListOffsetsRequestTopic()
	t.Topic = crashTopic
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Timestamp = timestamp
	p.CurrentLeaderEpoch = -1
	t.Partitions = append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	resp, err := req.RequestWith(ctx, n.cl)
	if err != nil {
		return 0, err
	}
	got := resp.Topics[0].Partitions[0]
	return got.Offset, kerr.ErrorForCode(got.ErrorCode)
}

// awaitLogStart waits until the log start offset equals want.
func (n *crashNode) awaitLogStart(want int64) error {
	return n.retry("log start", func(ctx context.Context) error {
		got, err := n.listOffset(ctx, -2)
		if err == nil && got != want {
			err = fmt.Errorf("it is %d, want %d", got, want)
		}
		return err
	})
}

// leaderEpoch returns the partition's leader epoch from Metadata.
func (n *crashNode) leaderEpoch() (epoch int32, err error) {
	err = n.retry("metadata", func(ctx context.Context) error {
		req := kmsg.NewPtrMetadataRequest()
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = new(crashTopic)
		req.Topics = append(req.Topics, t)
		resp, err := req.RequestWith(ctx, n.cl) // Send a raw request, because kadm could return cached metadata.
		if err != nil {
			return err
		}
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) == 0 {
			return fmt.Errorf("%d topics", len(resp.Topics))
		}
		p := resp.Topics[0].Partitions[0]
		epoch = p.LeaderEpoch
		return kerr.ErrorForCode(p.ErrorCode)
	})
	return epoch, err
}

// checkAudit checks that `kagami audit --at`, which replays __mirror_state from the node's files,
// reports the same partition states as DescribeClusterMirrors.
func (n *crashNode) checkAudit() error {
	type row struct {
		Topic           string
		Partition       int32
		State           string
		LastMirrorEpoch int32
		Retry           int16
		LeaderEpoch     int32
		CutRecords      int64
		CutFrom, CutTo  int64
		GapFrom, GapTo  int64
	}
	return n.retry("audit", func(ctx context.Context) error {
		live, err := Partitions(ctx, n.adm, crashMirror)
		if err != nil {
			return err
		}
		var want, got []row
		for _, p := range live {
			want = append(want, row{
				p.Topic, p.Partition, p.State, p.LastMirrorEpoch, p.RetryAttempt, p.LeaderEpoch, p.TruncatedRecords,
				p.TruncatedFrom, p.TruncatedTo, p.GapFrom, p.GapTo,
			})
		}
		at := strconv.FormatInt(time.Now().UnixMilli()+1, 10)
		cmd := exec.CommandContext(ctx, n.node.program, "audit", "--mirror", crashMirror, "--data", n.node.DataDir(),
			"--at", at, "--json")
		var output bytes.Buffer
		cmd.Stderr = &output
		out, err := cmd.Output()
		if err != nil {
			return fmt.Errorf("%w: %s", err, output.String())
		}
		for line := range bytes.Lines(out) {
			r := row{CutFrom: -1, CutTo: -1, GapFrom: -1, GapTo: -1}
			if err := json.Unmarshal(line, &r); err != nil {
				return fmt.Errorf("read %q: %w", line, err)
			}
			got = append(got, r)
		}
		if d := cmp.Diff(want, got); d != "" || output.Len() > 0 {
			return fmt.Errorf("the replay differs (-live +replay): %s%s", output.String(), d)
		}
		return nil
	})
}

// crashContext returns a context that expires after crashRunTimeout. It compiles the server first,
// so that compilation does not use up the timeout.
func crashContext(t *testing.T) (context.Context, context.CancelFunc) {
	t.Helper()
	_, _ = FaultServer() // If the build fails, newCrashNode gets the same error and reports it.
	return context.WithTimeout(t.Context(), crashRunTimeout)
}
