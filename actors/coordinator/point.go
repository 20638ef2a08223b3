package coordinator

import (
	"context"
	"errors"
	"fmt"

	"github.com/asynkron/protoactor-go/actor"

	"kagami/actors/lifecycle"
	"kagami/fsm/mirrorstate"
	"kagami/messages"
)

// StoredPoint is a mirror's consistent point, in an encoding that the coordinator does not interpret.
type StoredPoint struct {
	Value []byte // empty if there is none
	// Ticket identifies the coordinator instance that Value was read from. Any other one rejects a write.
	Ticket int64
}

// HistoryRecord is one record of a mirror's history of restore points, in an encoding that the coordinator does not
// interpret.
type HistoryRecord struct {
	At    int64  // its key
	Value []byte // nil deletes it
}

// pointRequest reads a mirror's point and history, or stores records about them if it has any.
type pointRequest struct {
	mirror  string
	ticket  int64
	records []mirrorstate.Record
	// unconditional records depend neither on an earlier read nor on the mirror.
	unconditional bool
}

type pointResponse struct {
	StoredPoint
	history map[int64][]byte
	err     error
}

// ReadPoint returns the stored point of a mirror that this node coordinates.
func (cs *Coordinator) ReadPoint(ctx context.Context, mirror string) (StoredPoint, error) {
	response, err := cs.callPoint(ctx, pointRequest{mirror: mirror})
	return response.StoredPoint, err
}

// WritePoint durably replaces the point. A cause makes the record part of the audit trail. After an error the
// write may still take effect, so the caller must read the point again.
func (cs *Coordinator) WritePoint(ctx context.Context, mirror string, p StoredPoint, cause string) error {
	record := mirrorstate.Record{
		Kind:    mirrorstate.RecordPoint,
		Mirror:  mirror,
		Point:   p.Value,
		Created: messages.NoOffset,
		Cause:   cause,
	}
	_, err := cs.callPoint(ctx, pointRequest{mirror: mirror, ticket: p.Ticket, records: []mirrorstate.Record{record}})
	return err
}

// ReadHistory returns the history of a mirror that this node coordinates, by key, and a ticket as in [StoredPoint].
func (cs *Coordinator) ReadHistory(ctx context.Context, mirror string) (_ map[int64][]byte, ticket int64, _ error) {
	response, err := cs.callPoint(ctx, pointRequest{mirror: mirror})
	return response.history, response.Ticket, err
}

// WriteHistory durably stores records in order. After an error any of the first ones may take effect, so the caller
// must read the history again.
func (cs *Coordinator) WriteHistory(ctx context.Context, mirror string, ticket int64, records []HistoryRecord) error {
	q := pointRequest{mirror: mirror, ticket: ticket}
	for _, r := range records {
		q.records = append(q.records, mirrorstate.Record{
			Kind:    mirrorstate.RecordHistory,
			Mirror:  mirror,
			At:      r.At,
			Point:   r.Value,
			Created: messages.NoOffset,
		})
	}
	_, err := cs.callPoint(ctx, q)
	return err
}

func (cs *Coordinator) callPoint(ctx context.Context, request pointRequest) (pointResponse, error) {
	shard, err := cs.shards.ForKey(request.mirror)
	if err != nil {
		return pointResponse{}, err
	}
	response, err := lifecycle.Call[pointResponse](ctx, shard, request, nil)
	return response, errors.Join(err, response.err)
}

type pointCall = lifecycle.Pending[pointRequest, pointResponse]

// servePoint handles the oldest queued request. The shard must be idle, so that a read sees all earlier writes.
func (s *shardActor) servePoint(c actor.Context) {
	call := s.points[0]
	s.points = s.points[1:]
	q := call.Request
	switch err := s.CheckAvailable(); {
	case err != nil:
		call.Reply <- pointResponse{err: err}
	case len(q.records) == 0:
		call.Reply <- pointResponse{
			StoredPoint: StoredPoint{Value: s.Core.Point(q.mirror), Ticket: s.Core.Ticket()},
			history:     s.Core.History(q.mirror),
		}
	case !q.unconditional && (q.ticket != s.Core.Ticket() || s.Image().Mirror(q.mirror) == nil):
		call.Reply <- pointResponse{
			err: fmt.Errorf("%w: the coordinator changed since the point was read", messages.ErrNotCoordinator),
		}
	default:
		s.storeWriteGroup(c, writeGroup{plan: mirrorstate.Plan{Records: q.records}, point: call.Reply})
	}
}
