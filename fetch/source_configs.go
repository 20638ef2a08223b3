package fetch

import (
	"context"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

// TopicConfigs holds the configs of one source topic, or the error from reading them.
type TopicConfigs struct {
	// Overrides are the keys that are set on the topic itself, without the source's
	// broker defaults.
	Overrides map[string]string
	// Defaults are the effective values of all other keys.
	Defaults map[string]string
	// Hidden lists the keys whose values are sensitive or null.
	Hidden []string
	Err    error // a *CodeError, TOPIC_AUTHORIZATION_FAILED for instance
}

// TopicConfigs reads the configs of the named topics. The result has an entry for every name. The
// source does not return sensitive values.
// It reads only the given keys, if there are any.
func (s *Source) TopicConfigs(ctx context.Context, names []string, keys ...string) (map[string]TopicConfigs, error) {
	return describeTopicConfigs(ctx, s.client, strings.Join(s.cfg.Source.Bootstrap, ","), names, keys)
}

// DeferredConfigs returns, by topic, the configs that the source's own mirror topics would get at a stop. The
// result is empty if the source lacks the mirror APIs.
func (s *Source) DeferredConfigs(ctx context.Context, names []string) (map[string]map[string]string, error) {
	if known, err := s.supportsAPI(ctx, s.client, Broker{}, wire.KeyListClusterMirrors); !known || err != nil {
		return nil, err
	}
	resp, err := (&wire.ListClusterMirrorsRequest{TopicNames: names}).RequestWith(ctx, s.client)
	if err != nil {
		return nil, s.connectionError("ListClusterMirrors", err)
	}
	out := map[string]map[string]string{}
	for _, t := range resp.Topics {
		out[t.TopicName] = map[string]string{}
		for _, c := range t.DeferredConfigs {
			out[t.TopicName][c.Name] = c.Value
		}
	}
	return out, nil
}

func describeTopicConfigs(
	ctx context.Context, to kmsg.Requestor, address string, names, keys []string,
) (map[string]TopicConfigs, error) {
	out := make(map[string]TopicConfigs, len(names))
	if len(names) == 0 {
		return out, nil
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, n := range names {
		r := kmsg.NewDescribeConfigsRequestResource()
		r.ResourceType = kmsg.ConfigResourceTypeTopic
		r.ResourceName = n
		r.ConfigNames = keys
		req.Resources = append(req.Resources, r)
		out[n] = TopicConfigs{Err: codeError("DescribeConfigs of "+n, codeUnknownTopic, nil)}
	}
	resp, err := req.RequestWith(ctx, to)
	if err != nil {
		return nil, &ConnectionError{Address: address, Request: "DescribeConfigs", Err: err}
	}
	for _, r := range resp.Resources {
		c := TopicConfigs{
			Overrides: make(map[string]string),
			Defaults:  make(map[string]string),
			Err:       codeError("DescribeConfigs of "+r.ResourceName, r.ErrorCode, r.ErrorMessage),
		}
		for _, e := range r.Configs {
			override := e.Source == kmsg.ConfigSourceDynamicTopicConfig
			if resp.Version == 0 {
				override = !e.IsDefault
			}
			switch {
			case e.IsSensitive || e.Value == nil:
				c.Hidden = append(c.Hidden, e.Name)
			case !override:
				c.Defaults[e.Name] = *e.Value
			default:
				c.Overrides[e.Name] = *e.Value
			}
		}
		out[r.ResourceName] = c
	}
	return out, nil
}
