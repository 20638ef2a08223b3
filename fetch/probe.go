package fetch

import (
	"context"
	"errors"
	"math"
	"slices"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/internal/network"
	"kagami/messages"
	"kagami/messages/sources"
)

// probeChunk is the maximum number of topics or groups in one request that tests permissions.
const probeChunk = 2000

// Probe sends one Metadata request to the first bootstrap address. It neither retries nor tries
// another broker. The result has no topics.
func (s *Source) Probe(ctx context.Context) (Cluster, error) { return probeSeed(ctx, s.client) }

func probeSeed(ctx context.Context, client *kgo.Client) (Cluster, error) {
	resp, err := metadataRequest([]string{}).RequestWith(ctx, client.SeedBrokers()[0])
	if err != nil {
		return Cluster{}, ExplainClosed(err)
	}
	return clusterFromMetadata(resp)
}

// IsDenied reports whether the source refused a request because the mirror's user lacks an ACL.
func IsDenied(err error) bool { return sources.IsDenied(err) }

// UnreadableTopics returns the topics on which the mirror's user lacks READ. It transfers no
// records. Any broker can respond, because brokers check ACLs before leadership and offsets.
func (s *Source) UnreadableTopics(ctx context.Context, b Broker, topics []string) ([]string, error) {
	var denied []string
	for chunk := range slices.Chunk(topics, probeChunk) {
		req := kmsg.NewPtrFetchRequest()
		req.ReplicaID = -1
		for _, topic := range chunk {
			part := kmsg.NewFetchRequestTopicPartition()
			part.FetchOffset = math.MaxInt64
			req.Topics = append(req.Topics, kmsg.FetchRequestTopic{
				Topic:      topic,
				Partitions: []kmsg.FetchRequestTopicPartition{part},
			})
		}
		kresp, err := s.client.Broker(int(b.ID)).Request(ctx, capFetchVersion(req, false))
		if err != nil {
			return nil, &ConnectionError{Address: b.Address(), Request: "Fetch", Err: err}
		}
		resp, ok := kresp.(*kmsg.FetchResponse)
		if !ok || len(resp.Topics) != len(chunk) {
			return nil, &ConnectionError{Address: b.Address(), Request: "Fetch", Err: errNotInResponse}
		}
		for _, t := range resp.Topics {
			if len(t.Partitions) > 0 && t.Partitions[0].ErrorCode == kerr.TopicAuthorizationFailed.Code {
				denied = append(denied, t.Topic)
			}
		}
	}
	return denied, nil
}

// TopicsWithHiddenConfigs returns the topics on which the mirror's user lacks DESCRIBE_CONFIGS.
func (s *Source) TopicsWithHiddenConfigs(ctx context.Context, topics []string) ([]string, error) {
	var denied []string
	for chunk := range slices.Chunk(topics, probeChunk) {
		configs, err := s.TopicConfigs(ctx, chunk, config.CleanupPolicy)
		if err != nil {
			return nil, err
		}
		for name, c := range configs {
			if IsDenied(c.Err) {
				denied = append(denied, name)
			}
		}
	}
	return denied, nil
}

// HiddenGroups returns the groups on which the mirror's user lacks DESCRIBE. The groups need not
// exist. Any broker can respond, because brokers check ACLs before they look for the coordinator.
func (s *Source) HiddenGroups(ctx context.Context, b Broker, groups []string) ([]string, error) {
	var denied []string
	for chunk := range slices.Chunk(groups, probeChunk) {
		req := kmsg.NewPtrDescribeGroupsRequest()
		req.Groups = chunk
		resp, err := req.RequestWith(ctx, s.client.Broker(int(b.ID)))
		if err != nil {
			return nil, &ConnectionError{Address: b.Address(), Request: "DescribeGroups", Err: err}
		}
		for _, g := range resp.Groups {
			if g.ErrorCode == kerr.GroupAuthorizationFailed.Code {
				denied = append(denied, g.Group)
			}
		}
	}
	return denied, nil
}

// TopicsWithoutProducers returns those of the topics that are known to have no idempotent or transactional producer.
// It needs READ on them, and Kafka 2.8.
func (s *Source) TopicsWithoutProducers(ctx context.Context, topics []string) map[string]bool {
	all := kadm.TopicsSet{}
	for _, topic := range topics {
		all.Add(topic)
	}
	described, err := kadm.NewClient(s.client).DescribeProducers(ctx, all)
	plain := map[string]bool{}
	for name, t := range described {
		plain[name] = err == nil
		for _, p := range t.Partitions {
			plain[name] = plain[name] && p.Err == nil && len(p.ActiveProducers) == 0
		}
	}
	return plain
}

// LogSizes returns the size in bytes of each partition's largest replica on the given brokers.
func (s *Source) LogSizes(ctx context.Context, brokers []Broker) (map[messages.TopicPartition]int64, error) {
	sizes := map[messages.TopicPartition]int64{}
	var refusals []error
	for _, b := range brokers {
		resp, err := kmsg.NewPtrDescribeLogDirsRequest().RequestWith(ctx, s.client.Broker(int(b.ID)))
		if err != nil {
			return nil, &ConnectionError{Address: b.Address(), Request: "DescribeLogDirs", Err: err}
		}
		if resp.ErrorCode == 0 && len(resp.Dirs) == 0 {
			resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code // Before version 3, a refusal is an empty response.
		}
		err = codeError("DescribeLogDirs", resp.ErrorCode, nil)
		if err != nil && !IsDenied(err) {
			return nil, err
		}
		if err != nil {
			refusals = append(refusals, err)
		}
		for _, dir := range resp.Dirs {
			for _, t := range dir.Topics {
				for _, p := range t.Partitions {
					tp := messages.TopicPartition{Topic: t.Topic, Partition: p.Partition}
					sizes[tp] = max(sizes[tp], p.Size)
				}
			}
		}
	}
	if len(refusals) > 0 && len(refusals) == len(brokers) { // the guest broker of a target has no logs either
		return nil, refusals[0]
	}
	return sizes, nil
}

// refusalTimeout is how long [Source.Refuses] waits for an address.
const refusalTimeout = 200 * time.Millisecond

// Refuses reports whether the bootstrap servers and the given brokers all refuse connections, as they do once
// their processes have died. Requests would take seconds to find that out, because the client retries them.
func (s *Source) Refuses(ctx context.Context, brokers []Broker) bool {
	ctx, cancel := context.WithTimeout(ctx, refusalTimeout)
	defer cancel()
	addresses := slices.Clone(s.cfg.Source.Bootstrap)
	for _, b := range brokers {
		addresses = append(addresses, b.Address())
	}
	for _, address := range addresses {
		conn, err := network.Dial(ctx, "tcp", address)
		if err == nil {
			_ = conn.Close() // nothing was sent
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return false
		}
	}
	return true
}
