//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/testkit"
)

// memberRecord is a record consumed by a group member.
type memberRecord struct {
	member    string
	partition int32
	offset    int64
	value     string
}

// membership controls the members of a consumer group and collects their output.
type membership struct {
	join, leave func(name string) error
	close       func() error
	stderr      string // the client's standard error; set by close

	mu      sync.Mutex
	records []memberRecord
	left    map[string]bool
	err     error
}

// parseLine parses a line of client output: "record NAME PARTITION OFFSET VALUE" or "left
// NAME".
func (m *membership) parseLine(line string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f := strings.Fields(line)
	switch {
	case len(f) == 2 && f[0] == "left":
		m.left[f[1]] = true
	case len(f) == 5 && f[0] == "record":
		p, errP := strconv.ParseInt(f[2], 10, 32)
		o, errO := strconv.ParseInt(f[3], 10, 64)
		m.records = append(m.records, memberRecord{f[1], int32(p), o, f[4]})
		m.err = errors.Join(m.err, errP, errO)
	default:
		m.err = errors.Join(m.err, fmt.Errorf("unexpected client output %q", line))
	}
}

// recordsAfter returns the consumed records after the first n, and the total count.
func (m *membership) recordsAfter(n int) ([]memberRecord, int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return append([]memberRecord(nil), m.records[n:]...), len(m.records), m.err
}

func (m *membership) checkLeft(name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.left[name] {
		return errors.Join(fmt.Errorf("member %s has not left", name), m.err)
	}
	return m.err
}

// lineWriter is an io.Writer that calls a function for each complete line.
type lineWriter struct {
	rest string
	each func(string)
}

func (w *lineWriter) Write(b []byte) (int, error) {
	w.rest += string(b)
	for {
		line, rest, ok := strings.Cut(w.rest, "\n")
		if !ok {
			return len(b), nil
		}
		w.rest = rest
		if line = strings.TrimSpace(line); line != "" {
			w.each(line)
		}
	}
}

// startMemberProcess starts a process that hosts group members and reads join and leave commands
// from standard input. The process exits when its input is closed.
func startMemberProcess(t *testing.T, command ...string) *membership {
	t.Helper()
	m := &membership{left: map[string]bool{}}
	cmd := exec.Command(command[0], command[1:]...)
	var errs strings.Builder
	cmd.Stdout = &lineWriter{each: m.parseLine}
	cmd.Stderr = &errs
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	order := func(what string) func(string) error {
		return func(name string) error {
			_, err := io.WriteString(in, what+" "+name+"\n")
			return err
		}
	}
	m.join, m.leave = order("join"), order("leave")
	m.close = sync.OnceValue(func() error {
		err := errors.Join(in.Close(), cmd.Wait())
		m.stderr = errs.String()
		if err != nil {
			return fmt.Errorf("%s: %w: %s", command[0], err, errs.String())
		}
		return nil
	})
	t.Cleanup(func() {
		if t.Failed() {
			// Kill the client first, because m.close would wait forever if the client is stuck.
			_ = cmd.Process.Kill()
			_ = m.close()
			t.Logf("--- members:\n%s", errs.String())
		}
	})
	return m
}

func (c clientRun) testClassicGroup(t *testing.T) string {
	t.Helper()
	return c.testGroup(t, "classic")
}

func (c clientRun) testConsumerProtocolGroup(t *testing.T) string {
	t.Helper()
	return c.testGroup(t, "consumer")
}

// testGroup checks that a consumer group skips no records during rebalances.
func (c clientRun) testGroup(t *testing.T, protocol string) string {
	t.Helper()
	const partitions = 4
	topic := c.prefix + "-group-" + protocol
	group := c.prefix + "-" + protocol
	c.createTopic(c.ctx, t, topic, partitions)
	m, ends := c.joinAndLeave(t, topic, group, protocol, partitions)
	c.checkAllConsumed(t, m, ends)
	return works
}

// joinAndLeave produces continuously while member a joins the group, b joins, a leaves and b
// leaves. It checks that the group has committed the log end offsets, and returns the members'
// output and those offsets.
func (c clientRun) joinAndLeave(
	t *testing.T, topic, group, protocol string, partitions int,
) (*membership, map[int32]int64) {
	t.Helper()
	quiet, stop := c.startProducer(t, topic, partitions)
	m := c.c.members(t, c.jobArgs("topic="+topic, "group="+group, "protocol="+protocol)...)
	// read waits until the predicate accepts the records that were consumed since the previous
	// read.
	at := 0
	read := func(what string, enough func([]memberRecord) bool) {
		t.Helper()
		ctx, cancel := context.WithTimeout(c.ctx, testkit.Timeout)
		defer cancel()
		var all int
		require.NoError(t, testkit.Poll(ctx, func() error {
			records, n, err := m.recordsAfter(at)
			if err != nil {
				return err
			}
			all = n
			if !enough(records) {
				return fmt.Errorf("only %d new records", len(records))
			}
			return nil
		}), what)
		at = all
	}
	owns := func(name string, count int) func([]memberRecord) bool {
		return func(records []memberRecord) bool {
			parts := map[int32]bool{}
			for _, r := range records {
				if r.member == name {
					parts[r.partition] = true
				}
			}
			return len(parts) >= count
		}
	}
	require.NoError(t, m.join("a"))
	read("a has all partitions", owns("a", partitions))
	require.NoError(t, m.join("b"))
	read("b has some", owns("b", 1))
	read("both have some", func(records []memberRecord) bool { return owns("a", 1)(records) && owns("b", 1)(records) })
	// On SIGTERM, kcat can commit a record that it has not printed, which would look like a skipped
	// record. So pause the producer and let the members catch up before one of them leaves.
	if c.c.name == "kcat" {
		quiet.Lock()
		c.awaitCaughtUp(t, m, topic)
	}
	require.NoError(t, m.leave("a"))
	require.NoError(t, testkit.Poll(c.ctx, func() error { return m.checkLeft("a") }))
	if c.c.name == "kcat" {
		quiet.Unlock()
	}
	_, at, _ = m.recordsAfter(0)
	read("b has all partitions", owns("b", partitions))
	ends := stop()
	c.awaitCaughtUp(t, m, topic)
	require.NoError(t, m.leave("b"))
	require.NoError(t, testkit.Poll(c.ctx, func() error { return m.checkLeft("b") }))
	require.NoError(t, m.close())
	c.awaitEmptyGroup(t, group)
	require.Equal(t, ends, c.committedOffsets(c.ctx, t, group, topic),
		"the group must have committed the log end offsets")
	return m, ends
}

// checkAllConsumed verifies that every record was consumed. A rebalance before a commit may
// cause duplicates. Order is checked per member only, because members can be separate
// processes.
func (c clientRun) checkAllConsumed(t *testing.T, m *membership, ends map[int32]int64) {
	t.Helper()
	records, _, err := m.recordsAfter(0)
	require.NoError(t, err)
	type place struct {
		partition int32
		offset    int64
	}
	type reader struct {
		member    string
		partition int32
	}
	read := map[place]string{}
	at := map[reader]int64{}
	back := 0
	for _, r := range records {
		p := place{r.partition, r.offset}
		who := reader{r.member, r.partition}
		if before, ok := read[p]; ok {
			require.Equal(t, before, r.value, "%v", p)
		}
		read[p] = r.value
		if last, ok := at[who]; ok && r.offset <= last {
			back++
		}
		at[who] = r.offset
	}
	total := 0
	for p, end := range ends {
		total += int(end)
		for o := range end {
			if _, ok := read[place{p, o}]; !ok {
				t.Fatalf("record %d of partition %d was skipped", o, p)
			}
			var number int32
			var index int64
			_, err := fmt.Sscanf(read[place{p, o}], "v%d-%d", &number, &index)
			require.NoError(t, err)
			require.Equal(t, place{p, o}, place{number, index}, "each record is stored once and in order")
		}
	}
	require.Len(t, read, total)
	again := len(records) - total
	t.Logf("%d records, %d of them redelivered after a rebalance", total, again)
	require.Less(t, again, total/2, "too many duplicates")
	require.LessOrEqual(t, back, 2*len(ends), "a member may rewind only when a partition is reassigned to it")
}

// awaitCaughtUp waits until the members have consumed the entire topic.
func (c clientRun) awaitCaughtUp(t *testing.T, m *membership, topic string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, testkit.Timeout)
	defer cancel()
	ends := c.endOffsets(t, topic)
	require.NoError(t, testkit.Poll(ctx, func() error {
		records, _, err := m.recordsAfter(0)
		next := map[int32]int64{}
		for _, r := range records {
			next[r.partition] = max(next[r.partition], r.offset+1)
		}
		for p, end := range ends {
			if next[p] < end {
				return errors.Join(fmt.Errorf("partition %d is read to %d of %d", p, next[p], end), err)
			}
		}
		return err
	}))
}

// endOffsets returns the log end offset of each partition.
func (c clientRun) endOffsets(t *testing.T, topic string) map[int32]int64 {
	t.Helper()
	bounds, err := c.side.TopicEnds(c.ctx, topic)
	require.NoError(t, err)
	ends := map[int32]int64{}
	for p, e := range bounds {
		ends[p] = e.End
	}
	return ends
}

// startProducer produces to all partitions in the background. The producer pauses while the
// returned mutex is locked. The stop function ends the producer and returns the log end offsets.
func (c clientRun) startProducer(
	t *testing.T, topic string, partitions int,
) (quiet *sync.Mutex, stop func() map[int32]int64) {
	t.Helper()
	cl := testkit.Client(t, c.node.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()))
	ctx, cancel := context.WithCancel(c.ctx)
	done := make(chan error, 1)
	quiet = new(sync.Mutex)
	go func() {
		defer cl.Close()
		done <- feedLoop(ctx, cl, quiet, topic, partitions)
	}()
	t.Cleanup(cancel)
	return quiet, func() map[int32]int64 {
		t.Helper()
		cancel()
		require.NoError(t, <-done)
		return c.endOffsets(t, topic)
	}
}

// feedLoop produces one record to each partition every feedPause until ctx ends.
func feedLoop(ctx context.Context, cl *kgo.Client, quiet *sync.Mutex, topic string, partitions int) error {
	tick := time.NewTicker(feedPause)
	defer tick.Stop()
	for i := 0; ; i++ {
		var batch []*kgo.Record
		for p := range partitions {
			batch = append(batch, &kgo.Record{
				Topic: topic, Partition: int32(p), Value: fmt.Appendf(nil, "v%d-%d", p, i),
			})
		}
		quiet.Lock()
		err := cl.ProduceSync(context.WithoutCancel(ctx), batch...).FirstErr()
		quiet.Unlock()
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

const feedPause = 20 * time.Millisecond
