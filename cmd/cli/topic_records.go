package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/client"
	"kagami/cmd/internal/deadline"
	"kagami/cmd/internal/status"
	"kagami/internal/clock"
	"kagami/internal/config"
	"kagami/internal/plural"
)

// deliveryTimeout limits the retries of one record, offset lookup or offset commit.
const deliveryTimeout = 30 * time.Second

func produceCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "produce TOPIC", Short: "Produce each line of standard input as a record",
		Args: oneArg("the topic's name"),
		Example: "  echo apple | kagami topic produce orders\n  echo 'alice:apple' | kagami topic produce orders " +
			"--key-separator :",
	}
	asJSON := addJSONFlag(cmd)
	separator := cmd.Flags().String("key-separator", "",
		"split each line into key and value at the first occurrence of this text")
	addTimeoutFlag(cmd, noTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx := cmd.Context()
		topic := args[0]
		cl, err := conn.open(ctx, kgo.DefaultProduceTopic(topic), kgo.RecordDeliveryTimeout(deliveryTimeout),
			kgo.AllowIdempotentProduceCancellation())
		if err != nil {
			return err
		}
		defer cl.Close()
		if _, err := lookUpUsableTopic(ctx, cl, topic, kadm.OpWrite); err != nil {
			return err
		}
		n, err := produceLines(ctx, cl, cmd.InOrStdin(), []byte(*separator))
		switch {
		case errors.Is(err, kerr.PolicyViolation):
			return fmt.Errorf("topic %s is read-only: %s; %s produced",
				topic, explainReadOnly(ctx, cl, topic), plural.Phrase(n, "record was", "records were"))
		case err != nil:
			return status.WithDiskWarnings(ctx, client.Wrap(cl), fmt.Errorf("%w; %s produced",
				topicError(topic, "WRITE", err, ""), plural.Phrase(n, "record was", "records were")))
		case *asJSON:
			return printJSON(cmd.OutOrStdout(), map[string]any{"topic": topic, "produced": n})
		}
		printf(cmd.OutOrStdout(), "Produced %s to %s.\n", plural.Count(n, "record"), topic)
		return nil
	}
	return cmd
}

// explainReadOnly says why a topic rejects writes, because kgo drops the server's error message.
func explainReadOnly(ctx context.Context, cl *kgo.Client, topic string) string {
	d, err := describeTopic(ctx, cl, topic)
	switch fence := d.Configs[config.MirrorWriteFence]; {
	case err != nil:
		return "it is being mirrored, or a switchover has moved it to another cluster"
	case fence != "":
		return fmt.Sprintf("it is fenced (%s); deleting its config %s allows writes, but this cluster lacks what was "+
			"written elsewhere meanwhile", fence, config.MirrorWriteFence)
	}
	if listed, _ := client.Wrap(cl).ListMirrorTopics(ctx, []string{topic}); listed[topic].MovedTo != "" {
		return "it has moved to the target cluster " + listed[topic].MovedTo
	}
	return "it is being mirrored until a failover or switchover"
}

// produceLines produces the lines of in until the input ends, a record fails or ctx is canceled. It
// returns the number of acknowledged records.
func produceLines(ctx context.Context, cl *kgo.Client, in io.Reader, separator []byte) (int64, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var produced atomic.Int64
	var inFlight sync.WaitGroup
	done := make(chan struct{})
	go func() { // reading a terminal cannot be canceled, so an interrupt leaves this goroutine behind
		defer close(done)
		for lines := bufio.NewReader(in); ctx.Err() == nil; {
			line, err := lines.ReadBytes('\n')
			if len(line) > 0 {
				r := &kgo.Record{Value: bytes.TrimSuffix(line, []byte("\n"))}
				if key, value, ok := bytes.Cut(r.Value, separator); ok && len(separator) > 0 {
					r.Key = key
					r.Value = value
				}
				inFlight.Add(1)
				cl.Produce(ctx, r, func(_ *kgo.Record, err error) {
					defer inFlight.Done()
					if err != nil {
						fail(err)
						return
					}
					produced.Add(1)
				})
			}
			if err != nil {
				inFlight.Wait()
				if !errors.Is(err, io.EOF) {
					fail(fmt.Errorf("read standard input: %w", err))
				}
				return
			}
		}
	}()
	select {
	case <-done:
	case <-ctx.Done():
		// Wait briefly for the records in flight, so that the count includes them.
		flush, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = cl.Flush(flush)
	}
	return produced.Load(), context.Cause(ctx)
}

// consumer is one run of kagami topic consume.
type consumer struct {
	topic, group string
	limit        int  // stop after this many records; 0 means no limit
	follow       bool // keep waiting for new records
	print        func(*kgo.Record) error
}

func consumeCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "consume TOPIC",
		Short: "Print a topic's committed records",
		Args:  oneArg("the topic's name"),
		Long: `Print the partition, offset and value of a topic's committed records, from the start of the topic or from a
group's offsets. The command ends at the current end of the topic, unless --follow or --count is given.`,
		Example: "  kagami topic consume orders\n  kagami topic consume orders --group billing --count 2",
	}
	var c consumer
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	fs.StringVarP(&c.group, "group", "g", "",
		"start at this group's offsets, and commit the offsets of the printed records; the group must have no members")
	fs.IntVarP(&c.limit, "count", "n", 0, "wait for this many records, then stop")
	fs.BoolVarP(&c.follow, "follow", "f", false, "keep waiting for new records until interrupted")
	addTimeoutFlag(cmd, noTimeout)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if c.limit < 0 {
			return errors.New("--count must not be negative")
		}
		// Keep control records, although they are not printed. If a partition's last record is a
		// control record, the consumer could otherwise not tell that it has reached the end.
		cl, err := conn.open(cmd.Context(), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(),
			kgo.FetchMaxWait(time.Second))
		if err != nil {
			return err
		}
		defer cl.Close()
		c.topic = args[0]
		c.print = func(r *kgo.Record) error {
			if *asJSON {
				return printJSON(cmd.OutOrStdout(), recordJSON(r))
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%d %d %s\n", r.Partition, r.Offset, r.Value)
			return err
		}
		return c.run(cmd.Context(), cl)
	}
	return cmd
}

func (c consumer) run(ctx context.Context, cl *kgo.Client) error {
	adm := kadm.NewClient(cl)
	starts, pending, err := c.findRange(ctx, cl)
	if err != nil {
		return err
	}
	cl.AddConsumePartitions(map[string]map[int32]kgo.Offset{c.topic: starts})
	printed := 0
	next := kadm.Offsets{}
	finished := func() bool {
		reachedLimit := c.limit > 0 && printed == c.limit
		reachedEnd := c.limit == 0 && !c.follow && len(pending) == 0
		return err != nil || reachedLimit || reachedEnd
	}
	for !finished() && ctx.Err() == nil {
		var fetches kgo.Fetches
		fetches, err = c.poll(ctx, cl, len(pending) > 0)
		for records := fetches.RecordIter(); !records.Done() && !finished(); {
			r := records.Next()
			if !r.Attrs.IsControl() {
				if err = c.print(r); err != nil {
					break
				}
				printed++
			}
			next.AddOffset(c.topic, r.Partition, r.Offset+1, r.LeaderEpoch)
			if r.Offset+1 >= pending[r.Partition] {
				delete(pending, r.Partition)
			}
		}
	}
	if cause := context.Cause(ctx); errors.Is(cause, deadline.ErrExceeded) && !finished() && !c.follow {
		err = fmt.Errorf("%w; %s printed", cause, plural.Phrase(printed, "record was", "records were"))
	}
	if c.group == "" || len(next) == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), deliveryTimeout)
	defer cancel()
	if commitErr := adm.CommitAllOffsets(ctx, c.group, next); commitErr != nil {
		return errors.Join(err, fmt.Errorf("commit offsets of group %s: %w", c.group, commitErr))
	}
	return err
}

// poll waits for records until ctx ends, which is not an error. due means that there are records left
// to read, so that waiting for long is an error.
func (c consumer) poll(ctx context.Context, cl *kgo.Client, due bool) (kgo.Fetches, error) {
	timeout := noTimeout
	if due && !c.follow {
		timeout = deliveryTimeout
	}
	var fetches kgo.Fetches
	err := deadline.Run(ctx, timeout, func(ctx context.Context) error {
		fetches = cl.PollFetches(ctx)
		return topicError(c.topic, "READ", fetches.Err(), "")
	})
	if ctx.Err() != nil {
		err = nil
	}
	return fetches, err
}

// findRange returns the offset at which to start reading each partition. ends has the last stable
// offset of each partition that has records left to read.
func (c consumer) findRange(
	ctx context.Context, cl *kgo.Client,
) (starts map[int32]kgo.Offset, ends map[int32]int64, _ error) {
	if _, err := lookUpUsableTopic(ctx, cl, c.topic, kadm.OpRead); err != nil {
		return nil, nil, err
	}
	adm := kadm.NewClient(cl)
	first, firstErr := adm.ListStartOffsets(ctx, c.topic)
	last, lastErr := adm.ListCommittedOffsets(ctx, c.topic)
	if err := cmp.Or(firstErr, first.Error(), lastErr, last.Error()); err != nil {
		return nil, nil, topicError(c.topic, "DESCRIBE", err, "")
	}
	committed, err := c.readCommitted(ctx, adm)
	if err != nil {
		return nil, nil, err
	}
	starts = map[int32]kgo.Offset{}
	ends = map[int32]int64{}
	for partition, o := range first[c.topic] {
		start := max(o.Offset, committed[c.topic][partition].At)
		end := last[c.topic][partition].Offset
		starts[partition] = kgo.NewOffset().At(start)
		if start < end {
			ends[partition] = end
		}
	}
	return starts, ends, nil
}

// readCommitted returns the group's offsets, which are empty if no group was given. On a new cluster it waits
// until the group coordinator has been created.
func (c consumer) readCommitted(ctx context.Context, adm *kadm.Client) (kadm.OffsetResponses, error) {
	ctx, cancel := context.WithTimeout(ctx, deliveryTimeout)
	defer cancel()
	for c.group != "" {
		committed, err := adm.FetchOffsets(ctx, c.group)
		if err == nil || errors.Is(err, kerr.GroupIDNotFound) {
			return committed, nil
		}
		if !kerr.IsRetriable(err) || (clock.Wall{}).Sleep(ctx, 100*time.Millisecond) != nil {
			return nil, fmt.Errorf("DESCRIBE on group %s: %w", c.group, err)
		}
	}
	return kadm.OffsetResponses{}, nil
}

// recordJSON returns the fields with which a record is printed as JSON.
func recordJSON(r *kgo.Record) map[string]any {
	headers := make([]map[string]any, len(r.Headers))
	for i, h := range r.Headers {
		headers[i] = map[string]any{"key": h.Key, "value": jsonBytes(h.Value)}
	}
	return map[string]any{
		"topic": r.Topic, "partition": r.Partition, "offset": r.Offset, "timestamp": r.Timestamp.UnixMilli(),
		"key": jsonBytes(r.Key), "value": jsonBytes(r.Value), "headers": headers,
	}
}
