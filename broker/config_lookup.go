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

// brokerConfigLayers returns the broker config layers in order of precedence: per-node dynamic,
// cluster-wide dynamic, static.
func (s *Server) brokerConfigLayers(img *metadata.Image) []config.Layer {
	return []config.Layer{
		{Source: config.SourceBroker, Values: img.BrokerOwnConfig(s.cfg.NodeID)},
		{Source: config.SourceBrokerDefault, Values: img.BrokerDefaultConfig()},
		{Source: config.SourceStatic, Values: s.cfg.StaticConfigs},
	}
}

// effectiveValue returns the value with the highest precedence, or "".
func effectiveValue(all []config.Candidate) string {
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
	return effectiveValue(config.Topic().Candidates(name, nil, s.brokerConfigLayers(s.image())))
}

// topicConfigInt returns an integer topic config. Values are validated when they are set.
func (s *Server) topicConfigInt(t *metadata.Topic, name string) int {
	n, err := strconv.Atoi(strings.TrimSpace(s.topicConfig(t, name)))
	if err != nil {
		s.log.Error("topic config is not a valid integer; set it again with kafka-configs",
			zap.String(messages.FieldTopic, t.Name), zap.String("config", name))
	}
	return n
}

// brokerConfig returns the effective value of a broker config on this node.
func (s *Server) brokerConfig(name string) string {
	return effectiveValue(config.Broker().Candidates(name, s.brokerConfigLayers(s.image()), nil))
}

// brokerConfigDuration returns a broker config that is specified in milliseconds.
func (s *Server) brokerConfigDuration(name string) time.Duration {
	n, err := strconv.ParseInt(strings.TrimSpace(s.brokerConfig(name)), 10, 64)
	if err != nil {
		s.log.Error("broker config is not a valid integer; set it again with kafka-configs", zap.String("config", name))
	}
	return time.Duration(n) * time.Millisecond
}
