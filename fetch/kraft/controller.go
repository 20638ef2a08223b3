package kraft

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/config"
	"kagami/internal/network"
	"kagami/messages"
)

// Controller is a client of the target's controller listeners. It sends each request to the
// controller that [Metadata] last found to be active. It is safe for concurrent use.
type Controller struct {
	config   fetch.Config
	received network.Progress
	gate     fetch.Gate

	mu          sync.Mutex
	addresses   []string
	active      int    // index into addresses
	silent      string // the address that is shut out, or empty
	silentUntil time.Time
	clients     map[connection]*kgo.Client
}

// connection is the key of a cached client. Heartbeats use a separate client, because Kafka processes
// the requests of a connection one at a time, and a slow request would delay them.
type connection struct {
	address    string
	heartbeats bool
}

// NewController returns a client of the given controller listeners. It does not connect until the
// first request. The caller must close it.
func NewController(addresses []string, configs map[string]string) (*Controller, error) {
	configs = maps.Clone(configs)
	configs[config.BootstrapServers] = strings.Join(addresses, ",")
	cfg, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, fmt.Errorf("settings of the controller listener: %w", err)
	}
	return &Controller{config: cfg, addresses: cfg.Bootstrap, clients: map[connection]*kgo.Client{}}, nil
}

// Close closes all connections. No request may be in progress.
func (c *Controller) Close() {
	for _, client := range c.clients {
		client.Close()
	}
}

// Request sends req to the active controller. It implements [kmsg.Requestor].
func (c *Controller) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	client, address, err := c.clientFor(ctx, req)
	if err != nil {
		return nil, err
	}
	resp, err := client.SeedBrokers()[0].Request(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("controller %s: %w", address, err)
	}
	return resp, nil
}

func (c *Controller) clientFor(ctx context.Context, req kmsg.Request) (_ *kgo.Client, address string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := connection{address: c.addresses[c.active], heartbeats: req.Key() == kmsg.BrokerHeartbeat.Int16()}
	client := c.clients[key]
	if client == nil {
		// A controller logs an error and closes the connection when kgo refreshes its metadata.
		versions := kversion.Stable()
		versions.SetMaxKeyVersion(kmsg.Metadata.Int16(), -1)
		client, err = fetch.NewClient(ctx, fetch.Config{Bootstrap: []string{key.address}, Auth: c.config.Auth},
			clientID, zap.NewNop(), kgo.Dialer(c.dial), kgo.MaxVersions(versions))
		if err != nil {
			return nil, "", err
		}
		c.clients[key] = client
	}
	return client, key.address, nil
}

func (c *Controller) dial(ctx context.Context, kind, address string) (net.Conn, error) {
	conn, err := c.gate.Dial(ctx, c.config.Auth.Dial, kind, address)
	if err != nil {
		return nil, err
	}
	return c.received.Watch(conn), nil
}

// abandon fails all requests to the controller in use, which has stopped responding. tryNext passes over it until the
// given time, so that a search during the election does not wait for it again. It returns its address.
func (c *Controller) abandon(until time.Time) (silent string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	silent = c.addresses[c.active]
	c.silent = silent
	c.silentUntil = until
	c.gate.ShutOut(func(address string) bool { return address == silent })
	return silent
}

// tryNext directs later requests to the next controller, and returns the number of controllers.
// hint is the address of the active controller according to another one, or "". It is added to the
// list, because the bootstrap servers of a dynamic quorum need not include every voter.
func (c *Controller) tryNext(hint string, now time.Time) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if hint != "" && !slices.Contains(c.addresses, hint) {
		c.addresses = append(c.addresses, hint)
	}
	c.active = (c.active + 1) % len(c.addresses)
	if c.addresses[c.active] == c.silent && now.Before(c.silentUntil) {
		c.active = (c.active + 1) % len(c.addresses)
	}
	if c.addresses[c.active] == c.silent {
		c.silent = ""
		c.gate.ShutOut(nil)
	}
	return len(c.addresses)
}

// Learn adds controller listeners to those among which the active one is searched.
func (c *Controller) Learn(addresses []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, address := range addresses {
		if !slices.Contains(c.addresses, address) {
			c.addresses = append(c.addresses, address)
		}
	}
}

// Address returns the controller listener to which requests go at present.
func (c *Controller) Address() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addresses[c.active]
}

// TryLogin is [fetch.Config.TryLogin] with the settings for the controllers.
func (c *Controller) TryLogin(ctx context.Context, address string) error {
	return c.config.TryLogin(ctx, address)
}

// ClusterID returns the ID of the controller's cluster. It requires ALTER on the cluster.
func (c *Controller) ClusterID(ctx context.Context) (string, error) {
	resp, err := c.describe(ctx)
	if err != nil {
		return "", err
	}
	return resp.ClusterID, nil
}

// Configs returns the effective configs of the active controller.
func (c *Controller) Configs(ctx context.Context) (map[string]string, error) {
	resp, err := c.describe(ctx)
	if err != nil {
		return nil, err
	}
	return nodeConfigs(ctx, c, resp.ControllerID)
}

func (c *Controller) describe(ctx context.Context) (*kmsg.DescribeClusterResponse, error) {
	const controllerEndpoints = 2
	req := kmsg.NewPtrDescribeClusterRequest()
	req.EndpointType = controllerEndpoints
	resp, err := request[*kmsg.DescribeClusterResponse](ctx, c, req)
	if err != nil {
		return nil, err
	}
	return resp, codeError("DescribeCluster, which requires ALTER on the cluster", resp.ErrorCode, resp.ErrorMessage)
}

// CreateTopics creates topics, with their Configs and those of lock, which reject writes. It returns the
// errors by topic name. With validateOnly it changes nothing.
func (c *Controller) CreateTopics(
	ctx context.Context, topics []messages.PlannedTopic, lock map[string]string, validateOnly bool,
) (map[string]error, error) {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.ValidateOnly = validateOnly
	for _, t := range topics {
		configs := maps.Collect(maps.All(t.Configs))
		maps.Copy(configs, lock)
		create := kmsg.CreateTopicsRequestTopic{
			Topic:             t.Name,
			NumPartitions:     t.Partitions,
			ReplicationFactor: t.ReplicationFactor,
		}
		for n, brokers := range t.Replicas {
			create.NumPartitions = -1
			create.ReplicationFactor = -1
			create.ReplicaAssignment = append(create.ReplicaAssignment,
				kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(n), Replicas: brokers})
		}
		for key, value := range configs {
			create.Configs = append(create.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
		}
		req.Topics = append(req.Topics, create)
	}
	resp, err := request[*kmsg.CreateTopicsResponse](ctx, c, req)
	if err != nil {
		return nil, err
	}
	errs := map[string]error{}
	for _, t := range resp.Topics {
		if t.ErrorCode != 0 {
			errs[t.Topic] = codeError("CreateTopics of "+t.Topic, t.ErrorCode, t.ErrorMessage)
		}
	}
	return errs, nil
}

// DeleteTopics deletes topics by ID, so that a new topic with the same name is safe. It returns one error for each,
// which is nil if the topic is gone.
func (c *Controller) DeleteTopics(ctx context.Context, ids []messages.TopicID) (map[messages.TopicID]error, error) {
	req := kmsg.NewPtrDeleteTopicsRequest()
	for _, id := range ids {
		req.Topics = append(req.Topics, kmsg.DeleteTopicsRequestTopic{TopicID: id})
	}
	resp, err := request[*kmsg.DeleteTopicsResponse](ctx, c, req)
	if err != nil {
		return nil, err
	}
	errs := map[messages.TopicID]error{}
	for _, t := range resp.Topics {
		if t.ErrorCode != kerr.UnknownTopicID.Code {
			errs[t.TopicID] = codeError("DeleteTopics", t.ErrorCode, t.ErrorMessage)
		}
	}
	return errs, nil
}

// CreatePartitions raises the partition count of a topic. With validateOnly it changes nothing.
func (c *Controller) CreatePartitions(ctx context.Context, topic string, count int32, validateOnly bool) error {
	return c.createPartitions(ctx, kmsg.CreatePartitionsRequestTopic{Topic: topic, Count: count}, validateOnly)
}

// CreatePartitionsOn raises the partition count of a topic to count. replicas has the assignments of the new
// partitions, each of which must be as long as that of partition 0.
func (c *Controller) CreatePartitionsOn(ctx context.Context, topic string, count int32, replicas [][]int32) error {
	change := kmsg.CreatePartitionsRequestTopic{Topic: topic, Count: count}
	for _, brokers := range replicas {
		change.Assignment = append(change.Assignment, kmsg.CreatePartitionsRequestTopicAssignment{Replicas: brokers})
	}
	return c.createPartitions(ctx, change, false)
}

func (c *Controller) createPartitions(
	ctx context.Context, change kmsg.CreatePartitionsRequestTopic, validateOnly bool,
) error {
	req := kmsg.NewPtrCreatePartitionsRequest()
	req.ValidateOnly = validateOnly
	req.Topics = []kmsg.CreatePartitionsRequestTopic{change}
	resp, err := request[*kmsg.CreatePartitionsResponse](ctx, c, req)
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		err = cmp.Or(err, codeError("CreatePartitions of "+change.Topic, t.ErrorCode, t.ErrorMessage))
	}
	return err
}

// SetConfigs changes topic configs, given by topic and key. A nil value deletes the override. With
// validateOnly it changes nothing. Kafka applies all changes of a topic or none; see [SplitByTopic].
func (c *Controller) SetConfigs(ctx context.Context, configs map[string]map[string]*string, validateOnly bool) error {
	return c.alterConfigs(ctx, kmsg.ConfigResourceTypeTopic, "topic", configs, validateOnly)
}

func (c *Controller) alterConfigs(
	ctx context.Context, kind kmsg.ConfigResourceType, noun string, configs map[string]map[string]*string,
	validateOnly bool,
) error {
	if len(configs) == 0 {
		return nil
	}
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.ValidateOnly = validateOnly
	for name, values := range configs {
		r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: name}
		for key, value := range values {
			change := kmsg.IncrementalAlterConfigsRequestResourceConfig{
				Name:  key,
				Op:    kmsg.IncrementalAlterConfigOpSet,
				Value: value,
			}
			if value == nil {
				change.Op = kmsg.IncrementalAlterConfigOpDelete
			}
			r.Configs = append(r.Configs, change)
		}
		req.Resources = append(req.Resources, r)
	}
	resp, err := request[*kmsg.IncrementalAlterConfigsResponse](ctx, c, req)
	if err != nil {
		return err
	}
	var failed topicErrors
	for _, r := range resp.Resources {
		what := "IncrementalAlterConfigs of " + noun + " " + r.ResourceName
		failed.add(r.ResourceName, codeError(what, r.ErrorCode, r.ErrorMessage))
	}
	return failed.orNil()
}

// CreateACLs adds ACLs. One that exists already is not an error.
func (c *Controller) CreateACLs(ctx context.Context, acls []messages.ACL) error {
	req := kmsg.NewPtrCreateACLsRequest()
	for _, a := range acls {
		req.Creations = append(req.Creations, kmsg.CreateACLsRequestCreation{
			ResourceType: kmsg.ACLResourceType(a.Type), ResourceName: a.Name,
			ResourcePatternType: kmsg.ACLResourcePatternType(a.Pattern),
			Principal:           a.Principal, Host: a.Host, Operation: kmsg.ACLOperation(a.Operation),
			PermissionType: kmsg.ACLPermissionType(a.Permission),
		})
	}
	resp, err := request[*kmsg.CreateACLsResponse](ctx, c, req)
	if err != nil {
		return err
	}
	for _, r := range resp.Results {
		err = cmp.Or(err, codeError("CreateAcls", r.ErrorCode, r.ErrorMessage))
	}
	return err
}

// DeleteACLs removes ACLs. One that does not exist is not an error.
func (c *Controller) DeleteACLs(ctx context.Context, acls []messages.ACL) error {
	req := kmsg.NewPtrDeleteACLsRequest()
	for _, a := range acls {
		req.Filters = append(req.Filters, kmsg.DeleteACLsRequestFilter{
			ResourceType: kmsg.ACLResourceType(a.Type), ResourceName: &a.Name,
			ResourcePatternType: kmsg.ACLResourcePatternType(a.Pattern),
			Principal:           &a.Principal, Host: &a.Host, Operation: kmsg.ACLOperation(a.Operation),
			PermissionType: kmsg.ACLPermissionType(a.Permission),
		})
	}
	resp, err := request[*kmsg.DeleteACLsResponse](ctx, c, req)
	if err != nil {
		return err
	}
	for _, r := range resp.Results {
		err = cmp.Or(err, codeError("DeleteAcls", r.ErrorCode, r.ErrorMessage))
		for _, matched := range r.MatchingACLs {
			err = cmp.Or(err, codeError("DeleteAcls", matched.ErrorCode, matched.ErrorMessage))
		}
	}
	return err
}

// Set changes limits of client quotas and configs of groups. A nil value deletes the setting.
func (c *Controller) Set(ctx context.Context, settings map[messages.Setting]*messages.SettingValue) error {
	quotas := map[messages.QuotaEntity][]kmsg.AlterClientQuotasRequestEntryOp{}
	groups := map[string]map[string]*string{}
	for s, value := range settings {
		if s.Kind == messages.SettingQuota {
			op := kmsg.AlterClientQuotasRequestEntryOp{
				Key:    s.Key,
				Value:  cmp.Or(value, &messages.SettingValue{}).Limit,
				Remove: value == nil,
			}
			quotas[s.Entity] = append(quotas[s.Entity], op)
			continue
		}
		if groups[s.Name] == nil {
			groups[s.Name] = map[string]*string{}
		}
		groups[s.Name][s.Key] = nil
		if value != nil {
			groups[s.Name][s.Key] = &value.Text
		}
	}
	return cmp.Or(c.alterQuotas(ctx, quotas),
		c.alterConfigs(ctx, kmsg.ConfigResourceTypeGroupConfig, "group", groups, false))
}

func (c *Controller) alterQuotas(
	ctx context.Context, ops map[messages.QuotaEntity][]kmsg.AlterClientQuotasRequestEntryOp,
) error {
	if len(ops) == 0 {
		return nil
	}
	req := kmsg.NewPtrAlterClientQuotasRequest()
	for entity := range ops {
		entry := kmsg.AlterClientQuotasRequestEntry{Ops: ops[entity]}
		for _, kind := range []string{messages.QuotaUser, messages.QuotaClientID, messages.QuotaIP} {
			if part := entity.Part(kind); part.Set && part.Default {
				entry.Entity = append(entry.Entity, kmsg.AlterClientQuotasRequestEntryEntity{Type: kind})
			} else if part.Set {
				entry.Entity = append(entry.Entity,
					kmsg.AlterClientQuotasRequestEntryEntity{Type: kind, Name: &part.Name})
			}
		}
		req.Entries = append(req.Entries, entry)
	}
	resp, err := request[*kmsg.AlterClientQuotasResponse](ctx, c, req)
	if err != nil {
		return err
	}
	for _, e := range resp.Entries {
		err = cmp.Or(err, codeError("AlterClientQuotas", e.ErrorCode, e.ErrorMessage))
	}
	return err
}

// Reassign starts or cancels reassignments and returns one error per partition.
func (c *Controller) Reassign(ctx context.Context, assignments []Assignment) []error {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.AllowReplicationFactorChange = true
	tps := make([]messages.TopicPartition, len(assignments))
	for i, a := range assignments {
		tps[i] = a.TopicPartition
		req.Topics = append(req.Topics, kmsg.AlterPartitionAssignmentsRequestTopic{
			Topic: a.Topic, Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{
				Partition: a.Partition, Replicas: a.Replicas,
			}},
		})
	}
	resp, err := request[*kmsg.AlterPartitionAssignmentsResponse](ctx, c, req)
	if err != nil {
		return inOrder(tps, nil, err)
	}
	results := map[messages.TopicPartition]error{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			results[messages.TopicPartition{
				Topic:     t.Topic,
				Partition: p.Partition,
			}] = codeError("AlterPartitionReassignments", p.ErrorCode, p.ErrorMessage)
		}
	}
	return inOrder(tps, results, codeError("AlterPartitionReassignments", resp.ErrorCode, resp.ErrorMessage))
}

// ElectPreferred makes the first replica of each partition its leader, and returns one error per
// partition.
func (c *Controller) ElectPreferred(ctx context.Context, tps []messages.TopicPartition) []error {
	return c.elect(ctx, tps, 0)
}

// ElectUnclean makes the first live replica of each leaderless partition its leader, even if that lacks records. It
// returns one error per partition.
func (c *Controller) ElectUnclean(ctx context.Context, tps []messages.TopicPartition) []error {
	return c.elect(ctx, tps, 1)
}

func (c *Controller) elect(ctx context.Context, tps []messages.TopicPartition, electionType int8) []error {
	byTopic := map[string][]int32{}
	for _, tp := range tps {
		byTopic[tp.Topic] = append(byTopic[tp.Topic], tp.Partition)
	}
	req := kmsg.NewPtrElectLeadersRequest()
	req.ElectionType = electionType
	for topic, partitions := range byTopic {
		req.Topics = append(req.Topics, kmsg.ElectLeadersRequestTopic{Topic: topic, Partitions: partitions})
	}
	resp, err := request[*kmsg.ElectLeadersResponse](ctx, c, req)
	if err != nil {
		return inOrder(tps, nil, err)
	}
	results := map[messages.TopicPartition]error{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == kerr.ElectionNotNeeded.Code {
				p.ErrorCode = 0
			}
			results[messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}] = codeError("ElectLeaders",
				p.ErrorCode, p.ErrorMessage)
		}
	}
	return inOrder(tps, results, codeError("ElectLeaders", resp.ErrorCode, nil))
}

// inOrder lists the results for the given keys. If the whole request failed, each gets requestErr.
func inOrder[K comparable](keys []K, results map[K]error, requestErr error) []error {
	out := make([]error, len(keys))
	for i, key := range keys {
		err, ok := results[key]
		out[i] = cmp.Or(requestErr, err)
		if !ok && requestErr == nil {
			out[i] = errNotInResponse
		}
	}
	return out
}
