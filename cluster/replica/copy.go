package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"kagami/cluster/checkpoint"
	"kagami/cluster/journal"
	"kagami/cluster/peer"
	"kagami/messages"
)

const copyVersion = 2

// copyRequest and copyHeader are encoded as big-endian fields in order. A response is a copyHeader,
// batches and the CRC-32C of both. It is only the version if the replica is blank.
type copyRequest struct {
	Version  byte
	Key      messages.PartitionKey
	Offset   int64
	Sequence uint64
}

type copyHeader struct {
	Version          byte
	Position, Purged int64
	State            journal.State
	Truncations      checkpoint.Truncations
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// errAllBlank means that no peer has ever had any state for the partition.
var errAllBlank = errors.New("no replica has any state for the partition")

var errOnlyReplica = fmt.Errorf("%w: there is no other replica", errAllBlank)

// errBlank means that a replica has never had any state for its partition.
var errBlank = errors.New("the replica is blank")

// PeerClient sends requests to a partition's other replicas, to copy their logs or to send them the
// batches of a large append. It is safe for concurrent use.
type PeerClient struct {
	link    *peer.Transport
	holders func(key messages.PartitionKey) (nodes []messages.NodeID)
	live    func(messages.NodeID) bool
}

// NewPeerClient returns a PeerClient. holders lists the other nodes with a replica of a partition in
// order of preference, or returns nil if they are unknown. live reports whether a node is alive.
func NewPeerClient(
	link *peer.Transport, holders func(messages.PartitionKey) []messages.NodeID, live func(messages.NodeID) bool,
) *PeerClient {
	return &PeerClient{link: link, holders: holders, live: live}
}

// Copy returns a chunk of the partition's log, starting at offset, from the first peer that can
// serve it. The peer first waits until it has applied the journal up to sequence. Copy returns
// errAllBlank if no peer has any state for the partition. It never returns that error for the
// metadata log, because some node always has that log.
func (c *PeerClient) Copy(
	ctx context.Context, key messages.PartitionKey, offset int64, sequence uint64,
) (copyChunk, error) {
	request, err := binary.Append(nil, binary.BigEndian, copyRequest{copyVersion, key, offset, sequence})
	if err != nil {
		return copyChunk{}, err
	}
	nodes := c.holders(key)
	errs := make([]error, 0, len(nodes)+1)
	errs = append(errs, fmt.Errorf("copy %s: %w", key, ErrNoReplica))
	blank := 0
	for _, node := range nodes {
		if !c.live(node) {
			errs = append(errs, fmt.Errorf("node %d is down", node))
			continue
		}
		p, err := c.request(ctx, node, request)
		if err == nil {
			return p, nil
		}
		if errors.Is(err, errBlank) {
			blank++
		}
		errs = append(errs, fmt.Errorf("node %d: %w", node, err))
	}
	if nodes == nil {
		errs = append(errs, errors.New("the replica assignment is not known yet"))
		return copyChunk{}, errors.Join(errs...)
	}
	if len(nodes) == 0 && key.TopicID != messages.MetadataTopicID {
		return copyChunk{}, errOnlyReplica
	}
	if blank == len(nodes) && key.TopicID != messages.MetadataTopicID {
		return copyChunk{}, errAllBlank
	}
	return copyChunk{}, errors.Join(errs...)
}

func (c *PeerClient) request(ctx context.Context, node messages.NodeID, request []byte) (copyChunk, error) {
	response, err := c.link.Request(ctx, node, peer.Copy, request, nil)
	if err != nil {
		return copyChunk{}, err
	}
	return parseChunk(node, response)
}

func parseChunk(node messages.NodeID, b []byte) (copyChunk, error) {
	var h copyHeader
	if len(b) == 1 && b[0] == copyVersion {
		return copyChunk{}, errBlank
	}
	end := max(len(b)-crc32.Size, 0)
	n, err := binary.Decode(b[:end], binary.BigEndian, &h)
	if err != nil || h.Version != copyVersion {
		return copyChunk{}, fmt.Errorf("copy response is malformed or has an unsupported version (%d bytes)", len(b))
	}
	if crc32.Checksum(b[:end], castagnoli) != binary.BigEndian.Uint32(b[end:]) {
		// A separate checksum is needed, because batch CRCs omit offsets and epochs.
		return copyChunk{}, errors.New("copy response was corrupted in transit")
	}
	return copyChunk{
		from:        node,
		position:    h.Position,
		state:       h.State,
		truncations: h.Truncations,
		purged:      h.Purged,
		batches:     b[n:end],
	}, nil
}

// ServeCopies serves the copy requests of other nodes until stop is called.
func (rep *Replicator) ServeCopies(link *peer.Transport) (stop func(), err error) {
	return link.Serve(peer.Copy, func(ctx context.Context, b, _ []byte) ([]byte, error) {
		var request copyRequest
		if n, err := binary.Decode(b, binary.BigEndian, &request); err != nil || n != len(b) ||
			request.Version != copyVersion {
			return nil, fmt.Errorf("copy request has an unsupported version (%d bytes)", len(b))
		}
		o := rep.replica(request.Key)
		if o == nil {
			return nil, fmt.Errorf("%s is not on node %d", request.Key, rep.opts.Node)
		}
		p, err := o.readChunk(ctx, request.Offset, request.Sequence)
		switch {
		case errors.Is(err, errBlank):
			return []byte{copyVersion}, nil
		case err != nil:
			return nil, err
		}
		return encodeChunk(p)
	})
}

func encodeChunk(p copyChunk) ([]byte, error) {
	h := copyHeader{
		Version:     copyVersion,
		Position:    p.position,
		Purged:      p.purged,
		State:       p.state,
		Truncations: p.truncations,
	}
	b, err := binary.Append(make([]byte, 0, binary.Size(h)+len(p.batches)+crc32.Size), binary.BigEndian, h)
	b = append(b, p.batches...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)), err
}

// replica returns the local replica of a partition, or nil.
func (rep *Replicator) replica(key messages.PartitionKey) *replicatedOrderer {
	if meta, data := rep.attachedReplicas(); meta == nil || (data == nil && key != meta.key) {
		return nil // its shard has not started
	}
	return rep.routeOf(key)
}
