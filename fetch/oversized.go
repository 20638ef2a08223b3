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

// failOversized finds the partitions of r whose next batch does not fit in a response and
// fails them, so that the others can continue. A broker sends such a batch only for the
// first partition that has data, so every subset that returns data is split further.
func (w *Worker) failOversized(ctx context.Context, r round) {
	if _, err := w.probe(ctx, nil, r.byID); err != nil {
		return // No partition is to blame: the peer may not be a Kafka broker.
	}
	var search func(wants []want)
	search = func(wants []want) {
		hasData, err := w.probe(ctx, wants, r.byID)
		switch {
		case len(wants) > 1 && (hasData || isOversized(err)):
			search(wants[:len(wants)/2])
			search(wants[len(wants)/2:])
		case isOversized(err):
			m := r.members[wants[0].tp]
			fail := fmt.Errorf("the batch of %s at offset %d exceeds the limit of %d bytes; stop the topic, or delete the batch on the source", m.p.tp, m.offset, frameBytesMax)
			w.deliver(ctx, m, &kmsg.FetchResponseTopicPartition{ErrorCode: kerr.MessageTooLarge.Code}, nil, item{fail: fail})
		}
	}
	search(r.wants)
}

// probe fetches at most one batch, outside the fetch session.
func (w *Worker) probe(ctx context.Context, wants []want, byID bool) (hasData bool, err error) {
	req := kmsg.NewPtrFetchRequest()
	new(session).request(req, wants, byID, 0)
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
