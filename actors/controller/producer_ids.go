package controller

import (
	"encoding/binary"
	"fmt"
	"math"

	"kagami/messages"
	"kagami/messages/wire"
)

// producerIDBlock is the default number of ids per allocation, as in Kafka.
const producerIDBlock = 1000

func (p *clusterPlanner) allocateProducerIDs(c messages.AllocateProducerIDs) error {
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
	r.BrokerID = int32(p.node)
	r.NextProducerID = first + int64(count)
	p.addRecords(r)
	p.items = []messages.Item{{FirstProducerID: first, Count: count}}
	return nil
}

// firstProducerID picks a random id from messages.KagamiProducerIDMin to below 2^53. The source's producers are
// remembered across a failover, so a new producer with one of their ids could have its first batches mistaken for
// retries. The 48 random bits also keep the ids of two Kagami clusters apart.
func (p *clusterPlanner) firstProducerID() int64 {
	id := p.newID()
	random48 := int64(binary.BigEndian.Uint64(id[:8]) >> 16)
	return messages.KagamiProducerIDMin + random48<<4
}
