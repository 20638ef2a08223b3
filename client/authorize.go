package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/wire"
)

// AuthorizeStart returns the error that [Client.StartMirrorTopics] would get for lack of a permission, and changes
// nothing. If the mirror does not exist, the caller must also be allowed to create it. The error names the first
// missing ACL, and matches [messages.ErrMirrorNotAuthorized] or [messages.ErrTopicNotAuthorized]. Only Kagami can tell,
// so the result is nil for any other cluster.
func (c *Client) AuthorizeStart(ctx context.Context, mirror string, topics []string, opts StartOptions) error {
	err := c.authorize(ctx, &wire.PlanMirrorStartRequest{
		AuthorizeKey: wire.KeyStartMirrorTopics, MirrorName: mirror, AuthorizeTopics: topics,
		IncludePatterns: opts.IncludePatterns, ExcludePatterns: opts.ExcludePatterns, Force: opts.Force,
	})
	if errors.Is(err, messages.ErrUnknownMirror) {
		return nil
	}
	return err
}

// AuthorizeStop is like [Client.AuthorizeStart] for [Client.StopMirrorTopicsWith]. It does not need the source.
func (c *Client) AuthorizeStop(ctx context.Context, mirror string, topics []string, opts StopOptions) error {
	return c.authorize(ctx, &wire.PlanMirrorStartRequest{
		AuthorizeKey: wire.KeyStopMirrorTopics, MirrorName: mirror, AuthorizeTopics: topics,
		IncludePatterns: opts.Patterns, Force: opts.RewindTo != 0,
	})
}

func (c *Client) authorize(ctx context.Context, req *wire.PlanMirrorStartRequest) error {
	_, err := call(ctx, c, req, func(resp *wire.PlanMirrorStartResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
	if errors.Is(err, ErrNoMirroring) {
		return nil
	}
	return err
}

// AuthorizeCluster returns an error that matches [messages.ErrClusterNotAuthorized] unless the caller has the
// operations on the cluster. As in Kafka, a caller without DESCRIBE on the cluster seems to have none. ALTER implies
// DESCRIBE.
func (c *Client) AuthorizeCluster(ctx context.Context, operations ...messages.ACLOperation) error {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeClusterAuthorizedOperations = true
	resp, err := req.RequestWith(ctx, c.kgo)
	if err == nil {
		err = wire.ResponseError(resp.ErrorCode, resp.ErrorMessage)
	}
	if err != nil {
		return fmt.Errorf("read this user's permissions on the cluster: %w", err)
	}
	for _, op := range operations {
		if resp.ClusterAuthorizedOperations&(1<<op) == 0 {
			return fmt.Errorf("%w: this user needs %s on the cluster", messages.ErrClusterNotAuthorized, op)
		}
	}
	return nil
}

// AuthorizeDrop returns the error that [Client.DropQuarantine] would get for lack of DELETE on a topic, and changes
// nothing.
func (c *Client) AuthorizeDrop(ctx context.Context, topic string) error {
	// No entry has an empty ID, and dropping an unknown entry succeeds.
	req := &wire.DropQuarantineRequest{Topic: topic}
	_, err := call(ctx, c, req, func(resp *wire.DropQuarantineResponse) (int16, *string) {
		return resp.ErrorCode, resp.ErrorMessage
	})
	return err
}
