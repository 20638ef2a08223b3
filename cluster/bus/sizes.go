package bus

// These are the size limits for data sent between nodes. Each layer below wraps the one to its left
// and has extra room for its headers. A batch that the journal accepts can therefore also be copied
// to a replica that is behind:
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
