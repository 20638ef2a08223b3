package broker

// WriteTxnMarkers: served versions 1-2. Requires CLUSTER_ACTION or ALTER on the cluster. v2 adds
// the transaction version (KIP-1228).
//
// Kagami's coordinators do not use this API. It is served so that administrators can abort hanging
// transactions with kafka-transactions.sh.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/txns"
)

func (s *Server) handleWriteTxnMarkers(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.WriteTxnMarkersRequest)
	resp := req.ResponseKind().(*kmsg.WriteTxnMarkersResponse)
	markers := make([]txns.Marker, 0, len(req.Markers))
	partitions := 0
	for i := range req.Markers {
		m := &req.Markers[i]
		out := txns.Marker{
			Producer: txns.Producer{ID: m.ProducerID, Epoch: m.ProducerEpoch}, Commit: m.Committed,
			CoordinatorEpoch: m.CoordinatorEpoch, Version: txns.Version(m.TransactionVersion),
		}
		for j := range m.Topics {
			out.Partitions = appendPartitions(out.Partitions, m.Topics[j].Topic, m.Topics[j].Partitions)
		}
		partitions += len(out.Partitions)
		markers = append(markers, out)
	}
	errs := make([]error, partitions)
	if s.allowedCluster(r, OpClusterAction) || s.allowedCluster(r, OpAlter) {
		errs = s.deps.Transactions.WriteMarkers(ctx, markers)
	} else {
		for i := range errs {
			errs[i] = messages.ErrClusterNotAuthorized
		}
	}
	for i := range req.Markers {
		rm := kmsg.NewWriteTxnMarkersResponseMarker()
		rm.ProducerID = req.Markers[i].ProducerID
		for j := range req.Markers[i].Topics {
			t := &req.Markers[i].Topics[j]
			rt := kmsg.NewWriteTxnMarkersResponseMarkerTopic()
			rt.Topic = t.Topic
			for n, p := range t.Partitions {
				rt.Partitions = append(rt.Partitions, kmsg.WriteTxnMarkersResponseMarkerTopicPartition{
					Partition: p,
					ErrorCode: r.errorCode(errs[n]),
				})
			}
			errs = errs[len(t.Partitions):]
			rm.Topics = append(rm.Topics, rt)
		}
		if len(rm.Topics) > 0 { // Kafka also omits markers without partitions
			resp.Markers = append(resp.Markers, rm)
		}
	}
	return respond(resp)
}
