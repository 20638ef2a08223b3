package journal

import (
	"cmp"
	"slices"
	"sort"

	"kagami/messages"
)

// These are the default values of ProposerOptions.
const (
	GatherBytesMax   = 256 << 10
	InFlightBytesMax = 2 << 20
	SmallInFlightMax = 1
	unappliedMax     = 1 << 14
)

// ProposerOptions sets the limits of a Proposer. Zero selects the default.
type ProposerOptions struct {
	GatherBytesMax   int // size limit for messages with several entries; default 256 KiB
	InFlightBytesMax int // limit on bytes neither acknowledged nor delivered; default 2 MiB
	// SmallInFlightMax controls batching. Once this many messages are in flight, entries wait until
	// they fill a whole message. That saves work under load, because the NATS servers' cost depends
	// mostly on the number of messages. Overtaken messages do not count. Default 1.
	SmallInFlightMax int
	UnappliedMax     int // limit on messages sent since the oldest undelivered one; default 16384
	// Window limits the bytes in flight across all proposers of a node. If it is nil, the proposer
	// gets a limit of its own.
	Window *Window
}

func (o ProposerOptions) withDefaults() ProposerOptions {
	o.GatherBytesMax = cmp.Or(o.GatherBytesMax, GatherBytesMax)
	o.InFlightBytesMax = cmp.Or(o.InFlightBytesMax, InFlightBytesMax)
	o.SmallInFlightMax = cmp.Or(o.SmallInFlightMax, SmallInFlightMax)
	o.UnappliedMax = cmp.Or(o.UnappliedMax, unappliedMax)
	if o.Window == nil {
		o.Window = NewWindow(int64(o.InFlightBytesMax))
	}
	return o
}

// Ticket identifies a proposed entry. Zero is not a valid ticket.
type Ticket uint64

// Proposer is the queue of entries that one node proposes to one shard. It is not safe for
// concurrent use.
//
// Next batches queued entries into a message, which is in flight until it is acknowledged (Acked)
// or delivered (Applied). A message reported as Lost or Overtaken is resent with the same bytes before
// any new one, so messages can be stored out of order.
//
// Add returns a Ticket for each entry, and every ticket completes exactly once. Applied returns the
// tickets whose outcome is known. Skipped and Acked return the tickets whose outcome will never be
// known. The caller can also give up on a message (Rejected) or on a ticket (Abandon).
type Proposer struct {
	author Author
	opts   ProposerOptions

	tickets    Ticket // the last ticket issued; a ticket identifies one proposed entry
	heartbeats uint64

	// waiting[waitingHead:] holds the unsent entries, oldest first.
	waiting     []waitingEntry
	waitingHead int
	live        int // number of waiting entries that Abandon has not cancelled
	liveBytes   int

	// sent tracks the messages that were published but not yet read back from the stream. Message n
	// is at index sentHead+n-firstSent. A message that needs no more tracking stays in the slice
	// until all older messages can be removed too.
	sent            []sentMessage
	sentHead        int
	firstSent       uint64 // number of the message at sentHead
	unacked         int    // bytes of the messages that are in flight or lost
	unackedMessages int    // number of those messages, without the overtaken ones
	// starved is the size of the next message if that message has to wait because the node has too
	// many bytes in flight. Otherwise it is 0.
	starved   int
	unapplied int      // number of sent messages not yet read back from the stream
	lost      []uint64 // numbers of the messages to resend, in ascending order
	// where maps the ticket of a sent entry to the number of the message that contains the entry.
	// It has only the entries whose result a caller still waits for.
	where     map[Ticket]uint64
	skippedTo uint64 // sequence of the last trimmed message that this node had to skip

	taken   map[messages.PartitionKey]struct{} // partitions in the message being built
	scratch Message
}

type waitingEntry struct {
	entry Entry
	// ticket identifies the entry. It stays set after the entry is cancelled, because lookups
	// binary-search the queue by ticket.
	ticket Ticket
	live   bool
}

type sentMessage struct {
	payload  []byte // kept for resending until the stream acknowledges the message
	size     int
	tickets  []Ticket // one ticket per entry; zero if the entry was abandoned
	live     int      // number of tickets that are not abandoned
	sequence uint64   // stream sequence from the acknowledgement
	state    sentState
	// overtaken is set once the stream has delivered a later heartbeat instead of this message.
	overtaken bool
}

type sentState uint8

const (
	sentInFlight sentState = iota + 1
	sentLost
	sentAcked
	sentDone // the message needs no more tracking: it was delivered, rejected, skipped or abandoned
)

// NewProposer returns an empty Proposer whose first message has number 1.
func NewProposer(author Author, o ProposerOptions) *Proposer {
	return &Proposer{
		author:    author,
		opts:      o.withDefaults(),
		firstSent: 1,
		where:     make(map[Ticket]uint64),
		taken:     make(map[messages.PartitionKey]struct{}),
	}
}

// Author returns the author of this Proposer's messages.
func (p *Proposer) Author() Author { return p.author }

// Add queues an entry and returns a ticket that identifies it. The entry's batches are not copied,
// so the caller must not modify them while the entry is queued.
func (p *Proposer) Add(e Entry) Ticket {
	p.tickets++
	p.waiting = append(p.waiting, waitingEntry{entry: e, ticket: p.tickets, live: true})
	p.live++
	p.liveBytes += e.size()
	return p.tickets
}

// Abandon gives up on the entry with the given ticket. An unsent entry is dropped, and a lost
// message is not resent once all its entries are abandoned. An entry that was already sent may
// still be delivered.
func (p *Proposer) Abandon(t Ticket) {
	if number, ok := p.where[t]; ok {
		p.abandonSent(t, number)
		return
	}

	queue := p.waiting[p.waitingHead:]
	i := sort.Search(len(queue), func(i int) bool { return queue[i].ticket >= t })
	if i == len(queue) || queue[i].ticket != t || !queue[i].live {
		return
	}
	p.live--
	p.liveBytes -= queue[i].entry.size()
	queue[i] = waitingEntry{ticket: t}
	p.compactQueue()
}

func (p *Proposer) abandonSent(t Ticket, number uint64) {
	delete(p.where, t)
	m := p.findSent(number)
	for i := range m.tickets {
		if m.tickets[i] == t {
			m.tickets[i] = 0
			m.live--
		}
	}
	if m.live == 0 && m.state == sentLost {
		p.markDone(m)
		p.dropCompleted()
	}
}

// compactQueue drops abandoned entries from the head of the queue. It rebuilds the queue once at
// least half of its elements are abandoned or already sent.
func (p *Proposer) compactQueue() {
	for p.waitingHead < len(p.waiting) && !p.waiting[p.waitingHead].live {
		p.popWaiting()
	}
	if len(p.waiting) < 64 || p.live*2 > len(p.waiting) {
		return
	}

	// popWaiting has cleared the entries before the head, so they are deleted too.
	p.waiting = slices.DeleteFunc(p.waiting, func(w waitingEntry) bool { return !w.live })
	p.waitingHead = 0
}

func (p *Proposer) popWaiting() {
	p.waiting[p.waitingHead] = waitingEntry{}
	p.waitingHead++
}

// Next returns the next message to publish: the oldest one that must be resent (see Lost), or else
// a new one built from the queue. ok is false if there is nothing to send or an in-flight limit is
// reached. The caller must not modify the payload.
func (p *Proposer) Next() (number uint64, payload []byte, ok bool) {
	for len(p.lost) > 0 {
		number = p.lost[0]
		p.lost = p.lost[1:]
		if m := p.findSent(number); m != nil && m.state == sentLost {
			m.state = sentInFlight
			return number, m.payload, true
		}
	}

	p.compactQueue()
	p.starved = 0
	if p.live == 0 || len(p.sent)-p.sentHead >= p.opts.UnappliedMax {
		return 0, nil, false
	}
	fillsMessage := p.liveBytes >= p.opts.GatherBytesMax || p.live >= MessageEntriesMax
	if p.unackedMessages >= p.opts.SmallInFlightMax && !fillsMessage {
		return 0, nil, false
	}

	first := p.waiting[p.waitingHead].entry.size() + messageHeaderSize
	if p.unacked > 0 && p.unacked+first > p.opts.InFlightBytesMax {
		return 0, nil, false
	}
	if p.unacked > 0 && !p.opts.Window.Fits(first) {
		p.starved = first
		return 0, nil, false
	}
	return p.buildMessage()
}

// Starved returns the size of the message that the last call of Next held back because of the
// node-wide limit on bytes in flight, or 0. Call Next again once the message fits that limit.
func (p *Proposer) Starved() int { return p.starved }

// addInFlight adds a new message to the in-flight totals.
func (p *Proposer) addInFlight(bytes int) {
	p.unacked += bytes
	p.unackedMessages++
	p.opts.Window.add(bytes)
}

// removeInFlight removes a message from the in-flight totals.
func (p *Proposer) removeInFlight(m *sentMessage) {
	p.unacked -= m.size
	if !m.overtaken {
		p.unackedMessages--
	}
	p.opts.Window.add(-m.size)
}

// buildMessage builds a message from the oldest queued entries, with at most one per partition. A
// replica proposes one operation at a time, so a partition has two entries only if the replica
// gave up waiting for the first.
func (p *Proposer) buildMessage() (number uint64, payload []byte, ok bool) {
	clear(p.taken)
	m := &p.scratch
	m.Author = p.author
	m.Number = p.firstSent + uint64(len(p.sent)-p.sentHead)
	m.Entries = m.Entries[:0]

	size := messageHeaderSize
	tickets := make([]Ticket, 0, min(p.live, MessageEntriesMax))
	for ; p.waitingHead < len(p.waiting); p.popWaiting() {
		w := &p.waiting[p.waitingHead]
		if !w.live {
			continue
		}
		n := w.entry.size()
		isFull := size+n > p.opts.GatherBytesMax || len(tickets) == MessageEntriesMax
		exceedsInFlight := p.unacked+size+n > p.opts.InFlightBytesMax
		if len(tickets) > 0 && (isFull || exceedsInFlight) { // the first entry is sent whatever its size
			break
		}
		if _, twice := p.taken[w.entry.Key]; twice {
			break
		}

		p.taken[w.entry.Key] = struct{}{}
		m.Entries = append(m.Entries, w.entry)
		tickets = append(tickets, w.ticket)
		p.where[w.ticket] = m.Number
		p.live--
		p.liveBytes -= n
		size += n
	}

	payload = m.AppendTo(make([]byte, 0, size))
	clear(m.Entries)
	p.sent = append(p.sent, sentMessage{
		payload: payload,
		size:    len(payload),
		tickets: tickets,
		live:    len(tickets),
		state:   sentInFlight,
	})
	p.addInFlight(len(payload))
	p.unapplied++
	return m.Number, payload, true
}

// Heartbeat returns the next heartbeat message and its number. Heartbeats bypass the queue and are
// never resent.
func (p *Proposer) Heartbeat() (number uint64, payload []byte) {
	p.heartbeats++
	m := Message{Author: p.author, Number: p.heartbeats}
	return p.heartbeats, m.AppendTo(make([]byte, 0, messageHeaderSize))
}

// findSent returns the sent message with the given number, or nil if it is no longer tracked.
func (p *Proposer) findSent(number uint64) *sentMessage {
	i := number - p.firstSent
	if number < p.firstSent || i >= uint64(len(p.sent)-p.sentHead) {
		return nil
	}
	if m := &p.sent[p.sentHead+int(i)]; m.state != sentDone {
		return m
	}
	return nil
}

// Acked records that the stream stored a message at sequence. If that sequence was trimmed before
// this node read it, the message will never be delivered here. Acked then returns the tickets of
// its entries, whose outcome is unknown.
func (p *Proposer) Acked(number, sequence uint64) (unknown []Ticket) {
	m := p.findSent(number)
	if m == nil || m.state == sentAcked {
		return nil
	}

	p.removeInFlight(m)
	m.payload = nil
	m.sequence = sequence
	m.state = sentAcked
	if sequence <= p.skippedTo {
		unknown = p.completeMessage(m)
		p.dropCompleted()
	}
	return unknown
}

// Lost schedules a message for resending, because the stream may not have stored it. Lost reports
// whether the message was in flight. It ignores a message that was overtaken, which only Overtaken
// resends from then on. Otherwise the timeout of each of its copies would cause yet another copy.
func (p *Proposer) Lost(number uint64) bool {
	m := p.findSent(number)
	return m != nil && !m.overtaken && p.resend(number, m)
}

// Overtaken is like Lost for a message that was sent before a heartbeat that the stream has
// delivered. The stream works, but this message may take arbitrarily long, so the entries of other
// partitions no longer wait for it. Call Overtaken again after each later heartbeat.
func (p *Proposer) Overtaken(number uint64) bool {
	m := p.findSent(number)
	if m == nil || m.state == sentAcked {
		return false
	}
	if !m.overtaken {
		m.overtaken = true
		p.unackedMessages--
	}
	return p.resend(number, m)
}

// resend schedules a message for resending, or drops it if all its entries are abandoned. It returns
// false unless the message was in flight.
func (p *Proposer) resend(number uint64, m *sentMessage) bool {
	if m.state != sentInFlight {
		return false
	}

	m.state = sentLost
	if m.live == 0 {
		p.markDone(m)
		p.dropCompleted()
		return true
	}
	i, _ := slices.BinarySearch(p.lost, number)
	p.lost = slices.Insert(p.lost, i, number)
	return true
}

// Rejected drops a message that the stream refused and that will not be resent, so that it does not
// block later messages. It returns the tickets of the message's entries that were not abandoned.
func (p *Proposer) Rejected(number uint64) []Ticket {
	m := p.findSent(number)
	if m == nil || m.state == sentAcked {
		return nil
	}
	tickets := p.completeMessage(m)
	p.dropCompleted()
	return tickets
}

// Unacknowledged returns the numbers of the messages in flight, oldest first.
func (p *Proposer) Unacknowledged() []uint64 {
	var out []uint64
	for i := p.sentHead; i < len(p.sent) && p.unacked > 0; i++ {
		if p.sent[i].state == sentInFlight {
			out = append(out, p.firstSent+uint64(i-p.sentHead))
		}
	}
	return out
}

// Applied records the delivery of a message. ok is true only for the first delivery of one of this
// Proposer's messages. tickets[i] is then the ticket of m.Entries[i], or zero if that entry was
// abandoned.
func (p *Proposer) Applied(m Message) (tickets []Ticket, ok bool) {
	if m.Author != p.author || len(m.Entries) == 0 {
		return nil, false
	}
	s := p.findSent(m.Number)
	if s == nil || len(s.tickets) != len(m.Entries) {
		return nil, false
	}

	for _, t := range s.tickets {
		delete(p.where, t)
	}
	tickets = s.tickets
	p.markDone(s)
	p.dropCompleted()
	return tickets, true
}

// Skipped records that the messages up to the given sequence were trimmed before this node read
// them. It returns the tickets of this Proposer's messages in that range, whose outcome is
// unknown. Unacknowledged messages are unaffected and may be resent.
func (p *Proposer) Skipped(sequence uint64) (unknown []Ticket) {
	p.skippedTo = max(p.skippedTo, sequence)
	for i := p.sentHead; i < len(p.sent); i++ {
		if m := &p.sent[i]; m.state == sentAcked && m.sequence <= p.skippedTo {
			unknown = append(unknown, p.completeMessage(m)...)
		}
	}
	p.dropCompleted()
	return unknown
}

// completeMessage stops tracking a message and returns the tickets of its entries that were not
// abandoned.
func (p *Proposer) completeMessage(m *sentMessage) (unknown []Ticket) {
	for _, t := range m.tickets {
		if t != 0 {
			unknown = append(unknown, t)
			delete(p.where, t)
		}
	}
	p.markDone(m)
	return unknown
}

func (p *Proposer) markDone(m *sentMessage) {
	if m.state != sentAcked {
		p.removeInFlight(m)
	}
	*m = sentMessage{state: sentDone}
	p.unapplied--
}

// dropCompleted removes the messages that need no more tracking from the front of p.sent.
func (p *Proposer) dropCompleted() {
	for p.sentHead < len(p.sent) && p.sent[p.sentHead].state == sentDone {
		p.sentHead++
		p.firstSent++
	}
	if p.sentHead > 32 && p.sentHead*2 > len(p.sent) {
		p.sent = slices.Delete(p.sent, 0, p.sentHead)
		p.sentHead = 0
	}
}

// Len returns the number and total size of the unsent entries.
func (p *Proposer) Len() (entries, bytes int) { return p.live, p.liveBytes }

// InFlight returns the number of undelivered messages and the size of the unacknowledged ones.
func (p *Proposer) InFlight() (messages, bytes int) { return p.unapplied, p.unacked }
