package broker

// AlterReplicaLogDirs: served versions 1-2.
//
// A node has one data directory. Naming it is a no-op, and any other directory returns
// LOG_DIR_NOT_FOUND.

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

func (s *Server) handleAlterReplicaLogDirs(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.AlterReplicaLogDirsRequest)
	resp := req.ResponseKind().(*kmsg.AlterReplicaLogDirsResponse)
	img := s.image()
	own := s.logDir().Path
	at := map[string]int{}
	for _, d := range req.Dirs {
		for _, t := range d.Topics {
			n, seen := at[t.Topic]
			if !seen {
				n = len(resp.Topics)
				at[t.Topic] = n
				rt := kmsg.NewAlterReplicaLogDirsResponseTopic()
				rt.Topic = t.Topic
				resp.Topics = append(resp.Topics, rt)
			}
			for _, p := range t.Partitions {
				rp := kmsg.NewAlterReplicaLogDirsResponseTopicPartition()
				rp.Partition = p
				topic := img.Topic(t.Topic)
				switch {
				case !s.allowedCluster(r, OpAlter):
					rp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
				case d.Dir != own:
					rp.ErrorCode = kerr.LogDirNotFound.Code
				case topic == nil || p < 0 || int(p) >= len(topic.Partitions):
					rp.ErrorCode = r.errorCode(messages.ErrUnknownTopicOrPartition)
				}
				resp.Topics[n].Partitions = append(resp.Topics[n].Partitions, rp)
			}
		}
	}
	return respond(resp)
}
