package broker

// DescribeLogDirs: served versions 1-5.
//
// v3 adds a top-level error, v4 disk sizes (KIP-827), v5 cordoned directories (KIP-1066). A node
// has one data directory. Offset lag is always reported as 0. The tool that drains a node sets the
// Kagami-specific tagged field messages.TagJournalUse to ask how many replication streams still
// depend on the node.

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// LogDir describes a node's data directory.
type LogDir struct {
	Path          string
	Total, Usable int64 // disk space in bytes, or -1 if unknown
	Logs          []LogSize
}

// LogSize is the size of one replica's log on disk.
type LogSize struct {
	messages.TopicPartition
	Bytes int64
}

func (s *Server) logDir() LogDir {
	if s.cfg.LogDir == nil {
		return LogDir{Total: -1, Usable: -1}
	}
	return s.cfg.LogDir()
}

func (s *Server) handleDescribeLogDirs(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeLogDirsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeLogDirsResponse)
	if !s.allowedCluster(r, OpDescribe) {
		resp.ErrorCode = r.errorCode(messages.ErrClusterNotAuthorized)
		return respond(resp)
	}
	var requested map[messages.TopicPartition]bool
	if req.Topics != nil {
		requested = map[messages.TopicPartition]bool{}
		for _, t := range req.Topics {
			for _, p := range t.Partitions {
				requested[messages.TopicPartition{Topic: t.Topic, Partition: p}] = true
			}
		}
	}
	have := s.logDir()
	slices.SortFunc(have.Logs, func(a, b LogSize) int { return a.Compare(b.TopicPartition) })
	dir := kmsg.NewDescribeLogDirsResponseDir()
	dir.Dir = have.Path
	dir.TotalBytes = have.Total
	dir.UsableBytes = have.Usable
	for _, l := range have.Logs {
		if requested != nil && !requested[l.TopicPartition] {
			continue
		}
		if n := len(dir.Topics); n == 0 || dir.Topics[n-1].Topic != l.Topic {
			t := kmsg.NewDescribeLogDirsResponseDirTopic()
			t.Topic = l.Topic
			dir.Topics = append(dir.Topics, t)
		}
		t := &dir.Topics[len(dir.Topics)-1]
		t.Partitions = append(t.Partitions, kmsg.DescribeLogDirsResponseDirTopicPartition{
			Partition: l.Partition,
			Size:      l.Bytes,
		})
	}
	dir.IsCordoned = s.image().Cordoned(s.cfg.NodeID)
	if s.cfg.JournalUse != nil && hasTag(&req.UnknownTags, messages.TagJournalUse) {
		use, _ := json.Marshal(s.cfg.JournalUse(ctx)) // encoding a struct of integers cannot fail
		resp.UnknownTags.Set(messages.TagJournalUse, use)
	}
	resp.Dirs = append(resp.Dirs, dir)
	return respond(resp)
}
