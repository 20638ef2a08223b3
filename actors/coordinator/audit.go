package coordinator

import (
	"context"

	"kagami/fsm/mirrorstate"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// WriteEvents durably stores audit events of a mirror that this node coordinates, or would if it still existed. After
// an error any of them may have been stored, which does no harm.
func (cs *Coordinator) WriteEvents(ctx context.Context, mirror string, events []metadata.StoredEvent) error {
	q := pointRequest{mirror: mirror, unconditional: true}
	for _, e := range events {
		q.records = append(q.records, mirrorstate.Record{
			Kind: mirrorstate.RecordAudit, Mirror: mirror, At: e.ID, Event: e.JSON, Created: messages.NoOffset,
		})
	}
	_, err := cs.callPoint(ctx, q)
	return err
}
