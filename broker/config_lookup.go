package broker

import (
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// nodeLayers returns the broker config layers in order of precedence: per-node dynamic,
// cluster-wide dynamic, static.
func (s *Server) nodeLayers(img *metadata.Image) []config.Layer {
	return []config.Layer{
		{Source: config.SourceBroker, Values: img.BrokerOwnConfig(s.cfg.NodeID)},
		{Source: config.SourceBrokerDefault, Values: img.BrokerDefaultConfig()},
		{Source: config.SourceStatic, Values: s.cfg.StaticConfigs},
	}
}

// effective returns the value with the highest precedence, or "".
func effective(all []config.Candidate) string {
	if len(all) == 0 || all[0].Value == nil {
		return ""
	}
	return *all[0].Value
}

// topicConfig returns the effective value of a topic config.
func (s *Server) topicConfig(t *metadata.Topic, name string) string {
	if v, ok := t.Configs[name]; ok {
		return v
	}
	return effective(config.Topic().Candidates(name, nil, s.nodeLayers(s.image())))
}

// topicConfigInt returns an integer topic config. Values are validated when they are set.
func (s *Server) topicConfigInt(t *metadata.Topic, name string) int {
	n, err := strconv.Atoi(strings.TrimSpace(s.topicConfig(t, name)))
	if err != nil {
		s.log.Error("config is not a number", zap.String(messages.FieldTopic, t.Name), zap.String("config", name))
	}
	return n
}

// brokerConfig returns the effective value of a broker config on this node.
func (s *Server) brokerConfig(name string) string {
	return effective(config.Broker().Candidates(name, s.nodeLayers(s.image()), nil))
}

// brokerMillis returns a broker config that is specified in milliseconds.
func (s *Server) brokerMillis(name string) time.Duration {
	n, err := strconv.ParseInt(strings.TrimSpace(s.brokerConfig(name)), 10, 64)
	if err != nil {
		s.log.Error("config is not a number", zap.String("config", name))
	}
	return time.Duration(n) * time.Millisecond
}
