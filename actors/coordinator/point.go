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

// pointRequest reads a mirror's point, or replaces it if write is set.
type pointRequest struct {
	mirror, cause string
	write         *StoredPoint
}

type pointResponse struct {
	StoredPoint
	err error
}

// ReadPoint returns the stored point of a mirror that this node coordinates.
func (cs *Coordinator) ReadPoint(ctx context.Context, mirror string) (StoredPoint, error) {
	return cs.callPoint(ctx, pointRequest{mirror: mirror})
}

// WritePoint durably replaces the point. A cause makes the record part of the audit trail. After an error the
// write may still take effect, so the caller must read the point again.
func (cs *Coordinator) WritePoint(ctx context.Context, mirror string, p StoredPoint, cause string) error {
	_, err := cs.callPoint(ctx, pointRequest{mirror: mirror, cause: cause, write: &p})
	return err
}

func (cs *Coordinator) callPoint(ctx context.Context, request pointRequest) (StoredPoint, error) {
	shard, err := cs.shards.ForKey(request.mirror)
	if err != nil {
		return StoredPoint{}, err
	}
	response, err := lifecycle.Call[pointResponse](ctx, shard, request, nil)
	return response.StoredPoint, errors.Join(err, response.err)
}

type pointCall = lifecycle.Pending[pointRequest, pointResponse]

// servePoint handles the oldest queued request. The shard must be idle, so that a read sees all earlier writes.
func (s *shardActor) servePoint(c actor.Context) {
	call := s.points[0]
	s.points = s.points[1:]
	switch q, err := call.Request, s.CheckAvailable(); {
	case err != nil:
		call.Reply <- pointResponse{err: err}
	case q.write == nil:
		call.Reply <- pointResponse{StoredPoint: StoredPoint{Value: s.Core.Point(q.mirror), Ticket: s.Core.Ticket()}}
	case q.write.Ticket != s.Core.Ticket() || s.Image().Mirror(q.mirror) == nil:
		call.Reply <- pointResponse{err: fmt.Errorf("%w: the coordinator changed since the point was read", messages.ErrNotCoordinator)}
	default:
		record := mirrorstate.Record{Kind: mirrorstate.RecordPoint, Mirror: q.mirror, Point: q.write.Value, Created: messages.NoOffset, Cause: q.cause}
		s.storeWriteGroup(c, writeGroup{plan: mirrorstate.Plan{Records: []mirrorstate.Record{record}}, point: call.Reply})
	}
}
