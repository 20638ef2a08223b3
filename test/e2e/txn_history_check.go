package e2e

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/messages"
	"kagami/messages/txns"
	"kagami/test/testkit"
)

// txnCheckTimeout bounds each wait during Check.
const txnCheckTimeout = 90 * time.Second

// Check stops the clients and verifies that transactions were atomic, that each input record
// produced exactly one output record, and that no transaction remains open. It also verifies that
// __transaction_state has one commit for each transaction that consumers can see.
func (h *TxnHistory) Check(ctx context.Context, side *Side) error {
	h.stopFeed()
	h.feeders.Wait()
	if err := h.awaitInputConsumed(ctx, side); err != nil {
		h.Stop()
		return err
	}
	h.Stop()
	if err := h.awaitNoOpenTransactions(ctx, side); err != nil {
		return err
	}
	log := map[txnPosition]string{}
	err := h.readAll(ctx, side, func(r *kgo.Record) {
		log[txnPosition{r.Topic, r.Partition, r.Offset}] = string(r.Value)
	}, txnOut, txnWide)
	if err != nil {
		return err
	}
	stored := map[string][]txns.State{}
	err = h.readAll(ctx, side, func(r *kgo.Record) {
		rec, err := txns.Decode(r.Key, r.Value)
		if err != nil {
			h.addViolation("%s-%d at %d: %v", r.Topic, r.Partition, r.Offset, err)
		} else if rec.State != nil && !slices.Contains(h.opts.OtherIDs, rec.ID) {
			stored[rec.ID] = append(stored[rec.ID], *rec.State)
		}
	}, messages.TransactionStateTopic)
	if err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	violations := slices.Concat(h.violations, checkTxns(h.attempts, log, h.reads), checkOutputs(h.fed, log),
		checkTxnLog(h.attempts, log, stored, h.opts.Compacted))
	if len(violations) > 0 {
		return fmt.Errorf("%d violations:\n%s",
			len(violations), strings.Join(violations[:min(len(violations), 20)], "\n"))
	}
	return nil
}

// awaitInputConsumed waits until the group's committed offsets have reached the end of the input
// topic.
func (h *TxnHistory) awaitInputConsumed(ctx context.Context, side *Side) error {
	// The backlog can be long on a busy machine, so only the time without progress is limited.
	for backlog := int64(math.MaxInt64); backlog > 0; {
		wait, cancel := context.WithTimeout(ctx, txnCheckTimeout)
		err := testkit.Poll(wait, func() error {
			left, err := inputBacklog(wait, side)
			if err == nil && left >= backlog {
				err = fmt.Errorf("%d records of %s stay unconsumed; %s", left, txnIn, h.Counts())
			}
			if err == nil {
				backlog = left
			}
			return err
		})
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// inputBacklog returns how far the committed offsets of the transformers are from the end of their input.
func inputBacklog(ctx context.Context, side *Side) (records int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	ends, err := side.TopicEnds(ctx, txnIn)
	if err != nil {
		return 0, err
	}
	offsets, err := side.Admin.FetchOffsets(ctx, txnGroup)
	if err != nil {
		return 0, fmt.Errorf("fetch offsets: %w", err)
	}
	for p, e := range ends {
		o, _ := offsets.Lookup(txnIn, p)
		records += max(e.End-o.At, o.At-e.End)
	}
	return records, nil
}

// awaitNoOpenTransactions waits until no transaction is open. Abandoned ones have to time out first.
func (h *TxnHistory) awaitNoOpenTransactions(ctx context.Context, side *Side) error {
	ctx, cancel := context.WithTimeout(ctx, txnCheckTimeout+h.opts.Timeout)
	defer cancel()
	return testkit.Poll(ctx, func() error {
		one, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		list, err := side.Admin.ListTransactions(one, nil, []string{
			txns.Ongoing.String(), txns.PrepareCommit.String(), txns.PrepareAbort.String(),
		})
		if err != nil {
			return fmt.Errorf("list transactions: %w", err)
		}
		if ids := list.TransactionalIDs(); len(ids) > 0 {
			return fmt.Errorf("unfinished transactions: %v", ids)
		}
		stable, err := side.Admin.ListCommittedOffsets(one, txnOut, txnWide, txnIn, messages.ConsumerOffsetsTopic)
		if err != nil {
			return fmt.Errorf("list stable offsets: %w", err)
		}
		ends, err := side.Admin.ListEndOffsets(one, txnOut, txnWide, txnIn, messages.ConsumerOffsetsTopic)
		if err != nil {
			return fmt.Errorf("list offsets: %w", err)
		}
		var open error
		ends.Each(func(o kadm.ListedOffset) {
			s, _ := stable.Lookup(o.Topic, o.Partition)
			if err := errors.Join(s.Err, o.Err); err != nil || s.Offset != o.Offset {
				open = errors.Join(fmt.Errorf("%s-%d: stable up to %d of %d", o.Topic, o.Partition, s.Offset, o.Offset),
					err)
			}
		})
		return open
	})
}

// readAll calls f for every committed record in the topics.
func (h *TxnHistory) readAll(ctx context.Context, side *Side, f func(r *kgo.Record), topics ...string) error {
	ctx, cancel := context.WithTimeout(ctx, txnCheckTimeout)
	defer cancel()
	left := map[string]int64{}
	for _, topic := range topics {
		ends, err := side.TopicEnds(ctx, topic)
		if err != nil {
			return err
		}
		for p, e := range ends {
			if e.End > e.Start {
				left[fmt.Sprintf("%s-%d", topic, p)] = e.End
			}
		}
	}
	// Receive control records too. A log can end with a transaction marker, and the loop below
	// waits for the last offset.
	cl, err := testkit.NewClient(h.bootstrap,
		txnClientOptions(append(h.readCommittedOptions(topics...), kgo.KeepControlRecords())...)...)
	if err != nil {
		return fmt.Errorf("create consumer: %w", err)
	}
	defer cl.Close()
	for len(left) > 0 {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err0(); err != nil {
			return fmt.Errorf("%w; unfinished partitions: %v", err, left)
		}
		fetches.EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				f(r)
			}
		})
		// Track which partitions are fully read. This also works for a log that ends with an
		// aborted transaction, because the consumer receives its marker.
		fetches.EachRecord(func(r *kgo.Record) {
			at := fmt.Sprintf("%s-%d", r.Topic, r.Partition)
			if end, ok := left[at]; ok && r.Offset+1 >= end {
				delete(left, at)
			}
		})
	}
	return nil
}

// checkOutputs verifies that each input record has exactly one output record.
func checkOutputs(fed map[int32]int64, log map[txnPosition]string) []string {
	var violations []string
	out := map[string]int{}
	for at, value := range log {
		if at.topic == txnOut {
			out[value[strings.LastIndex(value, "|")+1:]]++
		}
	}
	total := 0
	for p, n := range fed {
		for o := range n {
			total++
			if times := out[fmt.Sprintf("%d/%d", p, o)]; times != 1 {
				violations = append(violations, fmt.Sprintf("input %d/%d came out %d times", p, o, times))
			}
		}
	}
	if total != len(out) {
		violations = append(violations, fmt.Sprintf("of %d inputs %d different ones came out", total, len(out)))
	}
	return violations
}

// checkTxnLog verifies that __transaction_state has no unfinished transaction. Unless the topic was
// compacted, it must also have exactly one commit for each transaction whose records are in log.
func checkTxnLog(
	attempts map[string]*txnAttempt, log map[txnPosition]string, stored map[string][]txns.State, compacted bool,
) []string {
	var violations []string
	seen := map[string]map[string]bool{}
	for _, value := range log {
		name := value[:strings.LastIndex(value, "|")]
		if a := attempts[name]; a != nil {
			if seen[a.id] == nil {
				seen[a.id] = map[string]bool{}
			}
			seen[a.id][name] = true
		}
	}
	for id := range seen {
		if len(stored[id]) == 0 {
			violations = append(violations, id+" isn't stored")
		}
	}
	for id, states := range stored {
		commits := 0
		for i, s := range states {
			if s.Status == txns.PrepareCommit {
				commits++
			}
			if i > 0 && s.ID == states[i-1].ID && s.Epoch < states[i-1].Epoch {
				violations = append(violations, fmt.Sprintf("%s: epoch %d after %d", id, s.Epoch, states[i-1].Epoch))
			}
		}
		if commits != len(seen[id]) && !compacted {
			violations = append(violations, fmt.Sprintf("%s: %d commits are stored, %d transactions are seen",
				id, commits, len(seen[id])))
		}
		if last := states[len(states)-1].Status; last == txns.Ongoing || last.Preparing() {
			violations = append(violations, fmt.Sprintf("%s ends as %s", id, last))
		}
	}
	return violations
}
