package client

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// sendTriesMin is the minimum number of attempts before sendToAnyNode gives up.
const sendTriesMin = 4

// sendToAnyNode tries the known nodes in turn until one responds. resent reports that an earlier attempt
// may have been executed although its response was lost.
func (c *Client) sendToAnyNode(ctx context.Context, req kmsg.Request) (resp kmsg.Response, resent bool, err error) {
	for try := 0; ; try++ {
		nodes := append(c.kgo.SeedBrokers(), c.kgo.DiscoveredBrokers()...)
		resp, err = nodes[try%len(nodes)].Request(ctx, req)
		last := try+1 >= max(sendTriesMin, len(nodes)+1)
		givesUp := last || ctx.Err() != nil || errors.Is(err, kgo.ErrClientClosed)
		if err == nil || givesUp {
			return resp, resent, err
		}
		resent = resent || mayHaveArrived(err)
		if perr := c.clock.Sleep(ctx, retryBackoff); perr != nil {
			return nil, resent, errors.Join(err, perr)
		}
	}
}

// mayHaveArrived reports whether a failed request could have reached a node.
func mayHaveArrived(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return !ok || op.Op != "dial"
}

// topicGoal is the state that a request wants its topics to reach.
type topicGoal struct {
	mirror     string
	desired    messages.Desired
	alreadyErr error // The error for a topic that is already in that state, if any.
}

// clearErrorsCausedByResend clears errors such as "already paused" from the results of a request
// that was resent. If the topic is in the requested mirror and state, the first attempt presumably
// succeeded and only its response was lost.
func (c *Client) clearErrorsCausedByResend(
	ctx context.Context, goal topicGoal, results TopicResults,
) (TopicResults, error) {
	var ambiguous []string
	for _, r := range results {
		if goal.alreadyErr != nil && errors.Is(r.Err, goal.alreadyErr) {
			ambiguous = append(ambiguous, r.Topic)
		}
	}
	if len(ambiguous) == 0 {
		return results, nil
	}
	current, err := c.MirrorTopics(ctx)
	if err != nil {
		return results, fmt.Errorf("check whether the first attempt succeeded: %w", err)
	}
	for i, r := range results {
		m, member := current[r.Topic]
		isAtGoal := member && m.Mirror == goal.mirror && m.Desired == goal.desired
		if errors.Is(r.Err, goal.alreadyErr) && isAtGoal {
			results[i].Err = nil
		}
	}
	return results, nil
}

func (c *Client) changeTopicStates(ctx context.Context, goal topicGoal, req kmsg.Request) (TopicResults, error) {
	req = annotated(ctx, req)
	resent := false
	var last topicResponse
	_, err := c.retry(ctx, req, func() (kmsg.Response, error) {
		resp, repeated, err := c.sendToAnyNode(ctx, req)
		resent = resent || repeated
		return resp, err
	}, func(r kmsg.Response) (int16, *string) {
		last = toTopicResponse(r)
		return last.code, last.message
	})
	if err != nil {
		return nil, err
	}
	if resent {
		return c.clearErrorsCausedByResend(ctx, goal, last.topics)
	}
	return last.topics, nil
}
