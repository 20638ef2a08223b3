package cluster

// Size limits between nodes. Each layer has room for the headers of the one before it,
// so a batch that the journal accepts can also be copied to a replica that is behind:
//
//	record batch < journal message < bus message < NATS payload
const (
	batchBytesMax = 20 << 20

	journalHeadroom = 16 << 10
	busHeadroom     = 32 << 10
	natsHeadroom    = 64 << 10

	// appendBytesMax keeps bulk appends small, because heartbeats and the operations
	// of a stop wait behind them in the same stream.
	appendBytesMax = 1 << 20
)

// messageBytesMax is the size of the largest journal message. Only half of a stream is
// certain to become free: the other half may be retained for a node that is down.
func (s *Streams) messageBytesMax() int {
	return int(min(int64(s.server.opts.MessageBytesMax+journalHeadroom), s.opts.BytesMax/2))
}

// AppendBytesMax is the size at which a sequence of batches should be split into
// several appends. A single batch may be larger.
func (s *Streams) AppendBytesMax() int { return min(appendBytesMax, s.messageBytesMax()/2) }
