package kraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/fetch"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/messages/targets"
)

const (
	clientID       = "kagami-guest"
	requestTimeout = 30 * time.Second
)

// ErrNotKRaft means that a cluster has no KRaft controller with which a broker could register.
var ErrNotKRaft = errors.New("the target is not an Apache Kafka cluster in KRaft mode")

var errNotInResponse = errors.New("the response has no result")

// Cluster is a client of the target's brokers. It is safe for concurrent use.
type Cluster struct {
	*fetch.Source
	client    *kgo.Client
	gate      *fetch.Gate
	bootstrap []string
	config    fetch.Config
	// Address lists the bootstrap servers.
	Address string
	// Guest is the broker ID of the guest, or -1. The client does not ask that broker, or one with a default guest ID,
	// for its groups and transactions.
	Guest int32
}

// NewCluster returns a client with the given Kafka client configs. It does not connect until the first request, unless
// the configs list several bootstrap servers, or brokers that were learned earlier. The caller must close it.
func NewCluster(ctx context.Context, configs map[string]string, log *zap.Logger) (*Cluster, error) {
	cfg, err := fetch.ParseConfig(configs)
	if err != nil {
		return nil, err
	}
	cfg = cfg.Reachable(ctx)
	bootstrap := cfg.Bootstrap
	cfg = cfg.Responding(ctx)
	cfg.Gate = &fetch.Gate{}
	cfg.SkipUntrusted = true // the guest is among the brokers, and may have a certificate from another CA
	source, err := fetch.NewSource(ctx, fetch.SourceConfig{Source: cfg, ClientID: clientID, Log: log})
	if err != nil {
		return nil, err
	}
	client, err := fetch.NewClient(ctx, cfg, clientID, zap.NewNop())
	if err != nil {
		return nil, errors.Join(err, source.Close())
	}
	return &Cluster{
		Source: source, client: client, gate: cfg.Gate, bootstrap: bootstrap, config: cfg,
		Address: strings.Join(bootstrap, ","), Guest: -1,
	}, nil
}

// Close closes all connections.
func (c *Cluster) Close() {
	c.client.Close()
	_ = c.Source.Close()
}

// TryLogin is [fetch.Config.TryLogin] with the settings for the brokers.
func (c *Cluster) TryLogin(ctx context.Context, address string) error {
	return c.config.TryLogin(ctx, address)
}

// request sends req and returns its response, which must have type Response.
func request[Response kmsg.Response](ctx context.Context, to kmsg.Requestor, req kmsg.Request) (Response, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, requestTimeout, messages.ErrTimedOut)
	defer cancel()
	return transfer[Response](ctx, to, req)
}

// transfer is like request, for a response that can be large. It fails only once no byte has arrived for the
// client's timeout.
func transfer[Response kmsg.Response](ctx context.Context, to kmsg.Requestor, req kmsg.Request) (Response, error) {
	raw, err := to.Request(ctx, req)
	resp, _ := raw.(Response)
	if errors.Is(err, context.Canceled) { // a timeout that progress extends cancels with a cause
		err = cmp.Or(context.Cause(ctx), err)
	}
	if err != nil {
		return resp, fmt.Errorf("%s: %w", kmsg.NameForKey(req.Key()), err)
	}
	return resp, nil
}

// IsRetriable reports whether err normally passes by itself. Besides Kafka's retriable codes, that is a refused
// connection: the client may have chosen a broker that has just left, such as another mirror's guest.
func IsRetriable(err error) bool {
	if code, ok := errors.AsType[*fetch.CodeError](err); ok {
		err = kerr.ErrorForCode(code.Code)
	}
	return kerr.IsRetriable(err) || errors.Is(err, syscall.ECONNREFUSED)
}

// codeError returns nil if code is 0, and otherwise an error that says what the code refers to.
func codeError(what string, code int16, text *string) error {
	if code == 0 {
		return nil
	}
	if text != nil && *text != "" {
		return fmt.Errorf("%s: %w", what, explainedError{kerr.TypedErrorForCode(code), *text})
	}
	return fmt.Errorf("%s: %w", what, kerr.ErrorForCode(code))
}

// Explain returns the text of an error, which may join several, in one line.
func Explain(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

// explainedError is an error code with the server's message in place of the generic description.
type explainedError struct {
	code *kerr.Error
	text string
}

func (e explainedError) Error() string { return e.code.Message + ": " + e.text }
func (e explainedError) Unwrap() error { return e.code }

func (c *Cluster) broker(id int32) *kgo.Broker { return c.client.Broker(int(id)) }

// Operation is what an ACL allows.
type Operation = kmsg.ACLOperation

// The operations on the cluster whose absence limits what can be found out about it.
const (
	OpClusterAction   = kmsg.ACLOperationClusterAction
	OpDescribeConfigs = kmsg.ACLOperationDescribeConfigs
)

// IsClusterDenied reports whether err means that the user lacks a permission on the cluster resource.
func IsClusterDenied(err error) bool { return errors.Is(err, kerr.ClusterAuthorizationFailed) }

// Description is what a broker reports about its cluster.
type Description struct {
	ClusterID       string
	MetadataVersion int16 // the finalized level of metadata.version
	// Brokers has the running brokers, including guests, with their addresses for this client.
	Brokers []fetch.Broker
	// Guest holds the inter-broker listener's name, protocol and mechanism.
	Guest messages.Guest
	// Controllers lists the controller listeners, and ControllerProtocol is their security protocol.
	Controllers        []string
	ControllerProtocol string
	// Denied lists the operations on the cluster that the guest needs and the user lacks. Kafka reveals a user's
	// operations only if the user has DESCRIBE. Without it, Denied has at least ALTER and CLUSTER_ACTION, and Unsure is
	// set.
	Denied []Operation
	Unsure bool
}

// Describe reads the cluster's ID, version and listeners from one broker. It returns [ErrNotKRaft]
// for a cluster in ZooKeeper mode. If DESCRIBE_CONFIGS is denied, the result lacks what the broker's
// configs say, such as the listeners.
func (c *Cluster) Describe(ctx context.Context) (Description, error) {
	cluster, err := c.Topics(ctx, []string{})
	if err != nil {
		return Description{}, err
	}
	if len(cluster.Brokers) == 0 {
		return Description{}, errors.New("the target reports no broker")
	}
	id := int32(slices.MinFunc(cluster.Brokers, func(a, b fetch.Broker) int { return cmp.Compare(a.ID, b.ID) }).ID)
	var d Description
	configs, err := c.BrokerConfigs(ctx, id)
	if err == nil {
		d, err = parseBrokerConfigs(configs)
	}
	if fetch.IsDenied(err) {
		d.Denied = []Operation{OpDescribeConfigs}
	} else if err != nil {
		return d, err
	}
	versions, err := apiVersions(ctx, c.broker(id))
	if err != nil {
		return d, err
	}
	for _, f := range versions.FinalizedFeatures {
		if f.Name == "metadata.version" {
			d.MetadataVersion = f.MaxVersionLevel
		}
	}
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeClusterAuthorizedOperations = true
	resp, err := request[*kmsg.DescribeClusterResponse](ctx, c.broker(id), req)
	if err != nil {
		return d, err
	}
	d.Brokers = cluster.Brokers
	d.ClusterID = cluster.ID
	d.Unsure = resp.ClusterAuthorizedOperations == 0
	d.Denied = append(d.Denied, missingOperations(resp.ClusterAuthorizedOperations, messages.ACLCluster)...)
	return d, codeError("DescribeCluster", resp.ErrorCode, resp.ErrorMessage)
}

// missingOperations returns the operations that the guest requires on a type of resource, and that are not in Kafka's
// bit field of authorized operations.
func missingOperations(authorized int32, kind messages.ACLResourceType) (missing []Operation) {
	for _, op := range roles.Guest().Required(kind) {
		if authorized&(1<<op) == 0 {
			missing = append(missing, Operation(op))
		}
	}
	return missing
}

// DeniedOnTopics returns, for each operation that a target needs on an existing topic, the topics on which
// the user lacks it.
func (c *Cluster) DeniedOnTopics(ctx context.Context, topics []string) (map[Operation][]string, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.IncludeTopicAuthorizedOperations = true
	req.Topics = []kmsg.MetadataRequestTopic{}
	for _, name := range topics {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	resp, err := transfer[*kmsg.MetadataResponse](ctx, c.client, req)
	if err != nil {
		return nil, err
	}
	denied := map[Operation][]string{}
	for _, t := range resp.Topics {
		authorized := t.AuthorizedOperations
		if t.ErrorCode == kerr.TopicAuthorizationFailed.Code {
			authorized = 0
		} else if t.ErrorCode != 0 {
			continue
		}
		missing := missingOperations(authorized, messages.ACLTopic)
		// ALTER_CONFIGS implies this unless an ACL denies it. A handover needs it to confirm the unlock.
		if len(missing) == 0 && authorized&(1<<OpDescribeConfigs) == 0 {
			missing = append(missing, OpDescribeConfigs)
		}
		for _, op := range missing {
			denied[op] = append(denied[op], *cmp.Or(t.Topic, new("")))
		}
	}
	return denied, nil
}

func apiVersions(ctx context.Context, to kmsg.Requestor) (*kmsg.ApiVersionsResponse, error) {
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "kagami"
	req.ClientSoftwareVersion = "1"
	resp, err := request[*kmsg.ApiVersionsResponse](ctx, to, req)
	if err != nil {
		return nil, err
	}
	return resp, codeError("ApiVersions", resp.ErrorCode, nil)
}

func parseBrokerConfigs(configs map[string]string) (d Description, _ error) {
	controllerListeners := messages.ParseList(configs["controller.listener.names"])
	if configs["process.roles"] == "" || len(controllerListeners) == 0 {
		return d, ErrNotKRaft
	}
	protocolOf := func(listener string) string {
		for _, entry := range messages.ParseList(configs["listener.security.protocol.map"]) {
			if name, protocol, _ := strings.Cut(entry, ":"); strings.EqualFold(name, listener) {
				return strings.ToUpper(protocol)
			}
		}
		return "PLAINTEXT" // Kafka's default for a controller listener that is not in the map
	}
	d.Guest.Listener = strings.ToUpper(cmp.Or(configs["inter.broker.listener.name"],
		configs["security.inter.broker.protocol"]))
	d.Guest.Protocol = protocolOf(d.Guest.Listener)
	d.ControllerProtocol = protocolOf(controllerListeners[0])
	if strings.HasPrefix(d.Guest.Protocol, "SASL") {
		d.Guest.Mechanism = configs["sasl.mechanism.inter.broker.protocol"]
	}
	for _, voter := range messages.ParseList(cmp.Or(configs["controller.quorum.voters"],
		configs["controller.quorum.bootstrap.servers"])) {
		d.Controllers = append(d.Controllers, voter[strings.Index(voter, "@")+1:])
	}
	return d, nil
}

// Hidden is the value of a config that cannot be read. Kafka hides passwords, and all configs
// that belong to a plugin such as the authorizer.
const Hidden = "[hidden]"

// BrokerConfigs returns the effective configs of a broker.
func (c *Cluster) BrokerConfigs(ctx context.Context, id int32) (map[string]string, error) {
	return nodeConfigs(ctx, c.broker(id), id)
}

func nodeConfigs(ctx context.Context, node kmsg.Requestor, id int32) (map[string]string, error) {
	configs, err := describeConfigs(ctx, node, kmsg.ConfigResourceTypeBroker, []string{strconv.Itoa(int(id))})
	if err != nil {
		return nil, err
	}
	return configs[0], nil
}

// describeConfigs returns the effective configs of resources as one node sees them, in the order of names. If
// only some resources fail, it returns the others together with the error.
func describeConfigs(
	ctx context.Context, node kmsg.Requestor, kind kmsg.ConfigResourceType, names []string,
) ([]map[string]string, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, name := range names {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kind,
			ResourceName: name,
		})
	}
	resp, err := request[*kmsg.DescribeConfigsResponse](ctx, node, req)
	if err != nil {
		return nil, err
	}
	byName := map[string]map[string]string{}
	var failed topicErrors
	for _, r := range resp.Resources {
		what := fmt.Sprintf("DescribeConfigs of %s %s", strings.ToLower(kind.String()), r.ResourceName)
		failed.add(r.ResourceName, codeError(what, r.ErrorCode, r.ErrorMessage))
		byName[r.ResourceName] = map[string]string{}
		for _, config := range r.Configs {
			if config.Value != nil {
				byName[r.ResourceName][config.Name] = *config.Value
			} else if config.IsSensitive {
				byName[r.ResourceName][config.Name] = Hidden
			}
		}
	}
	out := make([]map[string]string, len(names))
	for i, name := range names {
		out[i] = byName[name]
	}
	return out, failed.orNil()
}

// CheckWritable returns an error until the leaders accept writes to their topics. See [SplitByTopic].
func (c *Cluster) CheckWritable(ctx context.Context, leaders []Replica) error {
	var failed topicErrors
	// A new leader does not report its end offset until its high watermark has caught up.
	_, err := c.listOffsets(ctx, leaders, consumer, latest, 0)
	if err := SplitByTopic(err, failed.add); err != nil {
		return err
	}
	for broker, led := range byBroker(leaders) {
		topics := slices.DeleteFunc(topicsOf(led), func(topic string) bool { return failed.byTopic[topic] != nil })
		if len(topics) > 0 {
			c.checkUnlocked(ctx, broker, topics, &failed)
		}
	}
	return failed.orNil()
}

// checkUnlocked adds the topics to failed for which a broker may still reject writes.
func (c *Cluster) checkUnlocked(ctx context.Context, broker int32, topics []string, failed *topicErrors) {
	configs, err := describeConfigs(ctx, c.broker(broker), kmsg.ConfigResourceTypeTopic, topics)
	err = SplitByTopic(err, failed.add)
	for i, topic := range topics {
		if err != nil {
			failed.add(topic, err)
		} else if messages.IsWriteLock(configs[i][messages.LockSize]) {
			failed.add(topic, fmt.Errorf("broker %d has not yet unlocked topic %s", broker, topic))
		}
	}
}

// byBroker groups replicas by their broker.
func byBroker(replicas []Replica) map[int32][]Replica {
	groups := map[int32][]Replica{}
	for _, r := range replicas {
		groups[r.Broker] = append(groups[r.Broker], r)
	}
	return groups
}

// topicsOf returns the sorted names of the replicas' topics.
func topicsOf(replicas []Replica) (topics []string) {
	for _, r := range replicas {
		topics = append(topics, r.Topic)
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// Offsets describes a partition's log.
type Offsets struct {
	Start, End int64 // the log start offset and the high watermark
	Stable     int64 // the last stable offset, which is below End while a transaction is open
}

// Offsets returns the offsets of partitions. Each replica must be the leader.
func (c *Cluster) Offsets(ctx context.Context, leaders []Replica) (map[messages.TopicPartition]Offsets, error) {
	const readCommitted = 1
	starts, startErr := c.listOffsets(ctx, leaders, consumer, earliest, 0)
	ends, endErr := c.listOffsets(ctx, leaders, consumer, latest, 0)
	stable, stableErr := c.listOffsets(ctx, leaders, consumer, latest, readCommitted)
	out := map[messages.TopicPartition]Offsets{}
	for tp, end := range ends {
		out[tp] = Offsets{Start: starts[tp], End: end, Stable: stable[tp]}
	}
	return out, cmp.Or(startErr, endErr, stableErr)
}

// LogStart returns the log start offset of a replica, which may be a follower.
func (c *Cluster) LogStart(ctx context.Context, r Replica) (int64, error) {
	starts, err := c.LogStarts(ctx, []Replica{r})
	return starts[r.TopicPartition], err
}

// LogStarts is like LogStart, for one replica each of several partitions.
func (c *Cluster) LogStarts(ctx context.Context, replicas []Replica) (map[messages.TopicPartition]int64, error) {
	return c.listOffsets(ctx, replicas, debugger, earliest, 0)
}

// LogEnd returns the log end offset of a replica, which may be a follower.
func (c *Cluster) LogEnd(ctx context.Context, r Replica) (int64, error) {
	ends, err := c.listOffsets(ctx, []Replica{r}, debugger, latest, 0)
	return ends[r.TopicPartition], err
}

// LockedEnds returns the log end offsets of leaders, which include the records above the high watermark. It fails until
// each of them knows that its topic is locked.
func (c *Cluster) LockedEnds(ctx context.Context, leaders []Replica) (map[messages.TopicPartition]int64, error) {
	for broker, led := range byBroker(leaders) {
		topics := topicsOf(led)
		configs, err := describeConfigs(ctx, c.broker(broker), kmsg.ConfigResourceTypeTopic, topics)
		if err != nil {
			return nil, err
		}
		for i, topic := range topics {
			if !messages.IsWriteLock(configs[i][messages.LockSize]) {
				return nil, fmt.Errorf("broker %d has not yet locked topic %s", broker, topic)
			}
		}
	}
	return c.listOffsets(ctx, leaders, debugger, latest, 0)
}

// Replica IDs of ListOffsets. A follower responds only to debugger.
const consumer, debugger = -1, -2

// Special timestamps of ListOffsets.
const earliest, latest = -2, -1

func (c *Cluster) listOffsets(
	ctx context.Context, replicas []Replica, as int32, timestamp int64, isolation int8,
) (map[messages.TopicPartition]int64, error) {
	out := map[messages.TopicPartition]int64{}
	var failed topicErrors
	for broker, hosted := range byBroker(replicas) {
		req := kmsg.NewPtrListOffsetsRequest()
		req.ReplicaID = as
		req.IsolationLevel = isolation
		for _, r := range hosted {
			p := kmsg.NewListOffsetsRequestTopicPartition()
			p.Partition = r.Partition
			p.Timestamp = timestamp
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{
				Topic:      r.Topic,
				Partitions: []kmsg.ListOffsetsRequestTopicPartition{p},
			})
		}
		resp, err := request[*kmsg.ListOffsetsResponse](ctx, c.broker(broker), req)
		if err != nil {
			for _, r := range hosted {
				failed.add(r.Topic, err)
			}
			continue
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				tp := messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}
				out[tp] = p.Offset
				failed.add(t.Topic, codeError("ListOffsets of "+tp.String(), p.ErrorCode, nil))
			}
		}
	}
	for _, r := range replicas {
		if _, found := out[r.TopicPartition]; !found {
			failed.add(r.Topic, fmt.Errorf("ListOffsets: %w", errNotInResponse))
		}
	}
	return out, failed.orNil()
}

// Read returns committed batches of a replica, which may be a follower (KIP-392), starting with the
// one that contains offset. The last batch may be incomplete.
func (c *Cluster) Read(ctx context.Context, r Replica, offset int64, maxBytes int32) ([]byte, error) {
	req := kmsg.NewPtrFetchRequest()
	req.Topics = []kmsg.FetchRequestTopic{fetchTopic(r, offset, maxBytes)}
	results, err := c.fetch(ctx, r.Broker, req)
	if err != nil {
		return nil, err
	}
	p, err := fetchResult(results, r)
	return p.RecordBatches, err
}

// Follow fetches from leaders at their log ends, as the follower with the given registration. Each
// leader then adds that follower to the ISR. Follow returns one error per partition.
func (c *Cluster) Follow(ctx context.Context, as Registration, ends []LogEnd) []error {
	errs := make([]error, len(ends))
	indexesOn := map[int32][]int{}
	for i, e := range ends {
		indexesOn[e.Broker] = append(indexesOn[e.Broker], i)
	}
	for broker, indexes := range indexesOn {
		req := kmsg.NewPtrFetchRequest()
		req.ReplicaState.ID = as.BrokerID
		req.ReplicaState.Epoch = as.Epoch
		for _, i := range indexes {
			req.Topics = append(req.Topics, fetchTopic(ends[i].Replica, ends[i].Offset, 1<<10))
		}
		results, err := c.fetch(ctx, broker, req)
		for _, i := range indexes {
			p, ok := results[partitionKey{ends[i].TopicID, ends[i].Partition}]
			switch {
			case !ok:
				errs[i] = cmp.Or(err, errNotInResponse)
			case p.ErrorCode == kerr.OffsetOutOfRange.Code, len(p.RecordBatches) > 0, p.HighWatermark > ends[i].Offset:
				errs[i] = targets.ErrLogEndMoved
			default:
				errs[i] = codeError(fmt.Sprintf("Fetch as a follower of broker %d", broker), p.ErrorCode, nil)
			}
		}
	}
	return errs
}

type partitionKey struct {
	topic     messages.TopicID
	partition int32
}

func fetchTopic(r Replica, offset int64, maxBytes int32) kmsg.FetchRequestTopic {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = r.Partition
	p.FetchOffset = offset
	p.PartitionMaxBytes = maxBytes
	return kmsg.FetchRequestTopic{Topic: r.Topic, TopicID: r.TopicID, Partitions: []kmsg.FetchRequestTopicPartition{p}}
}

func (c *Cluster) fetch(
	ctx context.Context, broker int32, req *kmsg.FetchRequest,
) (map[partitionKey]kmsg.FetchResponseTopicPartition, error) {
	resp, err := transfer[*kmsg.FetchResponse](ctx, c.broker(broker), req)
	if err != nil {
		return nil, err
	}
	out := map[partitionKey]kmsg.FetchResponseTopicPartition{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			out[partitionKey{t.TopicID, p.Partition}] = p
		}
	}
	return out, codeError("Fetch", resp.ErrorCode, nil)
}
