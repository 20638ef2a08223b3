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

// failOversizedPartitions finds the partitions whose next batch exceeds the response size limit
// and fails them, so that the others can continue. It bisects the plan with trial fetches. A
// broker returns an oversized batch only for the first partition that has data, so a half that
// returns ordinary data must be searched too.
func (l *fetchLoop) failOversizedPartitions(ctx context.Context, r fetchPlan) {
	if _, err := l.conn.fetchOneBatch(ctx, nil, r.byID); err != nil {
		// Even a fetch without partitions fails, so no batch is to blame and no partition is failed.
		// The address may not belong to a Kafka broker.
		return
	}
	var search func(entries []fetchEntry)
	search = func(entries []fetchEntry) {
		hasData, err := l.conn.fetchOneBatch(ctx, entries, r.byID)
		switch {
		case len(entries) > 1 && (hasData || isOversized(err)):
			search(entries[:len(entries)/2])
			search(entries[len(entries)/2:])
		case isOversized(err):
			m := r.members[entries[0].tp]
			fail := fmt.Errorf("the batch of %s at offset %d exceeds the limit of %d bytes; "+
				"stop the topic, or delete the batch on the source", m.p.tp, m.offset, frameBytesMax)
			l.queueResponse(ctx, m, &kmsg.FetchResponseTopicPartition{ErrorCode: kerr.MessageTooLarge.Code}, nil,
				queuedResponse{fail: fail})
		}
	}
	search(r.entries)
}
