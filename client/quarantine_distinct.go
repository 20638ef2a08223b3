package client

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// ExportDistinct is like [Client.ExportQuarantine] for several entries, in the order of [Client.ListQuarantine]. It
// visits a record only once if several entries have it, as when a failover has rolled it back and a reversal has then
// removed it from the former source. That takes about 50 bytes of memory for each record in overlapping ranges.
func (c *Client) ExportDistinct(
	ctx context.Context, entries []QuarantineEntry, isolation Isolation, visit func(QuarantineEntry, *kgo.Record) error,
) error {
	var repeats repeatFilter
	for i, e := range entries {
		repeats.begin(e, entries[i+1:])
		err := c.ExportQuarantine(ctx, e, isolation, func(r *kgo.Record) error {
			if repeats.isRepeat(r) {
				return nil
			}
			return visit(e, r)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// repeatFilter recognizes the records that an earlier entry of the same partition had. Offsets alone do not tell,
// because two clusters can have different records at one offset.
type repeatFilter struct {
	current     QuarantineEntry
	overlapping []QuarantineEntry // the later entries that share offsets with the current one
	seen        map[[sha256.Size]byte]bool
}

func (f *repeatFilter) begin(e QuarantineEntry, later []QuarantineEntry) {
	isSamePartition := func(o QuarantineEntry) bool { return o.Topic == e.Topic && o.Partition == e.Partition }
	if f.seen == nil || !isSamePartition(f.current) {
		f.seen = map[[sha256.Size]byte]bool{}
	}
	f.current = e
	f.overlapping = nil
	for _, o := range later {
		if !isSamePartition(o) {
			break
		}
		if o.StartOffset < e.EndOffset && e.StartOffset < o.EndOffset {
			f.overlapping = append(f.overlapping, o)
		}
	}
}

func (f *repeatFilter) isRepeat(r *kgo.Record) bool {
	mayRecur := slices.ContainsFunc(f.overlapping, func(e QuarantineEntry) bool {
		return e.StartOffset <= r.Offset && r.Offset < e.EndOffset
	})
	if !mayRecur && len(f.seen) == 0 {
		return false
	}
	head := fmt.Appendf(nil, "%d %d %q %q %t ", r.Offset, r.Timestamp.UnixMilli(), r.Key, r.Headers, r.Value == nil)
	sum := sha256.Sum256(append(head, r.Value...))
	wasSeen := f.seen[sum]
	if mayRecur {
		f.seen[sum] = true
	}
	return wasSeen
}
