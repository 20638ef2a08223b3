package fetch

import (
	"context"
	"fmt"
)

// checkNotRecreated checks that the source topic has not been recreated. It also returns true if the
// source has no topic ids or does not know the topic, because the metadata refresh handles
// deletion. If it returns false, the partition has failed or is backing off.
func (pr *processor) checkNotRecreated(ctx context.Context, p *partition) bool {
	return pr.checkTopic(ctx, p, false)
}

// confirmTopic checks that the source topic exists and has not been recreated. If it returns false,
// the partition has failed or is backing off. Call it before changing the log in reaction to a
// response that has no topic id. Such a response can mislead: while a topic is being recreated,
// Kafka 3.0 can report a divergence at offset 0 before the new topic appears in its metadata.
func (pr *processor) confirmTopic(ctx context.Context, p *partition) bool {
	return pr.checkTopic(ctx, p, true)
}

func (pr *processor) checkTopic(ctx context.Context, p *partition, strict bool) bool {
	if p.id.IsZero() && pr.conn.clusterID == "" {
		return true
	}
	id, found, err := pr.conn.topicID(ctx, p)
	switch {
	case err != nil:
		pr.retryLater(ctx, p, err)
		return false
	case p.id.IsZero():
		return true
	case !found && strict:
		pr.retryLater(ctx, p, codeError("Metadata of "+p.tp.Topic, codeUnknownTopic, nil))
		return false
	case id.IsZero() || id == p.id:
		return true
	}
	pr.failPartition(p, fmt.Errorf("%w: topic %s has id %s on the source and %s locally",
		ErrTopicRecreated, p.tp.Topic, id, p.id))
	return false
}
