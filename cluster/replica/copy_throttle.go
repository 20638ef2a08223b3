package replica

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// copyDelayMax limits each pause of a throttled copy, so that the copy soon notices a change to a
// rate or to the replica assignment.
const copyDelayMax = 500 * time.Millisecond

// postponedError asks for a repair to continue after a delay. The repair worker can do other work
// meanwhile, so throttled reassignments do not hold up the repair of other replicas.
type postponedError struct{ delay time.Duration }

func (e postponedError) Error() string { return fmt.Sprint("the copy is postponed for ", e.delay) }

// copyLimit names a rate limit by its broker config and the node that the config belongs to.
type copyLimit struct {
	config string
	node   messages.NodeID
}

// copyThrottle tracks, for each rate limit, how many more bytes this node has copied than the limit
// allows so far.
type copyThrottle struct {
	mu    sync.Mutex
	debts map[copyLimit]copyDebt
}

type copyDebt struct {
	bytes float64
	at    time.Time
}

// charge counts copied bytes against the given rates and returns the delay before the next chunk.
func (c *copyThrottle) charge(now time.Time, rates map[copyLimit]int64, bytes int) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.debts == nil {
		c.debts = make(map[copyLimit]copyDebt)
	}
	seconds := 0.0
	for limit, rate := range rates {
		perSecond := float64(max(rate, 1))
		debt := c.debts[limit]
		// Allow up to 100 ms of unused rate to carry over. Otherwise the time spent fetching chunks
		// would push the actual rate below the limit.
		credit := perSecond / 10
		debt = copyDebt{max(debt.bytes-perSecond*now.Sub(debt.at).Seconds(), -credit) + float64(bytes), now}
		c.debts[limit] = debt
		seconds = max(seconds, debt.bytes/perSecond)
	}
	return time.Duration(min(seconds, copyDelayMax.Seconds()) * float64(time.Second))
}

// paceCopy charges the bytes that a replica has copied to the replication throttles. It returns a
// postponedError if the replica must wait before it copies more. Only reassignments are throttled,
// because other copies restore lost redundancy.
func (rep *Replicator) paceCopy(key messages.PartitionKey, bytes int) error {
	_, data := rep.attachedReplicas()
	if data == nil {
		return nil
	}
	img := data.latestImage()
	t := img.TopicByID(key.TopicID)
	if t == nil {
		return nil
	}
	self := rep.opts.Node
	switch p, _ := t.Partition(key.Partition); {
	case !p.Moving(), p.Leader == self, slices.Contains(p.Established(), self):
		return nil
	case !slices.Contains(p.Target, self):
		// The reassignment is about to delete this replica, so put off copying its log.
		return postponedError{copyDelayMax}
	}
	if delay := rep.throttle.charge(rep.clock.Now(), copyRates(img, t, key.Partition, self), bytes); delay > 0 {
		return postponedError{delay}
	}
	return nil
}

// copyRates returns the limits, in bytes per second, for adding a replica on the node self. The nodes
// that copy from the same leader get equal shares of that leader's rate.
func copyRates(img *metadata.Image, t *metadata.Topic, partition int32, self messages.NodeID) map[copyLimit]int64 {
	rates := make(map[copyLimit]int64)
	add := func(name string, node messages.NodeID, shares int) {
		if rate := config.BrokerValues(img.BrokerConfig(node), nil).Int64(name); rate < math.MaxInt64 {
			rates[copyLimit{name, node}] = rate / int64(max(shares, 1))
		}
	}
	add(config.ReassignmentThrottledRate, self, 1)
	if config.Throttled(t.Configs[config.FollowerThrottledReplicas], partition, self) {
		add(config.FollowerThrottledRate, self, 1)
	}
	if leader := t.Partitions[partition].Leader; config.Throttled(t.Configs[config.LeaderThrottledReplicas],
		partition, leader) {
		add(config.LeaderThrottledRate, leader, countCopiers(img, leader))
	}
	return rates
}

// countCopiers counts the nodes that are being added to partitions with the given leader.
func countCopiers(img *metadata.Image, leader messages.NodeID) int {
	var nodes []messages.NodeID
	for _, t := range img.Topics() {
		for _, p := range t.Partitions {
			if p.Leader == leader && p.Adding != nil {
				nodes = append(nodes, messages.NodesExcept(p.Adding, nodes)...)
			}
		}
	}
	return len(nodes)
}
