package controller

import (
	"fmt"
	"math"

	"kagami/messages"
	"kagami/messages/wire"
)

// producerIDBlock is the default number of ids per allocation, as in Kafka.
const producerIDBlock = 1000

func (p *plan) allocateProducerIDs(c messages.AllocateProducerIDs) error {
	count := c.Count
	if count <= 0 {
		count = producerIDBlock
	}
	first := p.img.NextProducerID()
	if first == 0 {
		first = p.firstProducerID()
	}
	if first > math.MaxInt64-int64(count) {
		return fmt.Errorf("%w: no producer ids are left", messages.ErrInvalidRequest)
	}
	r := wire.NewPtrProducerIdsRecord()
	r.BrokerID, r.NextProducerID = int32(p.env.node), first+int64(count)
	p.addRecords(r)
	p.items = []messages.Item{{FirstProducerID: first, Count: count}}
	return nil
}

// producerIDRange is the size of the id range in which a cluster starts to allocate producer ids.
// Each cluster's first id is a random multiple of this value.
const producerIDRange = 1 << 32

// firstProducerID picks a random multiple of producerIDRange below 2^53. If this cluster started
// at 0 like Kafka, it would reuse the source's producer ids, and a new producer's first write
// after a failover could be mistaken for a duplicate.
func (p *plan) firstProducerID() int64 {
	id := p.env.newID()
	random20 := int64(id[0])<<12 | int64(id[1])<<4 | int64(id[2])>>4
	return (1 + random20) * producerIDRange
}
