package client

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// TopicMetadata describes a source topic, so that the destination can create it.
type TopicMetadata struct {
	ID         messages.TopicID // The topic's ID on the source, or zero if the source does not support topic IDs.
	Partitions int32            // The topic's partition count on the source. If it is 0, the topic is not created.
}

// StartOptions configures [Client.StartMirrorTopics] and [Client.PlanMirrorStart].
type StartOptions struct {
	IncludePatterns []string // Regular expressions to add to mirror.topics.include.
	ExcludePatterns []string // Regular expressions to add to mirror.topics.exclude.
	// TopicMetadata describes the source topics, keyed by name. A topic without an entry must
	// already exist on the destination.
	TopicMetadata map[string]TopicMetadata
	// Force starts mirroring a topic even if it has local records that the source lacks. Those
	// records are moved to quarantine. Force requires DELETE on the topics, and is not needed for
	// a failback.
	Force bool
}

// StartMirrorTopics starts mirroring topics, which makes them read-only on the destination. The
// patterns in opts are stored with the mirror and also apply to source topics created later.
// topics may be empty if patterns are given. A topic that is already mirrored fails with
// [messages.ErrTopicInMirror].
func (c *Client) StartMirrorTopics(
	ctx context.Context, mirror string, topics []string, opts StartOptions,
) (TopicResults, error) {
	req := wire.NewPtrStartMirrorTopicsRequest()
	req.MirrorName = mirror
	req.Force = opts.Force
	req.IncludePatterns = opts.IncludePatterns
	req.ExcludePatterns = opts.ExcludePatterns
	for _, topic := range topics {
		d := wire.NewStartMirrorTopicsRequestTopicData()
		d.TopicName = topic
		d.TopicID = opts.TopicMetadata[topic].ID
		d.NumPartitions = opts.TopicMetadata[topic].Partitions
		req.Topics = append(req.Topics, d)
	}
	return c.changeTopicStates(ctx, topicGoal{mirror, messages.DesiredActive, messages.ErrTopicInMirror}, req)
}

// StopMirrorTopics fails topics over to the destination, even if the source is unreachable. Each
// partition becomes writable when it reaches STOPPED, which may be after the call returns. Records
// that were not mirrored by then are not copied. The patterns are moved from mirror.topics.include
// to mirror.topics.exclude.
func (c *Client) StopMirrorTopics(
	ctx context.Context, mirror string, topics []string, patterns ...string,
) (TopicResults, error) {
	return c.StopMirrorTopicsWith(ctx, mirror, topics, StopOptions{Patterns: patterns})
}

// StopMirrorTopicsAtConsistentPoint is like [Client.StopMirrorTopics], but topics that have a consistent
// point roll back to it, so that exactly-once applications stay exact. The removed records are quarantined.
// Stop all topics of a point together; [MirrorStatus].Points lists them.
func (c *Client) StopMirrorTopicsAtConsistentPoint(
	ctx context.Context, mirror string, topics []string, patterns ...string,
) (TopicResults, error) {
	return c.StopMirrorTopicsWith(ctx, mirror, topics, StopOptions{Patterns: patterns, Consistent: true})
}

// StopOptions configures [Client.StopMirrorTopicsWith]. Without any but Patterns, the stop is that of KIP-1279.
type StopOptions struct {
	Patterns   []string // see [Client.StopMirrorTopics]
	Consistent bool     // see [Client.StopMirrorTopicsAtConsistentPoint]
	// LatestOffsets gives the topics the newest known group offsets, unless Consistent is set. Consumers then
	// skip the work whose results were not copied.
	LatestOffsets bool
	// OffsetJump makes new records continue beyond the offsets that the source may have used. The mirror
	// config mirror.offset.jump.topics says which topics are exempt. In all topics, consumer groups that have no record
	// left to read are moved past the stop's markers.
	OffsetJump bool
	// Retire makes the request that of [Client.RetireMirrorTopics].
	Retire bool
	// Switchover marks a step of a switchover. With Retire, it declares that the source has nothing that the stopped
	// topics lack, so that the source's producers can repeat their last commit here.
	Switchover bool
	// ToKagami makes the topics writable on this cluster instead of the mirror's target, which keeps them locked. While
	// a target is being fed, that needs ALTER on the cluster.
	ToKagami bool
	// RewindTo, if not 0, is the exact time of the restore point to which the topics return, as [Client.PlanRewind]
	// gives it. That needs DELETE on them. Keep and AcceptLoss are as in [messages.RewindRequest].
	RewindTo   int64
	Keep       []string
	AcceptLoss bool
}

// StopMirrorTopicsWith is like [Client.StopMirrorTopics], with Kagami's extensions.
func (c *Client) StopMirrorTopicsWith(
	ctx context.Context, mirror string, topics []string, opts StopOptions,
) (TopicResults, error) {
	req := wire.NewPtrStopMirrorTopicsRequest()
	req.Consistent = opts.Consistent
	req.LatestOffsets = opts.LatestOffsets
	req.OffsetJump = opts.OffsetJump
	req.Retire = opts.Retire
	req.Switchover = opts.Switchover
	req.ToKagami = opts.ToKagami
	req.RewindToMs = opts.RewindTo
	req.KeepTopics = opts.Keep
	req.AcceptLoss = opts.AcceptLoss
	req.MirrorName = mirror
	req.Patterns = opts.Patterns
	for _, topic := range topics {
		d := wire.NewStopMirrorTopicsRequestTopicData()
		d.TopicName = topic
		req.Topics = append(req.Topics, d)
	}
	return c.changeTopicStates(ctx, topicGoal{mirror, messages.DesiredStopped, nil}, req)
}

// RetireMirrorTopics declares that topics are no longer expected to follow the source, so that they do
// not count against the mirror's protection until they are started again. It stops those that are not
// yet stopped. Source topics outside the mirror are retired through patterns, which become part of
// mirror.topics.exclude.
func (c *Client) RetireMirrorTopics(
	ctx context.Context, mirror string, topics []string, patterns ...string,
) (TopicResults, error) {
	return c.StopMirrorTopicsWith(ctx, mirror, topics, StopOptions{Patterns: patterns, Retire: true})
}

// QuarantineMirrorTopics deletes topics of a mirror, after moving their records to the quarantine. The mirror then
// copies source topics with those names from the beginning. If the mirror's target is fed one of the topics, it is
// deleted there first, which may end after the call. The call needs DELETE on the topics.
func (c *Client) QuarantineMirrorTopics(ctx context.Context, mirror string, topics []string) (TopicResults, error) {
	req := wire.NewPtrStopMirrorTopicsRequest()
	req.MirrorName = mirror
	req.Quarantine = true
	for _, topic := range topics {
		req.Topics = append(req.Topics, wire.StopMirrorTopicsRequestTopicData{TopicName: topic})
	}
	return c.changeTopicStates(ctx, topicGoal{mirror: mirror}, req)
}

// PauseMirrorTopics suspends fetching for topics, which stay read-only. A topic that is already
// paused fails with [messages.ErrAlreadyPaused].
func (c *Client) PauseMirrorTopics(ctx context.Context, mirror string, topics []string) (TopicResults, error) {
	req := wire.NewPtrPauseMirrorTopicsRequest()
	req.MirrorName = mirror
	for _, topic := range topics {
		d := wire.NewPauseMirrorTopicsRequestTopicData()
		d.TopicName = topic
		req.Topics = append(req.Topics, d)
	}
	return c.changeTopicStates(ctx, topicGoal{mirror, messages.DesiredPaused, messages.ErrAlreadyPaused}, req)
}

// ResumeMirrorTopics resumes fetching for paused topics where it left off. An active topic fails
// with [messages.ErrNotPaused].
func (c *Client) ResumeMirrorTopics(ctx context.Context, mirror string, topics []string) (TopicResults, error) {
	req := wire.NewPtrResumeMirrorTopicsRequest()
	req.MirrorName = mirror
	for _, topic := range topics {
		d := wire.NewResumeMirrorTopicsRequestTopicData()
		d.TopicName = topic
		req.Topics = append(req.Topics, d)
	}
	return c.changeTopicStates(ctx, topicGoal{mirror, messages.DesiredActive, messages.ErrNotPaused}, req)
}

// RecoverMirrorTopics resets the retry attempts of the topics' FAILED partitions and retries them
// immediately. Other partitions are not affected.
func (c *Client) RecoverMirrorTopics(ctx context.Context, mirror string, topics []string) (TopicResults, error) {
	return c.recoverTopics(ctx, mirror, topics, false)
}

// ForceRecoverMirrorTopics is like [Client.RecoverMirrorTopics], but also recovers partitions that
// are not retried because that would remove local records (see DescribedPartition.Hold). These
// partitions move the records that differ from the source to quarantine and resume mirroring. The
// call requires DELETE on the topics.
func (c *Client) ForceRecoverMirrorTopics(ctx context.Context, mirror string, topics []string) (TopicResults, error) {
	return c.recoverTopics(ctx, mirror, topics, true)
}

func (c *Client) recoverTopics(ctx context.Context, mirror string, topics []string, force bool) (TopicResults, error) {
	req := wire.NewPtrRecoverMirrorTopicsRequest()
	req.MirrorName = mirror
	req.Force = force
	for _, topic := range topics {
		d := wire.NewRecoverMirrorTopicsRequestTopicData()
		d.TopicName = topic
		req.Topics = append(req.Topics, d)
	}
	return c.changeTopicStates(ctx, topicGoal{mirror: mirror}, req)
}

// topicResponse holds the fields that the start, stop, pause, resume and recover responses share.
type topicResponse struct {
	code    int16
	message *string
	topics  TopicResults
}

func toTopicResponse(r kmsg.Response) topicResponse {
	var a topicResponse
	add := func(code int16, result TopicResult) {
		result.Err = wire.ErrorForCode(code, topicErrorMessage(a.message, result.Topic))
		a.topics = append(a.topics, result)
	}
	switch r := r.(type) {
	case *wire.StartMirrorTopicsResponse:
		a.code = r.ErrorCode
		a.message = r.ErrorMessage
		for _, t := range r.Topics {
			add(t.ErrorCode, TopicResult{Topic: t.Name, RemovedRecords: t.RemovedRecords})
		}
	case *wire.StopMirrorTopicsResponse:
		a.code = r.ErrorCode
		a.message = r.ErrorMessage
		for _, t := range r.Topics {
			add(t.ErrorCode, TopicResult{Topic: t.Name})
			if t.OffsetsAgeMs != 0 {
				a.topics[len(a.topics)-1].Offsets = &messages.OffsetSync{
					Final: t.FinalOffsetSync,
					Age:   time.Duration(t.OffsetsAgeMs) * time.Millisecond,
				}
			}
		}
	case *wire.PauseMirrorTopicsResponse:
		a.code = r.ErrorCode
		a.message = r.ErrorMessage
		for _, t := range r.Topics {
			add(t.ErrorCode, TopicResult{Topic: t.Name})
		}
	case *wire.ResumeMirrorTopicsResponse:
		a.code = r.ErrorCode
		a.message = r.ErrorMessage
		for _, t := range r.Topics {
			add(t.ErrorCode, TopicResult{Topic: t.Name})
		}
	case *wire.RecoverMirrorTopicsResponse:
		a.code = r.ErrorCode
		a.message = r.ErrorMessage
		for _, t := range r.Topics {
			add(t.ErrorCode, TopicResult{Topic: t.Name})
		}
	}
	return a
}
