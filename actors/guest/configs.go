package guest

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"

	"kagami/actors/controller"
	"kagami/fetch/kraft"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// This file decides how the target's configs affect the copied topics.

// The results of [ConfigHarm], which say what harm the target's value of a config does compared with this cluster's.
const (
	DeletesRecords = "the target deletes records that Kagami keeps"
	RejectsWrites  = "the target rejects writes that Kagami accepts"
)

// Policy holds the settings of the target's nodes that decide how its topic configs and ACLs take effect.
type Policy struct {
	Defaults config.Values // the target's defaults for topic configs
	// Configs has the effective configs of one broker. It must not be modified.
	Configs map[string]string
	// MayAllowEveryone is set unless every node is known to deny access to a resource without ACLs.
	MayAllowEveryone bool
	// OtherAuthorizer is the class of an authorizer other than Kafka's own that some node has, or empty.
	OtherAuthorizer string
	// Checked has the broker epochs of the hosts whose authorizer has been read, by ID. It is empty unless the
	// controller's has been read too, because that one decides about most admin requests.
	Checked map[int32]int64
}

const standardAuthorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

// DefaultReplicas returns the target's default.replication.factor, or 0 if that is unknown.
func (p *Policy) DefaultReplicas() int {
	n, _ := strconv.Atoi(p.Configs[config.DefaultReplicationFactor])
	return n
}

// addNode adds what the configs of one node, or the error of reading them, say about access.
func (p *Policy) addNode(configs map[string]string, err error) {
	p.MayAllowEveryone = p.MayAllowEveryone || err != nil || mayAllowEveryone(configs)
	if class := configs[config.AuthorizerClass]; class != "" && class != standardAuthorizer {
		p.OtherAuthorizer = class
	}
}

// ReadPolicy reads the policy from the target's controller and hosts. It fails unless at least one host responds.
func ReadPolicy(
	ctx context.Context, cluster *kraft.Cluster, controller *kraft.Controller, hosts []kraft.Broker,
) (policy Policy, _ error) {
	configs, controllerErr := controller.Configs(ctx)
	policy.addNode(configs, controllerErr)
	policy.Checked = map[int32]int64{}
	err := errors.New("the target has no running broker")
	for _, host := range hosts {
		configs, failed := cluster.BrokerConfigs(ctx, host.BrokerID)
		policy.addNode(configs, failed)
		if controllerErr == nil && failed == nil {
			policy.Checked[host.BrokerID] = host.Epoch
		}
		if err != nil {
			policy.Defaults = config.TopicValues(nil, configs)
			policy.Configs = configs
			err = failed
		}
	}
	policy.MayAllowEveryone = policy.MayAllowEveryone || err != nil
	return policy, err
}

// mayAllowEveryone interprets the configs of a node. Kafka reveals whether
// allow.everyone.if.no.acl.found is set, but not its value. The default of another authorizer is unknown.
func mayAllowEveryone(configs map[string]string) bool {
	value, set := configs["allow.everyone.if.no.acl.found"]
	return (set && !strings.EqualFold(value, "false")) || configs[config.AuthorizerClass] != standardAuthorizer
}

// ReadACLs returns all ACLs of the target.
func ReadACLs(ctx context.Context, cluster *kraft.Cluster) (acls []messages.ACL, _ error) {
	read, err := cluster.ACLs(ctx)
	for _, a := range read {
		acls = append(acls, a.ACL())
	}
	return acls, err
}

// IsCompacted interprets a value of cleanup.policy.
func IsCompacted(cleanupPolicy string) bool {
	return slices.Contains(messages.ParseList(cleanupPolicy), "compact")
}

// ConfigHarm returns the harm of the target's value of a config, or "" if it does none.
func ConfigHarm(key string, local config.Values, theirs string) string {
	limit := config.ParseLimit
	ours := local.String(key)
	harmful := config.KeepsLess(key, theirs, ours)
	harm := DeletesRecords
	switch key {
	case config.MaxMessageBytes, config.MaxDecompressedBytes, config.MessageTimestampBefore,
		config.MessageTimestampAfter:
		harm, harmful = RejectsWrites, limit(theirs) < limit(ours)
	case config.SegmentBytes: // a batch must fit into a segment
		harm, harmful = RejectsWrites, limit(theirs) < min(limit(ours), local.Int64(config.MaxMessageBytes))
	case config.MessageTimestampType: // retention and the timestamp limits would apply to the producers' timestamps
		harm = "the target may reject or delete records because of their producers' timestamps"
		harmful = ours == "LogAppendTime" && theirs != ours
	}
	if !harmful {
		return ""
	}
	return harm
}

// Overrides returns the configs that a local topic has once it has failed over.
func (s *Service) Overrides(t *metadata.Topic) map[string]string {
	return Overrides(t, s.NodeConfigs())
}

// Overrides is [Service.Overrides] on a node with the given settings.
func Overrides(t *metadata.Topic, node map[string]string) map[string]string {
	if !t.IsMirrored() {
		return t.Configs
	}
	return controller.ConfigsAfterStop(t, config.BrokerValues(nil, node))
}

// TopicValues returns the effective configs that a local topic has once it has failed over.
func (s *Service) TopicValues(t *metadata.Topic) config.Values {
	return config.TopicValues(s.Overrides(t), s.NodeConfigs())
}

// SourceMinISR returns the min.insync.replicas that a topic has on the source, or 0 if that is unknown.
func SourceMinISR(t *metadata.Topic) int {
	n, _ := strconv.Atoi(t.Sync.Deferred[config.MinInsyncReplicas])
	return n
}

// PlanTopic returns how a local topic is created on a target with the given defaults, and the min.insync.replicas that
// it has on that target.
func (s *Service) PlanTopic(
	t *metadata.Topic, replicas int16, defaults config.Values,
) (_ messages.PlannedTopic, minISR int) {
	return PlanTopic(t, s.NodeConfigs(), replicas, defaults)
}

// PlanTopic is [Service.PlanTopic] on a node with the given settings.
func PlanTopic(
	t *metadata.Topic, node map[string]string, replicas int16, defaults config.Values,
) (_ messages.PlannedTopic, minISR int) {
	overrides := Overrides(t, node)
	local := config.TopicValues(overrides, node)
	configs := map[string]string{}
	for key, value := range overrides {
		if !config.NeverCopied(key) && !strings.HasPrefix(key, "remote.") {
			configs[key] = value
		}
	}
	// The target's defaults could delete or reject records that this cluster's defaults allow.
	for _, key := range []string{
		config.CleanupPolicy, config.RetentionMs, config.RetentionBytes, config.MaxMessageBytes,
	} {
		configs[key] = local.String(key)
	}
	for _, key := range config.Topic().Names() {
		if ConfigHarm(key, local, defaults.String(key)) != "" {
			configs[key] = local.String(key)
		}
	}
	// Overwritten timestamps cannot be restored, so the type does not even depend on a default that is the same now.
	for _, key := range config.Deferred() {
		if key == config.MessageTimestampType || local.String(key) != defaults.String(key) {
			configs[key] = local.String(key)
		}
	}
	// A mirror copies every codec as an override, except the one that leaves batches as they are.
	const unchanged = "producer"
	if configs[config.CompressionType] == "" && defaults.String(config.CompressionType) != unchanged {
		configs[config.CompressionType] = unchanged
	}
	configs[config.SegmentBytes] = strconv.Itoa(max(local.Int(config.SegmentBytes), config.SegmentBytesMin))
	minISR = defaults.Int(config.MinInsyncReplicas)
	switch here, onSource := local.Int(config.MinInsyncReplicas), SourceMinISR(t); {
	case t.Configs[config.MinInsyncReplicas] != "" && here <= int(replicas):
		configs[config.MinInsyncReplicas] = strconv.Itoa(here)
		minISR = here
	case onSource > minISR && onSource < int(replicas): // writes must survive the loss of a broker
		configs[config.MinInsyncReplicas] = strconv.Itoa(onSource)
		minISR = onSource
	}
	return messages.PlannedTopic{
		Name:              t.Name,
		Partitions:        int32(len(t.Partitions)),
		ReplicationFactor: replicas,
		Configs:           configs,
	}, minISR
}
