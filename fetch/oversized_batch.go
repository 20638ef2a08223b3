package fetch

import (
	"context"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// isOversized reports whether kgo rejected a response above frameBytesMax. It compares
// text because kgo does not export that error.
func isOversized(err error) bool {
	return err != nil && strings.Contains(err.Error(), "invalid large response size")
}

// failOversized finds the partitions of the plan whose next batch does not fit in a response and
// fails them, so that the others can continue. A broker sends such a batch only for the
// first partition that has data, so every subset that returns data is split further.
func (w *Worker) failOversized(ctx context.Context, r fetchPlan) {
	if _, err := w.probe(ctx, nil, r.byID); err != nil {
		return // Even an empty fetch fails, so the peer may not be a Kafka broker.
	}
	var search func(entries []fetchEntry)
	search = func(entries []fetchEntry) {
		hasData, err := w.probe(ctx, entries, r.byID)
		switch {
		case len(entries) > 1 && (hasData || isOversized(err)):
			search(entries[:len(entries)/2])
			search(entries[len(entries)/2:])
		case isOversized(err):
			m := r.members[entries[0].tp]
			fail := fmt.Errorf("the batch of %s at offset %d exceeds the limit of %d bytes; stop the topic, or delete the batch on the source", m.p.tp, m.offset, frameBytesMax)
			w.deliver(ctx, m, &kmsg.FetchResponseTopicPartition{ErrorCode: kerr.MessageTooLarge.Code}, nil, queuedResponse{fail: fail})
		}
	}
	search(r.entries)
}

// probe fetches at most one batch, outside the fetch session.
func (w *Worker) probe(ctx context.Context, entries []fetchEntry, byID bool) (hasData bool, err error) {
	req := kmsg.NewPtrFetchRequest()
	new(session).request(req, entries, byID, 0)
	req.ReplicaID, req.MaxBytes, req.SessionEpoch = -1, 1, -1
	kresp, err := w.client.SeedBrokers()[0].Request(ctx, capFetch(req, byID))
	if resp, ok := kresp.(*kmsg.FetchResponse); ok && err == nil {
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				hasData = hasData || len(p.RecordBatches) > 0
			}
		}
	}
	return hasData, err
}
