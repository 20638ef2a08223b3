package replica

import (
	"context"
	"errors"
	"fmt"

	pool "github.com/libp2p/go-buffer-pool"

	"kagami/cluster/journal"
	"kagami/cluster/peer"
	"kagami/messages"
)

// A staging request sends the batches of a large append to a follower. Its header is a journal
// message with the intended Commit, and its body has the batches. The response is empty.

// Stage sends a follower the batches of a large append, and waits until the follower has stored
// them. e is the Commit operation that will later add the batches to the log.
func (c *PeerClient) Stage(ctx context.Context, node messages.NodeID, e journal.Entry) error {
	if !c.live(node) {
		return fmt.Errorf("node %d is down or sick", node)
	}
	header := journal.Message{Entries: []journal.Entry{e}}
	header.Entries[0].Op.Batches = nil
	_, err := c.link.Request(ctx, node, peer.Stage, header.AppendTo(nil), e.Op.Batches)
	return err
}

// ServeStaging accepts the batches that partition leaders send directly to this node, until stop is
// called.
func (rep *Replicator) ServeStaging(link *peer.Transport) (stop func(), err error) {
	return link.Serve(peer.Stage, func(ctx context.Context, header, body []byte) ([]byte, error) {
		m, err := journal.Parse(header)
		if err == nil && (len(m.Entries) != 1 || m.Entries[0].Op.Kind != journal.OpCommit) {
			err = errors.New("a staging request must describe exactly one Commit")
		}
		if err == nil {
			m.Entries[0].Op.Batches = body
			err = rep.stageAsFollower(ctx, m.Entries[0], func() { pool.Put(body) })
		}
		return nil, err
	})
}
