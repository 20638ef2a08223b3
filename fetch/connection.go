package fetch

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/clock"
	"kagami/internal/network"
	"kagami/messages"
)

// connection is a worker's client for one source broker. kgo reconnects silently, so connection also tracks whether
// the broker may have restarted or been replaced. The fetch loop and the appenders both send requests through it.
type connection struct {
	address   string
	clusterID string        // the source's cluster id, or empty if it is not checked
	options   clientOptions // opens further clients for the broker, whose traffic is not measured
	clock     clock.Clock
	client    *kgo.Client
	latency   latencyMeter
	received  network.Progress
	outage    atomic.Bool // the last Fetch request received no response, so kgo's log is suppressed

	// Only the fetch loop accesses the remaining fields.
	failedRequests int // consecutive Fetch requests without a response
	// checkedDials is how many connections had been opened when the broker's cluster id was last
	// verified. A higher count triggers a new check.
	checkedDials int64
	otherCluster bool // set if the last cluster id check found a cluster other than the source
	// seenDials is how many connections had been opened when the last response arrived. A higher
	// count reveals a reconnect.
	seenDials int64
}

// newConnection creates the client for the broker in cfg. It does not connect until the first request.
func newConnection(ctx context.Context, cfg WorkerConfig, log *zap.Logger) (*connection, error) {
	c := &connection{
		address:   cfg.Address,
		clusterID: cfg.ClusterID,
		clock:     cfg.Clock,
		latency:   latencyMeter{clock: cfg.Clock},
	}
	c.options = clientOptions{
		config: cfg.Source, clientID: cfg.ClientID(), seeds: []string{cfg.Address}, timeout: cfg.RequestTimeout,
		log: log, quiet: c.outage.Load,
	}
	measured := c.options
	measured.latency = &c.latency
	measured.received = &c.received
	client, err := newClient(ctx, measured)
	if err != nil {
		return nil, fmt.Errorf("open connection to %s: %w", cfg.Address, err)
	}
	c.client = client
	return c, nil
}

func (c *connection) close() { c.client.Close() }

func (c *connection) broker() *kgo.Broker { return c.client.SeedBrokers()[0] }

// roundTrip sends the request and stores the result in call. It is safe to call from a goroutine
// other than the fetch loop's.
func (c *connection) roundTrip(ctx context.Context, call *fetchCall) {
	call.plan.sent = c.clock.Now()
	receivedBefore := c.received.Bytes()
	call.resp, call.err = c.broker().Request(ctx, capFetchVersion(call.req, call.plan.byID))
	call.wait = c.latency.last()
	call.elapsed = c.clock.Now().Sub(call.plan.sent)
	call.transfer = call.elapsed - call.wait
	call.received = c.received.Bytes() - receivedBefore
}

// fetchOneBatch fetches at most one batch, outside the fetch session.
func (c *connection) fetchOneBatch(ctx context.Context, entries []fetchEntry, byID bool) (hasData bool, err error) {
	req := kmsg.NewPtrFetchRequest()
	new(session).fillRequest(req, entries, byID, 0)
	req.ReplicaID = -1
	req.MaxBytes = 1
	req.SessionEpoch = -1
	kresp, err := c.broker().Request(ctx, capFetchVersion(req, byID))
	if resp, ok := kresp.(*kmsg.FetchResponse); ok && err == nil {
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				hasData = hasData || len(p.RecordBatches) > 0
			}
		}
	}
	return hasData, err
}

// sourceLog returns a reader for the log of p on this broker.
func (c *connection) sourceLog(p *partition) sourceLog {
	return sourceLog{leader: c.broker(), address: c.address, tp: p.tp, epoch: p.sourceEpoch()}
}

// recordFailure counts a Fetch request that received no response, and reports whether it is the first of an outage.
func (c *connection) recordFailure() (first bool) {
	c.failedRequests++
	c.outage.Store(true)
	return c.failedRequests == 1
}

// recordResponse ends an outage, if there is one.
func (c *connection) recordResponse() {
	if c.failedRequests == 0 {
		return
	}
	c.options.log.Info("source broker is reachable again", zap.Int("failed_requests", c.failedRequests))
	c.failedRequests = 0
	c.outage.Store(false)
}

// takeReconnect reports whether kgo has opened a new connection since the previous call.
func (c *connection) takeReconnect() bool {
	dials := c.latency.dials.Load()
	reconnected := dials != c.seenDials
	c.seenDials = dials
	return reconnected
}

// verified reports whether the last request succeeded and no new connection has been opened since the broker was
// last checked for a restart or a different cluster id.
func (c *connection) verified() bool {
	dials := c.latency.dials.Load()
	clusterIsChecked := c.clusterID == "" || dials == c.checkedDials
	return c.failedRequests == 0 && dials == c.seenDials && clusterIsChecked
}

// verifyClusterID checks, after any new connection, that the broker still belongs to the source
// cluster. kgo reconnects silently, and the address may by then lead to another cluster that has a
// topic with the same name or id. The check uses a new client, because an existing connection may
// still lead to the previous broker. Only the fetch loop may call it.
func (c *connection) verifyClusterID(ctx context.Context) error {
	dials := c.latency.dials.Load()
	if c.clusterID == "" || dials == c.checkedDials {
		return nil
	}
	client, err := newClient(ctx, c.options)
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := c.requestMetadata(ctx, client, []string{}); err != nil {
		c.otherCluster = c.otherCluster || errors.Is(err, ErrOtherCluster)
		return err
	}
	c.checkedDials = dials
	if c.otherCluster {
		// The address leads to the source again, but the previous check found another cluster there.
		// That cluster may have sent the current fetch response, so return an error to discard it.
		c.otherCluster = false
		return ErrOtherCluster
	}
	return nil
}

// requestMetadata requests the metadata of the topics, or of all if topics is nil. It returns
// ErrOtherCluster if the broker reports an unexpected cluster id.
func (c *connection) requestMetadata(
	ctx context.Context, client *kgo.Client, topics []string,
) (*kmsg.MetadataResponse, error) {
	resp, err := metadataRequest(topics).RequestWith(ctx, client.SeedBrokers()[0])
	if err != nil {
		return nil, err
	}
	if id := resp.ClusterID; id != nil && c.clusterID != "" && *id != c.clusterID {
		return nil, fmt.Errorf("%w: its cluster id is %s, expected %s", ErrOtherCluster, *id, c.clusterID)
	}
	return resp, nil
}

// topicID returns the topic's current id on the source. It is zero if the topic is not found or
// the broker has no topic ids, which during a rolling upgrade can be true of only some brokers.
func (c *connection) topicID(ctx context.Context, p *partition) (id messages.TopicID, found bool, err error) {
	ctx, cancel := p.cancelOnRemoval(ctx)
	defer cancel()
	resp, err := c.requestMetadata(ctx, c.client, []string{p.tp.Topic})
	if err != nil {
		return id, false, &ConnectionError{Address: c.address, Request: "Metadata", Err: err}
	}
	for _, t := range resp.Topics {
		if t.Topic != nil && *t.Topic == p.tp.Topic && t.ErrorCode == 0 {
			return t.TopicID, true, nil
		}
	}
	return id, false, nil
}
