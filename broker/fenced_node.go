package broker

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// A sick node may be unable to apply the metadata that takes its roles away, and any request that reaches its disk
// may hang. Once it is fenced, it therefore sends its clients to the other nodes by itself:
//
//   - It resets all connections, which ends the requests that hang.
//   - It responds to a Metadata request without listing itself, and then closes the connection.
//   - It tells a client that takes it for a leader or coordinator that it is not, unless no other node can be.
//   - It resets the connection after a request that any node can serve.

// NodeFence tells a server whether its node is fenced. Its methods must not block.
type NodeFence interface {
	NodeFenced() bool
	// Resigned reports whether the node is fenced, and another node can lead the partition.
	Resigned(messages.TopicPartition) bool
}

var errNodeFenced = errors.New("this node is sick")

func (s *Server) nodeFenced() bool { return s.cfg.NodeFence != nil && s.cfg.NodeFence.NodeFenced() }

func (s *Server) resigned(tp messages.TopicPartition) bool {
	return s.cfg.NodeFence != nil && s.cfg.NodeFence.Resigned(tp)
}

// resignedCoordinator is like resigned for the partition of an internal topic that coordinates key.
func (s *Server) resignedCoordinator(topic, key string) bool {
	if !s.nodeFenced() {
		return false
	}
	_, partition := s.image().Coordinator(topic, key)
	return s.resigned(messages.TopicPartition{Topic: topic, Partition: partition})
}

// servedOnFencedNode reports whether a request sets up a connection, finds the other nodes, or is meant for a
// particular leader, coordinator or node.
func servedOnFencedNode(req kmsg.Request) bool {
	switch req := req.(type) {
	case *kmsg.InitProducerIDRequest:
		return req.TransactionalID != nil
	case *kmsg.ApiVersionsRequest, *kmsg.SASLHandshakeRequest, *kmsg.SASLAuthenticateRequest, *kmsg.MetadataRequest,
		*kmsg.ProduceRequest, *kmsg.FetchRequest, *kmsg.ListOffsetsRequest, *kmsg.OffsetForLeaderEpochRequest,
		*kmsg.ShareFetchRequest, *kmsg.ShareAcknowledgeRequest, *kmsg.DescribeProducersRequest,
		*kmsg.DeleteRecordsRequest,
		kmsg.GroupCoordinatorRequest, kmsg.TxnCoordinatorRequest, *kmsg.DescribeTransactionsRequest,
		*kmsg.ListGroupsRequest, *kmsg.ListTransactionsRequest, *wire.DescribeClusterMirrorsRequest:
		return true
	}
	return false
}

// handleOnFencedNode is the handler of all requests while the node is fenced.
func (s *Server) handleOnFencedNode(ctx context.Context, r *request) reply {
	if !servedOnFencedNode(r.body) {
		r.conn.reset()
		return reply{drop: errNodeFenced}
	}
	if r.api.key == keyMetadata {
		return s.fencedNodeMetadata(ctx, r)
	}
	return r.api.handle(s, ctx, r)
}

func (s *Server) fencedNodeMetadata(ctx context.Context, r *request) reply {
	rep := s.handleMetadata(ctx, r)
	resp := rep.resp.(*kmsg.MetadataResponse)
	if resp.ControllerID == int32(s.cfg.NodeID) && len(resp.Brokers) > 0 {
		resp.ControllerID = resp.Brokers[0].NodeID
	}
	for i, t := range resp.Topics {
		if t.ErrorCode == kerr.UnknownTopicOrPartition.Code { // the topic may be newer than this node's metadata
			resp.Topics[i].ErrorCode = kerr.LeaderNotAvailable.Code
		}
	}
	rep.closeAfter = errNodeFenced
	return rep
}

// ResetConnections closes all client connections and cancels their requests. It does not block.
func (s *Server) ResetConnections() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		s.wg.Go(func() { // closing a socket waits for a sendfile, which waits for the disk
			c.reset()
			c.evict()
		})
	}
}
