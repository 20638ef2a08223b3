package coordinator

import (
	"context"
	"errors"
	"fmt"

	"kagami/actors"
	"kagami/cluster/bus"
	"kagami/fsm"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// Client sends encoded KIP-1279 requests to the coordinator of a mirror, on whichever node it
// runs.
type Client interface {
	ReadMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error)
	WriteMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error)
}

type busRequester interface {
	MirrorRead(shard, epoch int32) string
	MirrorWrite(shard, epoch int32) string
	Request(ctx context.Context, subject string, payload []byte) ([]byte, error)
}

type busClient struct {
	bus   busRequester
	image func() *metadata.Image
	clock clock.Clock
}

// NewClient returns a client that finds coordinators in the metadata image and calls them over the
// bus. Its errors wrap [messages.ErrCoordinatorNotAvailable] if __mirror_state does not exist, and
// [messages.ErrNotCoordinator] if no node serves the mirror's __mirror_state partition, or if its
// leader changes during the request.
func NewClient(bus busRequester, image func() *metadata.Image, c clock.Clock) Client {
	return busClient{bus: bus, image: image, clock: c}
}

// ReadMirrorStates implements [Client].
func (b busClient) ReadMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error) {
	return b.request(ctx, mirror, b.bus.MirrorRead, body)
}

// WriteMirrorStates implements [Client].
func (b busClient) WriteMirrorStates(ctx context.Context, mirror string, body []byte) ([]byte, error) {
	return b.request(ctx, mirror, b.bus.MirrorWrite, body)
}

func (b busClient) request(
	ctx context.Context, mirror string, subject func(shard, epoch int32) string, body []byte,
) ([]byte, error) {
	t := b.image().Topic(messages.MirrorStateTopic)
	if t == nil || len(t.Partitions) == 0 {
		return nil, fmt.Errorf("%s does not exist yet: %w",
			messages.MirrorStateTopic, messages.ErrCoordinatorNotAvailable)
	}
	shard := messages.CoordinatorShard(mirror, int32(len(t.Partitions)))
	epoch := t.Partitions[shard].LeaderEpoch
	unchanged := func() bool {
		now := b.image().Topic(messages.MirrorStateTopic)
		return now != nil && int(shard) < len(now.Partitions) && now.Partitions[shard].LeaderEpoch == epoch
	}
	out, err := actors.RequestWhile(ctx, b.clock, unchanged, fmt.Errorf("%w: the coordinator has moved",
		messages.ErrNotCoordinator), func(ctx context.Context) ([]byte, error) {
		return b.bus.Request(ctx, subject(shard, epoch), body)
	})
	if err == nil && len(out) == 0 {
		err = fmt.Errorf("%w: it has stopped or given up the request", messages.ErrNotCoordinator)
	}
	if errors.Is(err, bus.ErrNoResponders) {
		err = fmt.Errorf("%w: %w", messages.ErrNotCoordinator, err)
	}
	if err != nil {
		return nil, fmt.Errorf("call the coordinator of mirror %s: %w", mirror, err)
	}
	return out, nil
}

// Read requests the stored state of one partition.
type Read struct {
	Partition messages.TopicPartition
	// The topic's creation offset in the metadata log, used to detect a recreated topic; 0 skips that check.
	Created int64
	// Epoch is the reader's leader epoch, or [messages.NoEpoch] if the reader is not the
	// partition's leader. Number is the read's sequence number, from the counter that also numbers
	// the leader's writes. After a leader's read, the coordinator rejects writes with an older
	// epoch or number.
	Epoch  int32
	Number int64
}

// ReadResult is the stored state of one partition.
type ReadResult struct {
	State messages.PartitionState
	// Ticket changes whenever the coordinator reloads its log. The reader sends it with later
	// writes, so that the coordinator can reject writes that are based on a read before the reload.
	Ticket int64
}

// ReadStates sends one ReadMirrorStates request. It returns the states of the partitions that could
// be read. If any partition failed, it also returns the first error.
func ReadStates(
	ctx context.Context, client Client, mirror string, reads []Read,
) (map[messages.TopicPartition]ReadResult, error) {
	resp := wire.NewPtrReadMirrorStatesResponse()
	body, err := client.ReadMirrorStates(ctx, mirror, encodeReadRequest(mirror, reads))
	if err == nil {
		err = resp.ReadFrom(body)
	}
	if err == nil && resp.ErrorCode != kafkaNone {
		err = actors.ErrorForCode(resp.ErrorCode, "")
	}
	if err != nil {
		return nil, fmt.Errorf("read states of mirror %s: %w", mirror, err)
	}
	results := make(map[messages.TopicPartition]ReadResult, len(reads))
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			tp := messages.TopicPartition{Topic: t.Name, Partition: p.PartitionIndex}
			if p.ErrorCode == kafkaNone {
				results[tp] = ReadResult{State: partitionStateOf(p), Ticket: p.Ticket}
			} else if err == nil {
				err = fmt.Errorf("read state of %s in mirror %s: %w", tp, mirror, actors.ErrorForCode(p.ErrorCode, ""))
			}
		}
	}
	return results, err
}

// WriteStates sends one WriteMirrorStates request. It always returns one outcome per write:
// [fsm.Written], [fsm.WriteRefused], or nil if the write must be retried. In the last case the
// error says why.
func WriteStates(ctx context.Context, client Client, mirror string, writes []fsm.Write) ([]fsm.Input, error) {
	outcomes := make([]fsm.Input, len(writes))
	resp := wire.NewPtrWriteMirrorStatesResponse()
	body, err := client.WriteMirrorStates(ctx, mirror, encodeWriteRequest(mirror, writes))
	if err == nil {
		err = resp.ReadFrom(body)
	}
	if err != nil {
		return outcomes, err
	}
	results := map[messages.TopicPartition]wire.WriteMirrorStatesResponsePartitionResult{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			results[messages.TopicPartition{Topic: t.Name, Partition: p.PartitionIndex}] = p
		}
	}
	for i, w := range writes {
		r, ok := results[w.Partition]
		outcomes[i] = inputForWriteResult(w.Number, r, ok)
		if outcomes[i] == nil && err == nil {
			err = actors.ErrorForCode(max(r.ErrorCode, resp.ErrorCode), r.ErrorMessage)
		}
	}
	return outcomes, err
}

func encodeReadRequest(mirror string, reads []Read) []byte {
	req := wire.NewReadMirrorStatesRequest()
	req.MirrorName = mirror
	topics := map[string]int{}
	for _, r := range reads {
		i, ok := topics[r.Partition.Topic]
		if !ok {
			i = len(req.Topics)
			topics[r.Partition.Topic] = i
			t := wire.NewReadMirrorStatesRequestTopicStates()
			t.Name = r.Partition.Topic
			t.CreatedAt = r.Created
			req.Topics = append(req.Topics, t)
		}
		p := wire.NewReadMirrorStatesRequestPartitionRef()
		p.PartitionIndex = r.Partition.Partition
		p.LeaderEpoch = r.Epoch
		p.WriteNumber = r.Number
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	return req.AppendTo(nil)
}

// encodeWriteRequest encodes writes as a WriteMirrorStates request. Grouping them by topic changes
// their order, which is safe because each partition has at most one write in flight.
func encodeWriteRequest(mirror string, writes []fsm.Write) []byte {
	req := wire.NewWriteMirrorStatesRequest()
	req.MirrorName = mirror
	topics := map[string]int{}
	for _, w := range writes {
		i, ok := topics[w.Partition.Topic]
		if !ok {
			i = len(req.Topics)
			topics[w.Partition.Topic] = i
			t := wire.NewWriteMirrorStatesRequestTopicStates()
			t.Name = w.Partition.Topic
			t.CreatedAt = w.Created
			req.Topics = append(req.Topics, t)
		}
		p := wire.NewWriteMirrorStatesRequestPartitionStateData()
		p.PartitionIndex = w.Partition.Partition
		p.State = int8(w.State)
		p.LastMirrorEpoch = w.LastMirrorEpoch
		p.LeaderEpoch = w.LeaderEpoch
		p.WriteNumber = w.Number
		p.Ticket = w.Ticket
		p.Progress = formatProgress(w.Progress)
		p.Cause = w.Cause
		p.Principal = w.Principal
		p.RequestID = w.RequestID
		p.Hold = string(w.Hold)
		p.Unreachable = w.Unreachable
		p.ForcedHold = string(w.Forced.Hold)
		p.ForcedBy = w.Forced.Principal
		n := w.Diagnostics
		p.ErrorText = n.Error
		p.CutRecords = n.TruncatedRecords
		p.CutBytes = n.TruncatedBytes
		p.CutFrom = n.TruncatedFrom
		p.CutTo = n.TruncatedTo
		p.GapFrom = n.GapFrom
		p.GapTo = n.GapTo
		p.GapAtMs = n.GapAtMillis
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, p)
	}
	return req.AppendTo(nil)
}

// inputForWriteResult converts the coordinator's result for one write into fsm.Written or
// fsm.WriteRefused. It returns nil if the write must be retried, which includes a missing result
// (!ok).
func inputForWriteResult(number int64, a wire.WriteMirrorStatesResponsePartitionResult, ok bool) fsm.Input {
	if !ok {
		return nil
	}
	switch a.ErrorCode {
	case kafkaNone:
		return fsm.Written{Number: number, Previous: messages.State(a.PreviousState), Attempt: a.RetryAttempt}
	case kafkaFencedLeaderEpoch:
		return fsm.WriteRefused{Number: number, FencedEpoch: true, Text: a.ErrorMessage}
	case wire.CodeInvalidClusterMirrorStates, kafkaInvalidRequest:
		return fsm.WriteRefused{Number: number, Text: a.ErrorMessage}
	default: // the write can be retried after a coordinator move or load, a timeout or a storage error
		return nil
	}
}
