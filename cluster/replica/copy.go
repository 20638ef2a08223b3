package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"kagami/cluster/checkpoint"
	"kagami/cluster/peer"
	"kagami/messages"
)

// Copy requests and responses are big-endian. Fields are listed by byte offset.
//
//	request    0 version   1 topic ID   17 created at int64   25 partition int32
//	          29 offset int64   37 sequence uint64
//	response   0 version   1 status, followed by
//	           copyOK:      2 position int64   10 checkpoint record, batches, CRC-32C of the response
//	           copyPurged:  the same, with Log.PurgedTo int64 before the batches
//	           copyBlank:   nothing
const (
	copyVersion     = 1
	copyRequestSize = 45

	copyOK     = 1
	copyBlank  = 2
	copyPurged = 4
)

// copyTimeout bounds the request for one chunk of a peer's log. It includes the time that the peer
// needs to reach the requester's journal position.
const copyTimeout = 10 * time.Second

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
func NewPeerClient(link *peer.Transport, holders func(messages.PartitionKey) []messages.NodeID, live func(messages.NodeID) bool) *PeerClient {
	return &PeerClient{link: link, holders: holders, live: live}
}

// Copy returns a chunk of the partition's log, starting at offset, from the first peer that can
// serve it. The peer first waits until it has applied the journal up to sequence. Copy returns
// errAllBlank if no peer has any state for the partition. It never returns that error for the
// metadata log, because some node always has that log.
func (c *PeerClient) Copy(ctx context.Context, key messages.PartitionKey, offset int64, sequence uint64) (copyChunk, error) {
	request := make([]byte, 0, copyRequestSize)
	request = append(request, copyVersion)
	request = append(request, key.TopicID[:]...)
	request = binary.BigEndian.AppendUint64(request, uint64(key.CreatedAt))
	request = binary.BigEndian.AppendUint32(request, uint32(key.Partition))
	request = binary.BigEndian.AppendUint64(request, uint64(offset))
	request = binary.BigEndian.AppendUint64(request, sequence)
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
	if len(nodes) == 0 && key.TopicID != MetadataTopicID {
		return copyChunk{}, errOnlyReplica
	}
	if blank == len(nodes) && key.TopicID != MetadataTopicID {
		return copyChunk{}, errAllBlank
	}
	return copyChunk{}, errors.Join(errs...)
}

func (c *PeerClient) request(ctx context.Context, node messages.NodeID, request []byte) (copyChunk, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, copyTimeout, messages.ErrTimedOut)
	defer cancel()
	response, err := c.link.Request(ctx, node, peer.Copy, request, nil)
	if err != nil {
		return copyChunk{}, err
	}
	return parseChunk(node, response)
}

func parseChunk(node messages.NodeID, b []byte) (copyChunk, error) {
	if len(b) < 2 || b[0] != copyVersion {
		return copyChunk{}, fmt.Errorf("copy response has an unsupported version (%d bytes)", len(b))
	}
	switch {
	case b[1] == copyBlank:
		return copyChunk{}, errBlank
	case b[1] != copyOK && b[1] != copyPurged || len(b) < 14+checkpoint.RecordSize || b[1] == copyPurged && len(b) < 22+checkpoint.RecordSize:
		return copyChunk{}, fmt.Errorf("malformed copy response (%d bytes)", len(b))
	}
	b, sum := b[:len(b)-4], b[len(b)-4:]
	if crc32.Checksum(b, castagnoli) != binary.BigEndian.Uint32(sum) {
		// A separate checksum is needed, because batch CRCs omit offsets and epochs.
		return copyChunk{}, errors.New("copy response was corrupted in transit")
	}
	cp, ok := checkpoint.ParseRecord(b[10 : 10+checkpoint.RecordSize])
	if !ok {
		return copyChunk{}, errors.New("copy response has a corrupt partition state")
	}
	p := copyChunk{
		from: node, position: int64(binary.BigEndian.Uint64(b[2:])), state: cp.State, truncations: cp.Truncations, batches: b[10+checkpoint.RecordSize:],
	}
	if b[1] == copyPurged {
		p.purged, p.batches = int64(binary.BigEndian.Uint64(p.batches)), p.batches[8:]
	}
	return p, nil
}

// ServeCopies serves the copy requests of other nodes until stop is called.
func (rep *Replicator) ServeCopies(link *peer.Transport) (stop func(), err error) {
	return link.Serve(peer.Copy, func(ctx context.Context, request, _ []byte) ([]byte, error) {
		p, key, err := rep.handleCopy(ctx, request)
		switch {
		case errors.Is(err, errBlank):
			return []byte{copyVersion, copyBlank}, nil
		case err != nil:
			return nil, err
		}
		return appendChunk(key, p), nil
	})
}

func appendChunk(key messages.PartitionKey, p copyChunk) []byte {
	b := make([]byte, 0, 22+checkpoint.RecordSize+len(p.batches))
	b = append(b, copyVersion, copyOK)
	b = binary.BigEndian.AppendUint64(b, uint64(p.position))
	b = checkpoint.AppendRecord(b, checkpoint.Record{Key: key, State: p.state, Truncations: p.truncations, Replicated: true})
	if p.purged > 0 {
		b[1] = copyPurged
		b = binary.BigEndian.AppendUint64(b, uint64(p.purged))
	}
	b = append(b, p.batches...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func (rep *Replicator) handleCopy(ctx context.Context, b []byte) (p copyChunk, key messages.PartitionKey, err error) {
	if len(b) != copyRequestSize || b[0] != copyVersion {
		return p, key, fmt.Errorf("copy request has an unsupported version (%d bytes)", len(b))
	}
	copy(key.TopicID[:], b[1:])
	key.CreatedAt = int64(binary.BigEndian.Uint64(b[17:]))
	key.Partition = int32(binary.BigEndian.Uint32(b[25:]))
	o := rep.replica(key)
	if o == nil {
		return p, key, fmt.Errorf("%s is not on node %d", key, rep.opts.Node)
	}
	p, err = o.readChunk(ctx, int64(binary.BigEndian.Uint64(b[29:])), binary.BigEndian.Uint64(b[37:]))
	return p, key, err
}

// replica returns the local replica of a partition, or nil.
func (rep *Replicator) replica(key messages.PartitionKey) *replicatedOrderer {
	if meta, data := rep.attachedReplicas(); meta == nil || data == nil && key != meta.key {
		return nil // its shard has not started
	}
	return rep.shardOf(key).replica(key)
}
