package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

const (
	// listTimeout bounds the wait for one node's list of entries.
	listTimeout = 10 * time.Second
	// decompressedBytesMax limits the decompressed size of one quarantined batch.
	decompressedBytesMax = 1 << 30
)

// QuarantineEntry describes a range of records that was removed from a partition and kept for
// recovery, and the nodes that have a copy of it.
type QuarantineEntry struct {
	messages.QuarantineEntry
	// Nodes lists the nodes that have a copy of the entry, the most complete copy first. A node
	// that was down may have only some of the records.
	Nodes []int32 `json:"nodes"`

	copies []messages.QuarantineEntry // copies[i] describes the copy on Nodes[i].
}

// Quarantine is the result of [Client.ListQuarantine], merged from all nodes.
type Quarantine struct {
	// Entries is sorted by topic, partition and time.
	Entries []QuarantineEntry
	// Unreachable lists the nodes that did not respond. They may hold more entries.
	Unreachable []NodeError
	// Damaged lists the copies of entries whose manifest (the file that describes the entry) is
	// unreadable. They may hold records of any topic.
	Damaged []DamagedEntry
}

// DamagedEntry locates a quarantine entry that a node can neither read nor drop.
type DamagedEntry struct {
	Node int32
	// Dir is relative to the node's data directory.
	Dir string
}

// ListQuarantine returns a topic's quarantine entries, which hold the records that mirroring
// removed from its partitions. If topic is empty, it returns the entries of all topics that the
// caller is authorized to describe.
func (c *Client) ListQuarantine(ctx context.Context, topic string) (*Quarantine, error) {
	list := func(ctx context.Context, to kmsg.Requestor) (*wire.ListQuarantineResponse, error) {
		req := &wire.ListQuarantineRequest{Topic: topic}
		resp, err := req.RequestWith(ctx, to)
		if err != nil {
			return nil, ExplainUnsupported(req, err)
		}
		return resp, wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
	}
	// Send a first request to any node, because its response lists the IDs of all nodes. A Metadata
	// response would omit the nodes that are down, which must be reported as unreachable.
	first, err := list(ctx, c.kgo)
	if err != nil {
		return nil, fmt.Errorf("list quarantine: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	responses := make([]*wire.ListQuarantineResponse, len(first.Nodes))
	errs := make([]error, len(first.Nodes))
	var wg sync.WaitGroup
	for i, node := range first.Nodes {
		wg.Go(func() { responses[i], errs[i] = list(ctx, retryingBroker{c.kgo.Broker(int(node))}) })
	}
	wg.Wait()
	q := &Quarantine{}
	byID := map[string]QuarantineEntry{}
	for i, node := range first.Nodes {
		if errs[i] != nil {
			q.Unreachable = append(q.Unreachable, NodeError{Node: node, Err: errs[i]})
			continue
		}
		for _, e := range responses[i].Entries {
			if e.Reason == string(messages.QuarantineDamaged) {
				q.Damaged = append(q.Damaged, DamagedEntry{Node: node, Dir: "quarantine/" + e.EntryID})
				continue
			}
			byID[e.EntryID] = byID[e.EntryID].withCopy(node, messages.QuarantineEntry{
				ID: e.EntryID, Topic: e.Topic, Partition: e.PartitionIndex, StartOffset: e.StartOffset,
				EndOffset: e.EndOffset, Bytes: e.Bytes,
				Time: time.UnixMilli(e.Timestamp).UTC(), Reason: messages.RemovalReason(e.Reason),
				Principal: e.Principal, Detail: e.Detail,
				Redundant: e.Redundant,
			})
		}
	}
	if err := errors.Join(errs...); err != nil && len(q.Unreachable) == len(errs) {
		return nil, fmt.Errorf("list quarantine: no node responded: %w", err)
	}
	q.Entries = slices.SortedFunc(maps.Values(byID), func(a, b QuarantineEntry) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), a.Time.Compare(b.Time),
			cmp.Compare(a.StartOffset, b.StartOffset))
	})
	return q, nil
}

// retryingBroker retries a failed request once. One retry is enough to replace a stale connection,
// and does not wait long for a node that is down.
type retryingBroker struct{ broker *kgo.Broker }

// Request implements kmsg.Requestor.
func (b retryingBroker) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	if resp, err := b.broker.Request(ctx, req); err == nil {
		return resp, nil
	}
	resp, err := b.broker.Request(ctx, req)
	return resp, ExplainUnsupported(req, err)
}

func (e QuarantineEntry) withCopy(node int32, add messages.QuarantineEntry) QuarantineEntry {
	i := 0
	for i < len(e.copies) && e.copies[i].Bytes >= add.Bytes {
		i++
	}
	e.Nodes = slices.Insert(e.Nodes, i, node)
	e.copies = slices.Insert(e.copies, i, add)
	e.QuarantineEntry = e.copies[0]
	for _, c := range e.copies {
		e.StartOffset = min(e.StartOffset, c.StartOffset)
		e.EndOffset = max(e.EndOffset, c.EndOffset)
		e.Redundant = e.Redundant || c.Redundant // only the partition's leader can tell
		// Report the earliest time of all copies. A node that was down during the removal
		// quarantined the records only when it came back.
		if c.Time.Before(e.Time) {
			e.Time = c.Time
		}
	}
	return e
}

// Isolation selects which transactional records [Client.ExportQuarantine] returns.
type Isolation int8

// The isolation levels. Neither returns transaction markers.
const (
	// ReadCommitted omits aborted transactions and those that never ended.
	ReadCommitted Isolation = iota + 1
	// ReadUncommitted returns every record.
	ReadUncommitted
)

// ExportQuarantine calls visit with the records of an entry from ListQuarantine, in offset
// order. If a node fails, it continues with another copy. It needs READ on the topic.
func (c *Client) ExportQuarantine(
	ctx context.Context, e QuarantineEntry, isolation Isolation, visit func(*kgo.Record) error,
) error {
	failed := make([]error, len(e.copies))
	for next := e.StartOffset; next < e.EndOffset; {
		i := e.findCopy(next, failed)
		if i < 0 {
			return errors.Join(fmt.Errorf("export quarantine entry %s: no node can serve offset %d", e.ID, next),
				errors.Join(failed...))
		}
		next = max(next, e.copies[i].StartOffset)
		req := &wire.ReadQuarantineRequest{
			Topic:         e.Topic,
			EntryID:       e.ID,
			Offset:        next,
			CommittedOnly: isolation != ReadUncommitted,
		}
		req = annotated(ctx, req)
		for req.Offset < e.copies[i].EndOffset {
			page, err := req.RequestWith(ctx, retryingBroker{c.kgo.Broker(int(e.Nodes[i]))})
			if err == nil {
				err = wire.ResponseError(page.ErrorCode, page.ErrorMessage)
			}
			if err != nil {
				failed[i] = fmt.Errorf("node %d: %w", e.Nodes[i], err)
				break
			}
			err = eachRecord(page.Batches, func(r *kgo.Record) error {
				if r.Offset < max(next, page.StartOffset) || r.Offset >= min(page.EndOffset, e.EndOffset) {
					return nil
				}
				r.Topic = e.Topic
				r.Partition = e.Partition
				next = r.Offset + 1
				return visit(r)
			})
			if err != nil {
				return fmt.Errorf("export quarantine entry %s: %w", e.ID, err)
			}
			req.Offset = page.NextOffset
			req.Position = page.NextPosition
			next = max(next, page.NextOffset)
		}
	}
	return nil
}

// findCopy returns the index of the largest copy that contains the first quarantined offset at or
// after offset. It skips each copy i for which failed[i] is set, and returns -1 if none is left.
func (e QuarantineEntry) findCopy(offset int64, failed []error) int {
	first := e.EndOffset
	for _, c := range e.copies {
		if offset < c.EndOffset {
			first = min(first, max(offset, c.StartOffset))
		}
	}
	for i, c := range e.copies {
		if failed[i] == nil && c.StartOffset <= first && first < c.EndOffset {
			return i
		}
	}
	return -1
}

func eachRecord(batches []byte, visit func(*kgo.Record) error) error {
	for len(batches) > 0 {
		h, data, rest, err := batch.Next(batches)
		if err != nil {
			return err
		}
		batches = rest
		if h.IsControl() || h.Records == 0 {
			continue
		}
		for r, err := range batch.DecompressRecords(data, decompressedBytesMax) {
			if err != nil {
				return err
			}
			record := &kgo.Record{Offset: r.Offset, Timestamp: time.UnixMilli(r.Timestamp), Key: r.Key, Value: r.Value}
			for _, header := range r.Headers {
				record.Headers = append(record.Headers, kgo.RecordHeader(header))
			}
			if err := visit(record); err != nil {
				return err
			}
		}
	}
	return nil
}

// DropQuarantine deletes an entry from the nodes that listed it. It needs DELETE on the topic.
func (c *Client) DropQuarantine(ctx context.Context, e QuarantineEntry) error {
	var errs []error
	for _, node := range e.Nodes {
		req := annotated(ctx, &wire.DropQuarantineRequest{Topic: e.Topic, EntryID: e.ID})
		resp, err := req.RequestWith(ctx, retryingBroker{c.kgo.Broker(int(node))})
		if err == nil {
			err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("drop quarantine entry %s on node %d: %w", e.ID, node, err))
		}
	}
	return errors.Join(errs...)
}
