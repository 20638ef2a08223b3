package bus

// Size limits between nodes. Each layer has room for the headers of the one before it,
// so a batch that the journal accepts can also be copied to a replica that is behind:
//
//	record batch < journal message < bus message < NATS payload
const (
	batchBytesMax = 20 << 20

	journalHeadroom = 16 << 10
	busHeadroom     = 32 << 10
	natsHeadroom    = 64 << 10
)

// BatchBytesMax returns the size of the largest record batch that can pass between nodes.
func (s *Server) BatchBytesMax() int { return s.opts.MessageBytesMax }

// JournalMessageBytesMax returns the size of a journal message that holds the largest batch.
func (s *Server) JournalMessageBytesMax() int { return s.opts.MessageBytesMax + journalHeadroom }

// PayloadBytesMax returns the size of the largest NATS message.
func (s *Server) PayloadBytesMax() int { return s.opts.MessageBytesMax + natsHeadroom }

// MessageBytesMax returns the size of the largest request or response.
func (b *Bus) MessageBytesMax() int { return b.opts.MessageBytesMax }
