package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster/bus"
	"kagami/cluster/journal/stream"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/persistence"
)

// JetStream's meta group, the Raft group that manages the streams, does not check cluster identity.
// A server with another cluster's journal could join it and win an election. A node therefore asks
// for its peers' cluster ID (a probe) before it starts JetStream.

const (
	probeSubject = "kagami.ident" // has no cluster ID prefix, because probes must work across clusters
	// journalIDFile stores the cluster ID in the journal directory.
	journalIDFile = "cluster.id"

	probeTimeout        = 3 * time.Second        // how long to wait for a connected peer's response
	probeConnectTimeout = 500 * time.Millisecond // how long to wait for any peer to connect
	probePause          = 50 * time.Millisecond
)

// ReadJournalClusterID returns the cluster ID stored in a journal directory, or "" if there is
// none.
func ReadJournalClusterID(fsys persistence.FS, dir string) (string, error) {
	b, err := fsys.ReadFile(filepath.Join(dir, journalIDFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("read cluster id of the journal: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// WriteJournalClusterID durably stores the cluster ID in a journal directory.
func WriteJournalClusterID(fsys persistence.FS, dir, id string) error {
	if have, err := ReadJournalClusterID(fsys, dir); err != nil || have == id {
		return err
	}
	if err := persistence.ReplaceFile(fsys, filepath.Join(dir, journalIDFile), []byte(id+"\n")); err != nil {
		return fmt.Errorf("write cluster id of the journal: %w", err)
	}
	return nil
}

// checkPeerClusterID checks that the peers have this node's cluster ID, before the node starts JetStream.
// It returns ErrForeignCluster on a mismatch and ErrNodeRemoved if this node was removed. It succeeds
// if no peer responds, since this node may be the first to start.
func checkPeerClusterID(ctx context.Context, s *bus.Server, conn *nats.Conn, clk clock.Clock, self nodeStatus) error {
	payload, err := json.Marshal(self)
	if err != nil {
		return fmt.Errorf("encode status of this node: %w", err)
	}
	inbox := conn.NewRespInbox()
	responses, err := conn.SubscribeSync(inbox)
	if err == nil {
		err = conn.Publish(statusSubject, payload)
	}
	if err != nil {
		return fmt.Errorf("probe the cluster id of peers: %w", err)
	}
	began := clk.Now()
	for {
		if err := conn.PublishRequest(probeSubject, inbox, payload); err != nil {
			return fmt.Errorf("probe the cluster id of peers: %w", err)
		}
		wait, cancel := context.WithTimeout(ctx, probePause)
		m, err := responses.NextMsgWithContext(wait)
		cancel()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		var other nodeStatus
		responded := err == nil && len(m.Data) > 0
		if responded && json.Unmarshal(m.Data, &other) == nil && other.requiredID() != "" {
			if self.conflictsWith(other) {
				return fmt.Errorf("node %d %s, but node %d belongs to cluster %s: %w",
					s.Node(), self.describeRequiredID(), other.Node, other.requiredID(), ErrForeignCluster)
			}
			if other.Removed {
				return fmt.Errorf("node %d, according to node %d: %w", s.Node(), other.Node, ErrNodeRemoved)
			}
			return nil
		}
		took := clk.Now().Sub(began)
		if took > probeTimeout || (took > probeConnectTimeout && len(s.Connected()) == 0) {
			return nil
		}
	}
}

// ServeProbes answers starting nodes that ask for this node's cluster ID, until stop is called.
// removed reports whether a node was removed from the cluster. It must not block.
func ServeProbes(
	s *stream.Client, log *zap.Logger, clusterID string, removed func(messages.NodeID) bool,
) (stop func(), err error) {
	return serveProbes(s, log, nodeStatus{Version: statusVersion, Node: s.Server().Node(), Stored: clusterID}, removed)
}

func serveProbes(
	s *stream.Client, log *zap.Logger, status nodeStatus, removed func(messages.NodeID) bool,
) (stop func(), err error) {
	sub, err := s.Conn().Subscribe(probeSubject, func(m *nats.Msg) {
		var requester nodeStatus
		response := status
		response.Removed = json.Unmarshal(m.Data, &requester) == nil && removed(requester.Node)
		payload, err := json.Marshal(response)
		if err == nil {
			err = m.Respond(payload)
		}
		if err != nil {
			log.Debug("responding to a peer's cluster ID request failed", zap.Error(err))
		}
	})
	if err != nil {
		return nil, fmt.Errorf("serve probes: %w", err)
	}
	return func() {
		if err := sub.Unsubscribe(); err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
			log.Debug("unsubscribing from cluster ID requests failed", zap.Error(err))
		}
	}, nil
}
