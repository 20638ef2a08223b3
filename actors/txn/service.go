package txn

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/cluster/bus"
	"kagami/messages"
	"kagami/messages/txns"
	"kagami/persistence"
	"kagami/persistence/metadata"
)

// Cluster connects a [Service] to the rest of its cluster. All fields are required.
type Cluster struct {
	Bus     *bus.Bus
	Image   func() *metadata.Image
	Markers *MarkerWriter
	// Submit hands a command to the controller.
	Submit func(ctx context.Context, who messages.Requester, cmd messages.Command) messages.Outcome
}

// Service is a node's [Coordinator] and [MarkerWriter], connected to those of the other nodes. It is
// safe for concurrent use.
type Service struct {
	*Coordinator
	cluster Cluster
	ids     idBlock
}

// NewService is like [New], but supplies config.ProducerIDs and config.WriteMarkers.
func NewService(ctx context.Context, config Config, cluster Cluster) *Service {
	s := &Service{cluster: cluster}
	config.ProducerIDs, config.WriteMarkers = s.allocateIDs, s.sendMarkers
	s.Coordinator = New(ctx, config)
	return s
}

// Serve handles the transaction requests of other nodes, until stop is called.
func (s *Service) Serve() (stop func(), err error) {
	b := s.cluster.Bus
	stopJoins, err := b.Serve(b.NodeTxnJoin(s.config.Node), s.handleAddPartitions)
	if err != nil {
		return nil, err
	}
	stopMarkers, err := b.Serve(b.NodeTxnMarkers(s.config.Node), s.handleWriteMarkers)
	if err != nil {
		stopJoins()
		return nil, err
	}
	return func() { stopMarkers(); stopJoins() }, nil
}

// idBlock is the unused part of a block of producer IDs that the controller has allocated.
// mu is locked while the controller allocates the next block, so that concurrent
// callers share the new block.
type idBlock struct {
	mu        sync.Mutex
	next, end int64
}

const (
	txnIDBlock    = 1000
	txnIDsPerCall = 5 // IDs given to a coordinator per call
)

func (s *Service) allocateIDs(ctx context.Context) ([]int64, error) {
	p := &s.ids
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.next == p.end {
		out := s.cluster.Submit(ctx, messages.NodeRequester(s.config.Node, "producer-ids"), messages.AllocateProducerIDs{Count: txnIDBlock})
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
	reply, err := s.cluster.Bus.Request(ctx, s.cluster.Bus.NodeTxnJoin(leader), encodeAddPartitions(req))
	if err != nil {
		return &txns.Added{Err: fmt.Errorf("%w: forward to node %d: %w", messages.ErrCoordinatorNotAvailable, leader, err)}
	}
	return decodeAddPartitionsResponse(reply)
}

func (s *Service) addLocally(ctx context.Context, req txns.Add) *txns.Added {
	a := s.Handle(ctx, req)
	if out, ok := a.(*txns.Added); ok {
		return out
	}
	return &txns.Added{Err: fmt.Errorf("%w: unexpected response %T", messages.ErrInvalidRequest, a)}
}

// Nodes forward transaction requests to each other as Kafka request bodies: AddPartitionsToTxn
// (with a single transaction) and WriteTxnMarkers. These are the versions that they use.
const (
	addPartitionsVersion = 5
	markersVersion       = 2
)

func encodeAddPartitions(req txns.Add) []byte {
	r := kmsg.NewPtrAddPartitionsToTxnRequest()
	r.Version = addPartitionsVersion
	t := kmsg.NewAddPartitionsToTxnRequestTransaction()
	t.TransactionalID, t.ProducerID, t.ProducerEpoch, t.VerifyOnly = req.TransactionalID(), req.Producer.ID, req.Epoch, req.VerifyOnly
	for _, p := range req.Partitions {
		rt := kmsg.NewAddPartitionsToTxnRequestTransactionTopic()
		rt.Topic, rt.Partitions = p.Topic, []int32{p.Partition}
		t.Topics = append(t.Topics, rt)
	}
	r.Transactions = append(r.Transactions, t)
	return r.AppendTo(nil)
}

// handleAddPartitions handles an AddPartitionsToTxn request that another node forwarded.
func (s *Service) handleAddPartitions(ctx context.Context, body []byte) []byte {
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.Version = addPartitionsVersion
	resp := kmsg.NewPtrAddPartitionsToTxnResponse()
	resp.Version = addPartitionsVersion
	if err := req.ReadFrom(body); err != nil || len(req.Transactions) != 1 {
		resp.ErrorCode = kerr.InvalidRequest.Code
		return resp.AppendTo(nil)
	}
	t := &req.Transactions[0]
	add := txns.Add{Txn: txns.Txn(t.TransactionalID), Producer: txns.Producer{ID: t.ProducerID, Epoch: t.ProducerEpoch}, Version: txns.V2, VerifyOnly: t.VerifyOnly}
	for _, rt := range t.Topics {
		for _, p := range rt.Partitions {
			add.Partitions = append(add.Partitions, messages.TopicPartition{Topic: rt.Topic, Partition: p})
		}
	}
	out := s.addLocally(ctx, add)
	if out.Err != nil {
		resp.ErrorCode = txnErrorCode(out.Err)
		return resp.AppendTo(nil)
	}
	rt := kmsg.NewAddPartitionsToTxnResponseTransaction()
	topic := kmsg.NewAddPartitionsToTxnResponseTransactionTopic()
	for _, err := range out.Partitions {
		topic.Partitions = append(topic.Partitions, kmsg.AddPartitionsToTxnResponseTransactionTopicPartition{ErrorCode: txnErrorCode(err)})
	}
	rt.Topics = append(rt.Topics, topic)
	resp.Transactions = append(resp.Transactions, rt)
	return resp.AppendTo(nil)
}

func decodeAddPartitionsResponse(body []byte) *txns.Added {
	resp := kmsg.NewPtrAddPartitionsToTxnResponse()
	resp.Version = addPartitionsVersion
	if err := resp.ReadFrom(body); err != nil {
		return &txns.Added{Err: fmt.Errorf("%w: decode response: %w", messages.ErrCoordinatorNotAvailable, err)}
	}
	if resp.ErrorCode != 0 {
		return &txns.Added{Err: txnError(resp.ErrorCode)}
	}
	out := &txns.Added{}
	for _, t := range resp.Transactions {
		for _, topic := range t.Topics {
			for _, p := range topic.Partitions {
				out.Partitions = append(out.Partitions, txnError(p.ErrorCode))
			}
		}
	}
	return out
}

// sendMarkers sends transaction markers to the node that leads their partitions. It returns one
// result per partition.
func (s *Service) sendMarkers(ctx context.Context, to messages.NodeID, markers []txns.Marker) ([]error, error) {
	if to == s.config.Node {
		return s.cluster.Markers.Write(ctx, markers), nil
	}
	reply, err := s.cluster.Bus.Request(ctx, s.cluster.Bus.NodeTxnMarkers(to), encodeMarkers(markers))
	if err != nil {
		return nil, fmt.Errorf("send markers to node %d: %w", to, err)
	}
	resp := kmsg.NewPtrWriteTxnMarkersResponse()
	resp.Version = markersVersion
	if err := resp.ReadFrom(reply); err != nil {
		return nil, fmt.Errorf("send markers to node %d: decode response: %w", to, err)
	}
	var errs []error
	for _, m := range resp.Markers {
		for _, t := range m.Topics {
			for _, p := range t.Partitions {
				errs = append(errs, txnError(p.ErrorCode))
			}
		}
	}
	return errs, nil
}

func encodeMarkers(markers []txns.Marker) []byte {
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	req.Version = markersVersion
	for _, m := range markers {
		rm := kmsg.NewWriteTxnMarkersRequestMarker()
		rm.ProducerID, rm.ProducerEpoch, rm.Committed, rm.CoordinatorEpoch, rm.TransactionVersion = m.ID, m.Epoch, m.Commit, m.CoordinatorEpoch, int8(m.Version)
		for _, p := range m.Partitions {
			t := kmsg.NewWriteTxnMarkersRequestMarkerTopic()
			t.Topic, t.Partitions = p.Topic, []int32{p.Partition}
			rm.Topics = append(rm.Topics, t)
		}
		req.Markers = append(req.Markers, rm)
	}
	return req.AppendTo(nil)
}

// handleWriteMarkers writes the markers sent by a coordinator on another node.
func (s *Service) handleWriteMarkers(ctx context.Context, body []byte) []byte {
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	req.Version = markersVersion
	resp := kmsg.NewPtrWriteTxnMarkersResponse()
	resp.Version = markersVersion
	if err := req.ReadFrom(body); err != nil {
		return resp.AppendTo(nil) // an empty response makes the coordinator retry
	}
	var markers []txns.Marker
	for _, rm := range req.Markers {
		m := txns.Marker{Producer: txns.Producer{ID: rm.ProducerID, Epoch: rm.ProducerEpoch}, Commit: rm.Committed, CoordinatorEpoch: rm.CoordinatorEpoch, Version: txns.Version(rm.TransactionVersion)}
		for _, t := range rm.Topics {
			for _, p := range t.Partitions {
				m.Partitions = append(m.Partitions, messages.TopicPartition{Topic: t.Topic, Partition: p})
			}
		}
		markers = append(markers, m)
	}
	out, topic := kmsg.NewWriteTxnMarkersResponseMarker(), kmsg.NewWriteTxnMarkersResponseMarkerTopic()
	for _, err := range s.cluster.Markers.Write(ctx, markers) {
		topic.Partitions = append(topic.Partitions, kmsg.WriteTxnMarkersResponseMarkerTopicPartition{ErrorCode: txnErrorCode(err)})
	}
	out.Topics = append(out.Topics, topic)
	resp.Markers = append(resp.Markers, out)
	return resp.AppendTo(nil)
}

// txnErrors maps transaction errors to the Kafka error codes that carry them between nodes. Any
// other error is sent as a retriable timeout.
var txnErrors = []struct {
	is   error
	code int16
}{
	{messages.ErrUnknownTopicOrPartition, kerr.UnknownTopicOrPartition.Code},
	{messages.ErrNotLeader, kerr.NotLeaderForPartition.Code},
	{messages.ErrReadOnlyTopic, kerr.PolicyViolation.Code},
	{messages.ErrNotCoordinator, kerr.NotCoordinator.Code},
	{messages.ErrCoordinatorLoading, kerr.CoordinatorLoadInProgress.Code},
	{messages.ErrCoordinatorNotAvailable, kerr.CoordinatorNotAvailable.Code},
	{messages.ErrInvalidRequest, kerr.InvalidRequest.Code},
	{messages.ErrProducerFenced, kerr.ProducerFenced.Code},
	{messages.ErrInvalidProducerIDMapping, kerr.InvalidProducerIDMapping.Code},
	{messages.ErrConcurrentTransactions, kerr.ConcurrentTransactions.Code},
	{messages.ErrInvalidTxnState, kerr.InvalidTxnState.Code},
	{messages.ErrTransactionAbortable, kerr.TransactionAbortable.Code},
	{messages.ErrTxnCoordinatorFenced, kerr.TransactionCoordinatorFenced.Code},
	{persistence.ErrInvalidProducerEpoch, kerr.InvalidProducerEpoch.Code},
	{messages.ErrTimedOut, kerr.RequestTimedOut.Code},
}

func txnErrorCode(err error) int16 {
	if err == nil {
		return 0
	}
	for _, e := range txnErrors {
		if errors.Is(err, e.is) {
			return e.code
		}
	}
	return kerr.RequestTimedOut.Code
}

func txnError(code int16) error {
	if code == 0 {
		return nil
	}
	for _, e := range txnErrors {
		if e.code == code {
			return fmt.Errorf("remote node: %w", e.is)
		}
	}
	return fmt.Errorf("remote node: error code %d: %w", code, messages.ErrTimedOut)
}
