package txn

import (
	"context"
	"errors"
	"fmt"
	"math"

	"kagami/cluster/bus"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/messages/txns"
	"kagami/persistence/metadata"
)

// Cluster connects a [Service] to the rest of its cluster. All fields are required.
type Cluster struct {
	Bus     *bus.Bus
	Image   func() *metadata.Image
	Markers *MarkerWriter
	// Submit hands a command to the controller.
	Submit func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
	// ConfirmCommit reports whether the stopped mirror topics hold a transaction of their source as committed.
	ConfirmCommit func(ctx context.Context, end txns.End) (bool, error)
}

// Service is a node's [Coordinator] and [MarkerWriter], connected to those of the other nodes. It is
// safe for concurrent use.
type Service struct {
	*Coordinator
	cluster Cluster
	// ids holds the current block. A caller takes it out while the controller allocates the next one,
	// so that concurrent callers share the new block.
	ids chan idBlock
}

// NewService is like [New], but supplies config.ProducerIDs and config.WriteMarkers.
func NewService(ctx context.Context, config Config, cluster Cluster) *Service {
	s := &Service{cluster: cluster, ids: make(chan idBlock, 1)}
	s.ids <- idBlock{}
	config.ProducerIDs = s.allocateIDs
	config.WriteMarkers = s.sendMarkers
	s.Coordinator = New(ctx, config)
	return s
}

const (
	joinTxn      bus.Method[*pb.JoinTxn, *pb.Results]    = "txns.join"
	writeMarkers bus.Method[*pb.TxnMarkers, *pb.Results] = "txns.markers"
)

// Routes serves the transaction requests of other nodes.
func (s *Service) Routes() []bus.Route {
	return []bus.Route{joinTxn.Route(s.serveJoin), writeMarkers.Route(s.serveMarkers)}
}

// idBlock is the unused part of a block of producer IDs that the controller has allocated.
type idBlock struct{ next, end int64 }

const (
	txnIDBlock    = 1000
	txnIDsPerCall = 5 // IDs given to a coordinator per call
)

func (s *Service) allocateIDs(ctx context.Context) ([]int64, error) {
	p := <-s.ids
	defer func() { s.ids <- p }()
	if p.next == p.end {
		out := s.cluster.Submit(ctx, messages.NodeRequester(s.config.Node, "producer-ids"),
			messages.AllocateProducerIDs{Count: txnIDBlock})
		if err := out.Failure(); err != nil {
			return nil, fmt.Errorf("allocate producer ids: %w", err)
		}
		if len(out.Items) != 1 || out.Items[0].Count <= 0 {
			return nil, fmt.Errorf("allocate producer ids: controller returned %d items", len(out.Items))
		}
		p.next = out.Items[0].FirstProducerID
		p.end = p.next + int64(out.Items[0].Count)
	}
	var ids []int64
	for ; p.next < p.end && len(ids) < txnIDsPerCall; p.next++ {
		ids = append(ids, p.next)
	}
	return ids, nil
}

// Handle is like [Coordinator.Handle], but also confirms the repeated commit of a transaction that was committed on a
// mirror's source. That changes nothing, so the producer must still initialize before its next transaction.
func (s *Service) Handle(ctx context.Context, req txns.Request) txns.Response {
	response := s.Coordinator.Handle(ctx, req)
	end, _ := req.(txns.End)
	if ended, ok := response.(*txns.Ended); !ok || !end.Commit ||
		!errors.Is(ended.Err, messages.ErrInvalidProducerIDMapping) {
		return response
	}
	confirmed, err := s.cluster.ConfirmCommit(ctx, end)
	if err != nil {
		return txns.ErrorResponse(req, err)
	}
	if !confirmed {
		return response
	}
	if end.Version.Bumps() && end.Epoch < math.MaxInt16 {
		end.Epoch++
	}
	return &txns.Ended{Producer: end.Producer}
}

// WriteMarkers appends transaction markers to partitions that this node leads.
func (s *Service) WriteMarkers(ctx context.Context, markers []txns.Marker) []error {
	return s.cluster.Markers.Write(ctx, markers)
}

// Join adds partitions to a transaction, forwarding the request if another node is its
// coordinator.
func (s *Service) Join(ctx context.Context, req txns.Add) *txns.Added {
	leader, _ := s.cluster.Image().Coordinator(messages.TransactionStateTopic, req.TransactionalID())
	switch leader {
	case s.config.Node:
		return s.addLocally(ctx, req)
	case messages.NoNode:
		return &txns.Added{Err: messages.ErrCoordinatorNotAvailable}
	}
	res, err := joinTxn.Call(ctx, s.cluster.Bus, leader, &pb.JoinTxn{
		TransactionalId: req.TransactionalID(), ProducerId: req.Producer.ID, ProducerEpoch: int32(req.Epoch),
		VerifyOnly: req.VerifyOnly, Partitions: encodePartitions(req.Partitions),
	})
	if err != nil {
		return &txns.Added{
			Err: fmt.Errorf("%w: forward to node %d: %w", messages.ErrCoordinatorNotAvailable, leader, err),
		}
	}
	return &txns.Added{Err: res.GetStatus().Err(), Partitions: convert(res.GetPartitions(), (*pb.Status).Err)}
}

func (s *Service) addLocally(ctx context.Context, req txns.Add) *txns.Added {
	a := s.Handle(ctx, req)
	if out, ok := a.(*txns.Added); ok {
		return out
	}
	return &txns.Added{Err: fmt.Errorf("%w: unexpected response %T", messages.ErrInvalidRequest, a)}
}

func (s *Service) serveJoin(ctx context.Context, q *pb.JoinTxn) (*pb.Results, error) {
	out := s.addLocally(ctx, txns.Add{
		Txn:      txns.Txn(q.GetTransactionalId()),
		Producer: txns.Producer{ID: q.GetProducerId(), Epoch: int16(q.GetProducerEpoch())},
		Version:  txns.V2, VerifyOnly: q.GetVerifyOnly(), Partitions: decodePartitions(q.GetPartitions()),
	})
	return &pb.Results{Status: pb.NewStatus(out.Err), Partitions: convert(out.Partitions, pb.NewStatus)}, nil
}

// sendMarkers sends transaction markers to the node that leads their partitions. It returns one
// result per partition.
func (s *Service) sendMarkers(ctx context.Context, to messages.NodeID, markers []txns.Marker) ([]error, error) {
	if to == s.config.Node {
		return s.WriteMarkers(ctx, markers), nil
	}
	res, err := writeMarkers.Call(ctx, s.cluster.Bus, to,
		&pb.TxnMarkers{Markers: convert(markers, func(m txns.Marker) *pb.TxnMarker {
			return &pb.TxnMarker{
				ProducerId: m.ID, ProducerEpoch: int32(m.Epoch), Commit: m.Commit, CoordinatorEpoch: m.CoordinatorEpoch,
				Version: int32(m.Version), Partitions: encodePartitions(m.Partitions),
			}
		})})
	if err != nil {
		return nil, fmt.Errorf("send markers to node %d: %w", to, err)
	}
	return convert(res.GetPartitions(), (*pb.Status).Err), nil
}

func (s *Service) serveMarkers(ctx context.Context, q *pb.TxnMarkers) (*pb.Results, error) {
	errs := s.WriteMarkers(ctx, convert(q.GetMarkers(), func(m *pb.TxnMarker) txns.Marker {
		return txns.Marker{
			Producer: txns.Producer{ID: m.GetProducerId(), Epoch: int16(m.GetProducerEpoch())}, Commit: m.GetCommit(),
			CoordinatorEpoch: m.GetCoordinatorEpoch(),
			Version:          txns.Version(m.GetVersion()), Partitions: decodePartitions(m.GetPartitions()),
		}
	}))
	return &pb.Results{Partitions: convert(errs, pb.NewStatus)}, nil
}

func encodePartitions(tps []messages.TopicPartition) []*pb.TopicPartition {
	return convert(tps, func(tp messages.TopicPartition) *pb.TopicPartition {
		return &pb.TopicPartition{Topic: tp.Topic, Partition: tp.Partition}
	})
}

func decodePartitions(tps []*pb.TopicPartition) []messages.TopicPartition {
	return convert(tps, func(tp *pb.TopicPartition) messages.TopicPartition {
		return messages.TopicPartition{Topic: tp.GetTopic(), Partition: tp.GetPartition()}
	})
}

func convert[From, To any](items []From, f func(From) To) (out []To) {
	for _, item := range items {
		out = append(out, f(item))
	}
	return out
}
