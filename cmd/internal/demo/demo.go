// Package demo implements `kagami demo`. [Run] starts two clusters as child processes, mirrors
// under load, kills the source, fails over, fails back and compares the results.
package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/client/failover"
	"kagami/cmd/internal/screen"
	"kagami/cmd/internal/verify"
	"kagami/messages"
)

const mirrorName = "demo"

// loadTopics receive the steady load.
var loadTopics = []string{"orders", "payments"}

// demo holds the state of one run. A is the source cluster and B the destination.
type demo struct {
	Options
	out    io.Writer
	dir    string
	topics []string // the mirrored topics

	a                *nodeProcess
	b                []*nodeProcess
	clientA, clientB *clusterClient
}

// Options configures Run.
type Options struct {
	SourceBootstrap string        // Kafka source cluster; if empty, the demo starts a Kagami node
	SourceCommand   string        // shell command that runs the Kafka source; if empty, that source is already running
	TargetBootstrap string        // Kafka cluster C that the failover makes writable; if empty, that is B
	Phase           time.Duration // duration of each load phase
	Rate            int           // records to produce per second
	Nodes           int           // size of the destination cluster: 1, or at least 3
	Keep            bool          // do not delete the nodes' data and log files when the demo ends
	Live            bool          // keep mirroring under load until ctx ends, instead of failing over
	Rewind          bool          // make mistakes on the source and rewind them, instead of losing the source
}

// Run runs the demo. Unless Live is set, it returns nil only if the copy equals its source byte for
// byte, or with Rewind what the source had before the mistakes.
func Run(ctx context.Context, o Options, stdout, stderr io.Writer) error {
	dir, err := os.MkdirTemp("", "kagami-demo-")
	if err != nil {
		return fmt.Errorf("create the demo directory: %w", err)
	}
	d := &demo{out: stdout, dir: dir, topics: loadTopics, Options: o}
	ownsSource := o.SourceBootstrap == "" || o.SourceCommand != ""
	if !o.Live && !o.Rewind && ownsSource { // the demo kills the source
		d.topics = slices.Concat(loadTopics, []string{accountsTopic})
	}
	defer func() {
		d.shutdown()
		if o.Keep {
			_, _ = fmt.Fprintf(stdout, "kept %s\n", dir)
			return
		}
		if err := os.RemoveAll(dir); err != nil {
			_, _ = fmt.Fprintf(stderr, "remove %s: %v\n", dir, err)
		}
	}()
	steps := []func(context.Context) error{
		d.startClusters, d.mirrorUnderLoad, d.failover, d.checkTotal, d.compareReplicas, d.restartSource, d.failback,
		d.compareFailback,
	}
	if d.SourceCommand != "" {
		steps = []func(context.Context) error{
			d.startClusters, d.mirrorUnderLoad, d.failover, d.checkTotal, d.compareReplicas, d.restartSource,
			d.returnFromKagami,
		}
	} else if d.SourceBootstrap != "" {
		steps = []func(context.Context) error{
			d.startClusters, d.mirrorUnderLoad, d.compareMirror, d.failover, d.compareReplicas,
		}
	}
	if d.TargetBootstrap != "" {
		steps = []func(context.Context) error{d.startClusters, d.mirrorUnderLoad, d.failOverToTarget}
		if d.SourceCommand != "" {
			steps = append(steps, d.restartSource, d.returnFromTarget)
		}
	}
	if d.Rewind {
		steps = []func(context.Context) error{d.startClusters, d.mirrorWithWindow, d.makeMistakes, d.rewind}
	}
	if d.Live {
		steps = []func(context.Context) error{d.startClusters, d.mirrorUntilInterrupted}
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (d *demo) logf(format string, args ...any) { _, _ = fmt.Fprintf(d.out, format+"\n", args...) }

func (d *demo) shutdown() {
	for _, c := range []*clusterClient{d.clientA, d.clientB} {
		if c != nil {
			c.close()
		}
	}
	for _, n := range append([]*nodeProcess{d.a}, d.b...) {
		if n != nil {
			n.kill()
		}
	}
}

func (d *demo) startClusters(ctx context.Context) error {
	var err error
	if d.SourceBootstrap == "" || d.SourceCommand != "" {
		if d.a, err = newNodeProcess("A", d.dir); err != nil {
			return err
		}
		if d.SourceCommand != "" {
			d.a.kafka = d.SourceBootstrap
			d.a.command = d.SourceCommand
		}
		if err = d.a.start(ctx); err != nil {
			return err
		}
	}
	if err = d.startDestination(ctx); err != nil {
		return err
	}
	if d.clientA, err = connect(d.sourceAddr()); err != nil {
		return err
	}
	if d.clientB, err = connect(d.destinationAddrs()); err != nil {
		return err
	}
	d.logf("1. Source A at %s, destination B at %s.", d.sourceAddr(), d.destinationAddrs())
	for _, topic := range d.topics {
		partitions := map[string]int32{"orders": 3, "payments": 1, accountsTopic: accounts}[topic]
		resp, err := d.clientA.admin.CreateTopics(ctx, partitions, 1, d.topicConfigs(), topic)
		if err == nil {
			err = resp[topic].Err
		}
		if err != nil {
			return fmt.Errorf("create topic %s on A: %w", topic, err)
		}
	}
	return nil
}

func (d *demo) sourceAddr() string {
	if d.SourceBootstrap != "" {
		return d.SourceBootstrap
	}
	return d.a.kafka
}

// mirrorUnderLoad produces to source A while destination B mirrors it. It ends by killing A,
// unless A is an external cluster.
func (d *demo) mirrorUnderLoad(ctx context.Context) error {
	load, err := startLoad(ctx, d.sourceAddr(), loadTopics, d.Rate)
	if err != nil {
		return err
	}
	d.logf("2. Producing %d records/s of %d bytes to A. B mirrors %s.",
		d.Rate, recordBytes, strings.Join(d.topics, ", "))
	if err := createAndStartMirror(ctx, d.clientB, d.clientA, d.sourceAddr(), d.topics); err != nil {
		return errors.Join(err, load.finish(ctx, false))
	}
	stopTransfers, err := d.startTransfers(ctx)
	if err != nil {
		return errors.Join(err, load.finish(ctx, false))
	}
	defer stopTransfers()
	if err := d.addTarget(ctx); err != nil {
		return errors.Join(err, load.finish(ctx, false))
	}
	if err := d.watchMirroring(ctx); err != nil {
		return errors.Join(err, load.finish(ctx, false))
	}
	if err := d.checkReadOnly(ctx); err != nil {
		return errors.Join(err, load.finish(ctx, false))
	}
	if d.a != nil {
		d.a.kill()
		d.logf("3. Killed A (kill -9) under load, after it had acknowledged %d records.", load.acked.Load())
		return load.finish(ctx, false)
	}
	d.logf("3. Stopped producing. A has acknowledged %d records.", load.acked.Load())
	return load.finish(ctx, true)
}

func (d *demo) checkReadOnly(ctx context.Context) error {
	_, err := produceOne(ctx, d.destinationAddrs(), d.topics[0], "too early")
	if err == nil {
		return fmt.Errorf("destination B accepted a write to mirror topic %s", d.topics[0])
	}
	d.logf("   A write to B is refused: %v", err)
	return nil
}

// printProgress prints offsets, lag and throughput twice a second for the given duration.
func (d *demo) printProgress(ctx context.Context, duration time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	tick := time.NewTicker(500 * time.Millisecond)
	defer tick.Stop()
	last := int64(-1)
	lastAt := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		desc, err := d.clientB.mirrors.DescribeClusterMirrors(ctx, []string{mirrorName}, client.DescribeOptions{})
		if err != nil {
			continue // the end of the phase may have cut the request short
		}
		var src, dst, lag int64
		states := map[string]int{}
		for _, p := range desc.Mirrors[mirrorName].Partitions {
			src = src + max(0, p.SourceOffset)
			dst = dst + max(0, p.DestinationOffset)
			lag = lag + max(0, p.Lag)
			states[p.State]++
		}
		now := time.Now()
		if last < 0 {
			last = dst // report a throughput of 0 until there is an earlier sample to compare with
		}
		d.logf("   source %8d  destination %8d  lag %6d  %6.1f MB/s  %s", src, dst, lag,
			float64((dst-last)*recordBytes)/1e6/now.Sub(lastAt).Seconds(), screen.Tally(states))
		last = dst
		lastAt = now
	}
}

// failover stops mirroring on destination B and then produces to B.
func (d *demo) failover(ctx context.Context) error {
	began := time.Now()
	bounded, cancel := context.WithTimeoutCause(ctx, time.Minute, messages.ErrTimedOut)
	defer cancel()
	options := failover.Options{Mirror: mirrorName, Topics: d.topics}
	if _, err := failover.Failover(bounded, d.clientB.mirrors, options); err != nil {
		return fmt.Errorf("fail over: %w", err)
	}
	offset, err := produceOne(ctx, d.destinationAddrs(), d.topics[0], "first write after the failover")
	if err != nil {
		return fmt.Errorf("first write on B: %w", err)
	}
	d.logf("4. Failed over to B. It accepted its first write at offset %d after %d ms.",
		offset, time.Since(began).Milliseconds())
	load, err := startLoad(ctx, d.destinationAddrs(), loadTopics, d.Rate)
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
	case <-time.After(d.Phase / 2):
	}
	if err := load.finish(ctx, true); err != nil {
		return fmt.Errorf("finish the load on B: %w", err)
	}
	d.logf("   B accepted %d more records.", load.acked.Load())
	if n := load.failed.Load(); n > 0 {
		return fmt.Errorf("%d writes on B failed, the last with: %w", n, *load.lastErr.Load())
	}
	return nil
}

// restartSource restarts the original source A with its data.
func (d *demo) restartSource(ctx context.Context) error {
	if err := d.a.start(ctx); err != nil {
		return err
	}
	if err := d.endTransfers(ctx); err != nil {
		return fmt.Errorf("end the open transaction on A: %w", err)
	}
	var before int64
	// Kafka elects the partitions' leaders shortly after it begins to serve requests.
	hasLeaders := func() (bool, string, error) {
		var err error
		before, err = d.clientA.sumEndOffsets(ctx, d.topics)
		return err == nil, fmt.Sprint(err), nil
	}
	if err := waitFor(ctx, time.Minute, hasLeaders); err != nil {
		return fmt.Errorf("list end offsets on A: %w", err)
	}
	target, err := d.clientB.countRecords(ctx, d.topics)
	if err != nil {
		return fmt.Errorf("count the records on B: %w", err)
	}
	d.logf("5. Restarted A with %d records; B has %d. Both include the transfers and their markers.", before, target)
	return nil
}

// failback makes the original source A mirror B, which took over at the failover.
func (d *demo) failback(ctx context.Context) error {
	target, err := d.clientB.sumEndOffsets(ctx, d.topics)
	if err != nil {
		return fmt.Errorf("list end offsets on B: %w", err)
	}
	d.logf("   Failing back: A now mirrors B.")
	began := time.Now()
	if err := createAndStartMirror(ctx, d.clientA, d.clientB, d.destinationAddrs(), d.topics); err != nil {
		return err
	}
	hasFailedBack := func() (bool, string, error) {
		now, err := d.clientA.sumEndOffsets(ctx, d.topics)
		return now == target, fmt.Sprintf("A is at %d of %d", now, target), err
	}
	if err := waitFor(ctx, time.Minute, hasFailedBack); err != nil {
		return fmt.Errorf("failback: %w", err)
	}
	desc, err := d.clientA.mirrors.DescribeClusterMirrors(ctx, []string{mirrorName}, client.DescribeOptions{})
	if err != nil {
		return fmt.Errorf("describe the mirror on A: %w", err)
	}
	var truncated int64
	for _, p := range desc.Mirrors[mirrorName].Partitions {
		truncated += p.TruncatedRecords
	}
	d.logf("   A caught up after %d ms. It truncated %d records that never reached B and copied only the difference.",
		time.Since(began).Milliseconds(), truncated)
	return nil
}

// compareFailback verifies that, after the failback, cluster A is an exact copy of cluster B.
func (d *demo) compareFailback(ctx context.Context) error {
	if err := d.compare(ctx, d.a.kafka); err != nil {
		return err
	}
	d.logf("6. Every batch on A equals the one on B, byte for byte.")
	return nil
}

// compareMirror waits until destination B has caught up and verifies that it is an exact copy of
// source A.
func (d *demo) compareMirror(ctx context.Context) error {
	hasCaughtUp := func() (bool, string, error) {
		src, err := d.clientA.sumEndOffsets(ctx, d.topics)
		if err != nil {
			return false, "", err
		}
		dst, err := d.clientB.sumEndOffsets(ctx, d.topics)
		return src == dst, fmt.Sprintf("B is at %d of %d", dst, src), err
	}
	if err := waitFor(ctx, time.Minute, hasCaughtUp); err != nil {
		return fmt.Errorf("catch up: %w", err)
	}
	if err := d.compare(ctx, d.destinationAddrs()); err != nil {
		return err
	}
	d.logf("   Every batch on B equals the one on A, byte for byte.")
	return nil
}

func (d *demo) compare(ctx context.Context, bootstrap string) error {
	options := verify.Options{Mirror: mirrorName, Bootstrap: bootstrap, Topics: ".*", Deep: true, Notes: d.out}
	if err := verify.Run(ctx, options, d.out); err != nil {
		return fmt.Errorf("compare source and destination: %w", err)
	}
	return nil
}

// createAndStartMirror creates the mirror on dst and starts the topics, using their IDs and partition
// counts on src.
func createAndStartMirror(ctx context.Context, dst, src *clusterClient, bootstrap string, topics []string) error {
	if err := dst.mirrors.CreateClusterMirror(ctx, mirrorName,
		map[string]*string{"bootstrap.servers": &bootstrap}); err != nil {
		return fmt.Errorf("create mirror: %w", err)
	}
	meta := map[string]client.TopicMetadata{}
	// A new topic takes a moment to appear in a broker's metadata.
	showsAllTopics := func() (bool, string, error) {
		details, err := src.admin.ListTopics(ctx, topics...)
		if err != nil {
			return false, "", fmt.Errorf("list topics of the source: %w", err)
		}
		clear(meta)
		for _, t := range details {
			if t.Err == nil && len(t.Partitions) > 0 {
				meta[t.Topic] = client.TopicMetadata{ID: messages.TopicID(t.ID), Partitions: int32(len(t.Partitions))}
			}
		}
		return len(meta) == len(topics), fmt.Sprintf("the source shows %d of %d topics", len(meta), len(topics)), nil
	}
	if err := waitFor(ctx, time.Minute, showsAllTopics); err != nil {
		return err
	}
	results, err := dst.mirrors.StartMirrorTopics(ctx, mirrorName, topics, client.StartOptions{TopicMetadata: meta})
	if err == nil {
		err = results.Err()
	}
	if err != nil {
		return fmt.Errorf("start mirror topics: %w", err)
	}
	return nil
}

// waitFor polls check until it reports done. On timeout, the error includes the last status that
// check returned.
func waitFor(ctx context.Context, timeout time.Duration, check func() (done bool, seen string, err error)) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		done, seen, err := check()
		if err != nil {
			return err
		}
		if done {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("not done after %s: %s", timeout, seen)
		case <-tick.C:
		}
	}
}

// produceOne writes one record and returns its offset.
func produceOne(ctx context.Context, bootstrap, topic, value string) (int64, error) {
	l, err := startLoad(ctx, bootstrap, []string{topic}, 0)
	if err != nil {
		return 0, err
	}
	l.stop()
	l.done.Wait()
	defer l.client.Close()
	rec, err := l.client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).First()
	if err != nil {
		return 0, err
	}
	return rec.Offset, nil
}
