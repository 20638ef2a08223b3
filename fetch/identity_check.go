package fetch

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// verifyClusterID checks, after any new connection, that the broker still belongs to the source
// cluster. kgo reconnects silently, and the address may by then lead to another cluster that has a
// topic with the same name or id. The check uses a new client, because an existing connection may
// still lead to the previous broker. Only the fetch loop may call it.
func (w *Worker) verifyClusterID(ctx context.Context) error {
	dials := w.latency.dials.Load()
	if w.cfg.ClusterID == "" || dials == w.checkedDials {
		return nil
	}
	client, err := newClient(ctx, clientOptions{
		config: w.cfg.Source, clientID: w.cfg.ClientID(), seeds: []string{w.cfg.Address}, timeout: w.cfg.RequestTimeout, log: w.log, quiet: w.outage.Load,
	})
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := w.requestMetadata(ctx, client, ""); err != nil {
		w.otherCluster = w.otherCluster || errors.Is(err, ErrOtherCluster)
		return err
	}
	w.checkedDials = dials
	if w.otherCluster {
		// The address leads to the source again, but the previous check found another cluster there.
		// That cluster may have sent the current fetch response, so return an error to discard it.
		w.otherCluster = false
		return ErrOtherCluster
	}
	return nil
}

// requestMetadata requests the metadata of one topic, or of none if topic is empty. It returns
// ErrOtherCluster if the broker reports an unexpected cluster id.
func (w *Worker) requestMetadata(ctx context.Context, client *kgo.Client, topic string) (*kmsg.MetadataResponse, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{}
	if topic != "" {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = new(topic)
		req.Topics = append(req.Topics, t)
	}
	kresp, err := client.SeedBrokers()[0].Request(ctx, req)
	if err != nil {
		return nil, err
	}
	resp, ok := kresp.(*kmsg.MetadataResponse)
	if !ok {
		return nil, errors.New("metadata: unexpected response type")
	}
	if id := resp.ClusterID; id != nil && w.cfg.ClusterID != "" && *id != w.cfg.ClusterID {
		return nil, fmt.Errorf("%w: its cluster id is %s, expected %s", ErrOtherCluster, *id, w.cfg.ClusterID)
	}
	return resp, nil
}

// checkNotRecreated checks that the source topic has not been recreated. It also returns true if the
// source has no topic ids or does not know the topic, because the metadata refresh handles
// deletion. If it returns false, the partition has failed or is backing off.
func (w *Worker) checkNotRecreated(ctx context.Context, p *partition) bool {
	return w.checkTopic(ctx, p, false)
}

// confirmTopic checks that the source topic exists and has not been recreated. If it returns false,
// the partition has failed or is backing off. Call it before changing the log in reaction to a
// response that has no topic id. Such a response can mislead: while a topic is being recreated,
// Kafka 3.0 can report a divergence at offset 0 before the new topic appears in its metadata.
func (w *Worker) confirmTopic(ctx context.Context, p *partition) bool {
	return w.checkTopic(ctx, p, true)
}

func (w *Worker) checkTopic(ctx context.Context, p *partition, strict bool) bool {
	if p.id.IsZero() && w.cfg.ClusterID == "" {
		return true
	}
	id, found, err := w.topicID(ctx, p)
	switch {
	case err != nil:
		w.retryLater(ctx, p, err)
		return false
	case p.id.IsZero():
		return true
	case !found && strict:
		w.retryLater(ctx, p, codeError("Metadata of "+p.tp.Topic, codeUnknownTopic, nil))
		return false
	case id.IsZero() || id == p.id:
		return true
	}
	w.failPartition(p, fmt.Errorf("%w: topic %s has id %s on the source and %s locally", ErrTopicRecreated, p.tp.Topic, id, p.id))
	return false
}

// topicID returns the topic's current id on the source. It is zero if the topic is not found or
// the broker has no topic ids, which during a rolling upgrade can be true of only some brokers.
func (w *Worker) topicID(ctx context.Context, p *partition) (id messages.TopicID, found bool, err error) {
	ctx, cancel := p.cancelOnRemoval(ctx)
	defer cancel()
	resp, err := w.requestMetadata(ctx, w.client, p.tp.Topic)
	if err != nil {
		return id, false, &ConnectionError{Address: w.cfg.Address, Request: "Metadata", Err: err}
	}
	for _, t := range resp.Topics {
		if t.Topic != nil && *t.Topic == p.tp.Topic && t.ErrorCode == 0 {
			return t.TopicID, true, nil
		}
	}
	return id, false, nil
}
