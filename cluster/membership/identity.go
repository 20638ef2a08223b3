package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"

	"kagami/cluster/bus"
	"kagami/internal/clock"
)

// Identity holds the cluster IDs that a starting node of a multi-node cluster finds. An ID is empty if
// its place has none.
type Identity struct {
	DataDir, JournalDir       string
	Data, Journal, Configured string
}

// Expected returns the cluster ID found in the data directory, the journal directory or
// the configuration, or "" if none has one. If they disagree, it returns ErrForeignCluster.
// ownJournal says that JetStream's files are known to belong to this node.
func (i Identity) Expected(ownJournal bool) (string, error) {
	if i.Data != "" && i.Journal != i.Data && ownJournal {
		// The data directory and the journal directory have different cluster IDs, although
		// JetStream's files are known to belong to this node. One of the two stored IDs must
		// therefore be damaged. Use the data directory's ID. The other nodes reject this node if
		// that ID is wrong.
		i.Journal = ""
	}
	if i.Configured == PublicClusterID(cmp.Or(i.Data, i.Journal)) {
		i.Configured = "" // it is the stored ID in the form that clients see
	}
	var id, origin string
	for _, found := range []struct{ id, origin string }{
		{i.Data, "the data directory " + i.DataDir}, {i.Journal, "the journal directory " + i.JournalDir},
		{i.Configured, "the configuration"},
	} {
		if id != "" && found.id != "" && found.id != id {
			return "", fmt.Errorf("%s belongs to cluster %s, but %s to cluster %s: %w",
				origin, id, found.origin, found.id, ErrForeignCluster)
		}
		if found.id != "" && id == "" {
			id = found.id
			origin = found.origin
		}
	}
	return id, nil
}

// ErrUnregistered means that this node was removed from the cluster and still has its
// old data.
var ErrUnregistered = errors.New("this node was unregistered from the cluster and its data directory is stale: " +
	"move the directory aside to rejoin as a new node")

// checkMayJoin checks with the peers that this node may join, before its JetStream server contacts
// theirs. A node that was removed with UnregisterBroker and returns with its old directory is
// rejected, because its JetStream server would vote in Raft elections again.
func (i Identity) checkMayJoin(
	ctx context.Context, probe *bus.Server, conn *nats.Conn, clk clock.Clock, expectedID string,
) error {
	err := checkPeerClusterID(ctx, probe, conn, clk, nodeStatus{
		Version: statusVersion, Node: probe.Node(), Process: conn.ConnectedServerName(),
		Stored: cmp.Or(i.Data, i.Journal), Configured: expectedID,
	})
	if !errors.Is(err, ErrNodeRemoved) {
		return err
	}
	if i.Data == "" && i.Journal == "" {
		return nil // the directories are empty, so the node joins as a new one
	}
	return fmt.Errorf("%w (%s): %w", ErrUnregistered, i.DataDir, err)
}

// ErrBootstrapDataMissing means that this node bootstrapped the cluster from existing
// data and lost that data before it was replicated.
var ErrBootstrapDataMissing = errors.New("this node bootstrapped the cluster from existing data, " +
	"but its data directory is now empty: restore it, because no other node has a copy yet. " +
	"If it is lost, move the data directories of all nodes aside and start a new cluster")

// ControllerWaitReason explains to the operator why there is no controller yet.
func (r BootstrapResult) ControllerWaitReason(m *Membership) string {
	bootstrapNode := r.Creator
	switch {
	case r.Origin == OriginEmpty || bootstrapNode == m.self:
		return "no node has initialized the cluster metadata yet"
	case slices.Contains(m.Live(), bootstrapNode):
		return fmt.Sprintf("node %d bootstrapped the cluster but has not initialized the metadata yet", bootstrapNode)
	}
	return fmt.Sprintf("node %d bootstrapped the cluster from data that no other node has yet, and is down: "+
		"start it with its data directory. If that is lost, move the data directories of all nodes aside and start "+
		"a new cluster", bootstrapNode)
}

// MetadataWaitReason explains to the operator why the local metadata log is still incomplete.
func (r BootstrapResult) MetadataWaitReason(m *Membership) string {
	bootstrapNode := r.Creator
	if others := m.Live(); r.Origin == OriginSingleNode && bootstrapNode != m.self &&
		!slices.Contains(others, bootstrapNode) {
		return fmt.Sprintf("the metadata log must be copied from another node, but only nodes %v are alive: "+
			"start the others, in particular node %d, which bootstrapped the cluster", others, bootstrapNode)
	}
	return fmt.Sprintf("the metadata log is being replayed, or must be copied from another node; nodes %v are alive",
		m.Live())
}
