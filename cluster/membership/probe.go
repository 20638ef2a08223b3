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

// JetStream's own cluster has no name: a server that comes with the journal of
// another cluster takes part in its elections, and may win them with what it has.
// So a node asks, before its JetStream starts, whose cluster that is.

const (
	probeSubject = "kagami.ident" // not below a cluster's id: that is what is asked for
	// journalIDFile is in the journal's folder and says whose it is.
	journalIDFile = "cluster.id"

	probeTimeout        = 3 * time.Second        // that a connected node may take to answer
	probeConnectTimeout = 500 * time.Millisecond // that nobody is connected
	probePause          = 50 * time.Millisecond
)

// JournalID is the cluster id that a journal folder says it belongs to, "" if it is
// empty or new.
func JournalID(fsys persistence.FS, dir string) (string, error) {
	b, err := fsys.ReadFile(filepath.Join(dir, journalIDFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("read whose journal it is: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// MarkJournal says in a journal folder whose it is, durably.
func MarkJournal(fsys persistence.FS, dir, id string) error {
	if have, err := JournalID(fsys, dir); err != nil || have == id {
		return err
	}
	path := filepath.Join(dir, journalIDFile)
	f, err := fsys.OpenFile(path+".part", true)
	if err != nil {
		return fmt.Errorf("say whose journal it is: %w", err)
	}
	_, err = f.WriteAt([]byte(id+"\n"), 0)
	err = errors.Join(err, f.Truncate(int64(len(id)+1)), f.Sync(), f.Close())
	if err == nil {
		err = errors.Join(fsys.Rename(path+".part", path), fsys.SyncDir(dir))
	}
	if err != nil {
		return fmt.Errorf("say whose journal it is: %w", err)
	}
	return nil
}

// Probe asks the other nodes for their cluster before this node's JetStream meets
// theirs. want is the id of what this node has stored. An error that wraps
// ErrForeignCluster names both, ErrTakenOut is that the others have taken this node out;
// no answer is none: then nobody is there yet.
func Probe(ctx context.Context, o bus.ServerOptions, want string) error {
	if o.Clock == nil {
		o.Clock = clock.Wall{}
	}
	s, err := bus.OpenProbeServer(ctx, o)
	if err != nil {
		return fmt.Errorf("ask other nodes for their cluster: %w", err)
	}
	defer s.Close()
	conn, err := s.Connect("probe", zap.NewNop())
	if err != nil {
		return fmt.Errorf("ask other nodes for their cluster: %w", err)
	}
	defer conn.Close()
	return probe(ctx, s, conn, o.Clock, want)
}

func probe(ctx context.Context, s *bus.Server, conn *nats.Conn, clk clock.Clock, want string) error {
	payload, err := json.Marshal(nodeStatus{Version: statusVersion, Node: s.Node(), Process: conn.ConnectedServerName(), Stored: want})
	if err != nil {
		return fmt.Errorf("encode status of this node: %w", err)
	}
	inbox := conn.NewRespInbox()
	responses, err := conn.SubscribeSync(inbox)
	if err == nil {
		err = conn.Publish(statusSubject, payload)
	}
	if err != nil {
		return fmt.Errorf("ask other nodes for their cluster: %w", err)
	}
	began := clk.Now()
	for {
		if err := conn.PublishRequest(probeSubject, inbox, payload); err != nil {
			return fmt.Errorf("ask other nodes for their cluster: %w", err)
		}
		wait, cancel := context.WithTimeout(ctx, probePause)
		m, err := responses.NextMsgWithContext(wait)
		cancel()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		var other nodeStatus
		if err == nil && len(m.Data) > 0 && json.Unmarshal(m.Data, &other) == nil && other.requiredID() != "" {
			if other.requiredID() != want {
				return fmt.Errorf("node %d has data of cluster %s, node %d is of cluster %s: %w", s.Node(), want, other.Node, other.requiredID(), ErrForeignCluster)
			}
			if other.Removed {
				return fmt.Errorf("node %d, says node %d: %w", s.Node(), other.Node, ErrTakenOut)
			}
			return nil
		}
		took := clk.Now().Sub(began)
		if took > probeTimeout || took > probeConnectTimeout && len(s.Connected()) == 0 {
			return nil
		}
	}
}

// ServeIdent tells probes of other nodes the cluster of this one, and whether they were
// taken out of it, until stop is called. gone must not block.
func ServeIdent(s *stream.Streams, log *zap.Logger, clusterID string, removed func(messages.NodeID) bool) (stop func(), err error) {
	return serveProbes(s, log, nodeStatus{Version: statusVersion, Node: s.Server().Node(), Stored: clusterID}, removed)
}

func serveProbes(s *stream.Streams, log *zap.Logger, status nodeStatus, removed func(messages.NodeID) bool) (stop func(), err error) {
	sub, err := s.Conn().Subscribe(probeSubject, func(m *nats.Msg) {
		var requester nodeStatus
		response := status
		response.Removed = json.Unmarshal(m.Data, &requester) == nil && removed(requester.Node)
		payload, err := json.Marshal(response)
		if err == nil {
			err = m.Respond(payload)
		}
		if err != nil {
			log.Debug("answer a probe", zap.Error(err))
		}
	})
	if err != nil {
		return nil, fmt.Errorf("answer probes: %w", err)
	}
	return func() {
		if err := sub.Unsubscribe(); err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
			log.Debug("answer probes no more", zap.Error(err))
		}
	}, nil
}
