package broker

// AlterConfigs: served versions 0-2.
//
// The request replaces all dynamic configs of a topic, broker, group, client metrics subscription
// or cluster mirror. The exception is mirror.name: it is preserved, and setting it returns
// INVALID_CONFIG.

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/config"
	"kagami/messages"
)

func (s *Server) handleAlterConfigs(ctx context.Context, r *request) reply {
	req := r.body.(*kmsg.AlterConfigsRequest)
	resp := req.ResponseKind().(*kmsg.AlterConfigsResponse)
	changes := make([]messages.ResourceChange, len(req.Resources))
	for i, res := range req.Resources {
		changes[i] = messages.ResourceChange{Type: messages.ResourceType(res.ResourceType), Name: res.ResourceName}
		for _, c := range res.Configs {
			changes[i].Changes = append(changes[i].Changes, messages.ConfigChange{
				Name:  c.Name,
				Op:    messages.ConfigSet,
				Value: c.Value,
			})
		}
	}
	items := s.alterConfigs(ctx, r, messages.AlterConfigs{
		Resources:    changes,
		Replace:      true,
		ValidateOnly: req.ValidateOnly,
	})
	for i, res := range req.Resources {
		rr := kmsg.NewAlterConfigsResponseResource()
		rr.ResourceType = res.ResourceType
		rr.ResourceName = res.ResourceName
		rr.ErrorCode, rr.ErrorMessage = r.errorCode(items[i].Err), errorText(items[i].Err)
		resp.Resources = append(resp.Resources, rr)
	}
	return respond(resp)
}

// alterConfigs validates each resource, submits the valid ones to the controller, and returns one
// result per resource in request order.
func (s *Server) alterConfigs(ctx context.Context, r *request, cmd messages.AlterConfigs) []messages.Item {
	items := make([]messages.Item, len(cmd.Resources))
	var sent []int
	type resource struct {
		kind messages.ResourceType
		name string
	}
	times := map[resource]int{}
	for _, c := range cmd.Resources {
		times[resource{c.Type, c.Name}]++
	}
	all := cmd.Resources
	cmd.Resources = nil
	cmd.Unprivileged = s.unprivileged(r)
	for i, c := range all {
		if times[resource{c.Type, c.Name}] > 1 {
			items[i].Err = fmt.Errorf("%w: resource %q is named more than once", messages.ErrInvalidRequest, c.Name)
		} else if c.Type == messages.ResourceBrokerLogger && !cmd.Replace {
			items[i].Err = s.alterLogger(r, c, cmd.ValidateOnly)
		} else if items[i].Err = s.checkAlterConfigs(r, c); items[i].Err == nil {
			cmd.Resources = append(cmd.Resources, c)
			sent = append(sent, i)
		}
	}
	if len(sent) > 0 {
		mergeResults(items, sent, s.submitToController(ctx, r, 0, cmd))
	}
	return items
}

// alterLogger sets this node's log level. The change does not survive a restart.
func (s *Server) alterLogger(r *request, c messages.ResourceChange, validateOnly bool) error {
	switch {
	case !s.allowedCluster(r, OpAlterConfigs):
		return r.deniedCluster(OpAlterConfigs)
	case c.Name != strconv.Itoa(int(s.cfg.NodeID)):
		return fmt.Errorf("%w: node %d cannot alter the loggers of node %q",
			messages.ErrInvalidRequest, s.cfg.NodeID, c.Name)
	}
	level := zap.NewAtomicLevel()
	for _, change := range c.Changes {
		switch {
		case config.Logger().Lookup(change.Name) == nil:
			return fmt.Errorf("%w: there is no logger %q, only %s",
				messages.ErrInvalidConfig, change.Name, config.RootLogger)
		case change.Op != messages.ConfigSet || change.Value == nil:
			return fmt.Errorf("%w: logger %s supports only the SET operation", messages.ErrInvalidRequest, change.Name)
		}
		if err := config.Logger().Check(change.Name, *change.Value); err != nil {
			return err
		}
		if err := level.UnmarshalText([]byte(strings.ToLower(*change.Value))); err != nil {
			return fmt.Errorf("%w: level %q", messages.ErrInvalidConfig, *change.Value)
		}
	}
	if len(c.Changes) > 0 && !validateOnly && s.cfg.LogLevel != nil {
		s.cfg.LogLevel.SetLevel(level.Level())
	}
	return nil
}

func (s *Server) checkAlterConfigs(r *request, c messages.ResourceChange) error {
	switch c.Type {
	case messages.ResourceTopic:
		if !s.allowed(r, OpAlterConfigs, KindTopic, c.Name) {
			return r.denied(OpAlterConfigs, KindTopic, c.Name)
		}
		if c.Name == "" {
			return fmt.Errorf("%w: empty topic name; use broker configs to change topic defaults",
				messages.ErrInvalidRequest)
		}
		if s.image().Topic(c.Name) == nil {
			return fmt.Errorf("%w: topic %q", messages.ErrUnknownTopicOrPartition, c.Name)
		}
	case messages.ResourceBroker:
		if !s.allowedCluster(r, OpAlterConfigs) {
			return r.deniedCluster(OpAlterConfigs)
		}
	case messages.ResourceClusterMirror:
		if !s.allowed(r, OpAlterConfigs, KindClusterMirror, c.Name) {
			return r.denied(OpAlterConfigs, KindClusterMirror, c.Name)
		}
		if err := s.checkMirroringEnabled(); err != nil {
			return err
		}
		if s.image().Mirror(c.Name) == nil {
			return fmt.Errorf("%w: %q", messages.ErrUnknownMirror, c.Name)
		}
		return s.checkMirrorConfigs(r, c.Name, c.Changes)
	case messages.ResourceGroup:
		if !s.allowed(r, OpAlterConfigs, KindGroup, c.Name) {
			return r.denied(OpAlterConfigs, KindGroup, c.Name)
		}
	case messages.ResourceClientMetrics:
		if !s.allowedCluster(r, OpAlterConfigs) {
			return r.deniedCluster(OpAlterConfigs)
		}
	case messages.ResourceBrokerLogger:
		return fmt.Errorf("%w: use IncrementalAlterConfigs to change log levels", messages.ErrInvalidRequest)
	default:
		return fmt.Errorf("%w: configs of resource type %d", messages.ErrInvalidRequest, c.Type)
	}
	for _, change := range c.Changes {
		if change.Name == messages.MirrorNameConfig {
			return mirrorNameError()
		}
	}
	return nil
}
