package fetch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"

	"kagami/internal/network"
	"kagami/messages"
)

// sourceRetries is the number of retries for a request that any broker can serve.
const sourceRetries = 3

// SourceConfig configures a [Source]. Log is required.
type SourceConfig struct {
	Source Config
	Mirror string
	Node   messages.NodeID // this node's id, used in the client id
	Role   string          // if not empty, distinguishes the client id from those of the mirror's other clients
	// ClientID, if not empty, takes the place of Mirror, Node and Role.
	ClientID string
	// RequestTimeout is replica.socket.timeout.ms; default 30 s. It bounds the wait for
	// the next byte from a broker.
	RequestTimeout time.Duration
	Log            *zap.Logger
	Seeds          *Seeds // if set, it replaces the bootstrap servers while they do not respond
}

// Source reads metadata from a mirror's source cluster. It does not cache results and is safe for
// concurrent use. Create a new Source when the mirror's connection settings change.
//
// Methods return a *ConnectionError if there was no response and a *CodeError for a Kafka error
// code. Errors for individual topics or groups are part of the results. The client of a target uses
// a Source too, so an error that it can get must not call the cluster "the source".
type Source struct {
	cfg    SourceConfig
	client *kgo.Client
	once   sync.Once
	// surveyed has the cluster id and the brokers that the last Survey found, and surveys selects the
	// brokers that the next one asks first.
	surveyed atomic.Pointer[Cluster]
	surveys  atomic.Int64
	received *network.Progress
	reads    sync.Map // the *logRead of each leader whose response ReadLogs has not used yet
	paces    sync.Map // the *network.Pace of those requests, by leader
}

// NewSource returns a Source. It does not connect until the first request. ctx only selects its network.
func NewSource(ctx context.Context, cfg SourceConfig) (*Source, error) {
	cfg.RequestTimeout = cmp.Or(cfg.RequestTimeout, 30*time.Second)
	if cfg.Log == nil {
		return nil, errors.New("source config: no logger")
	}
	prefix := fmt.Sprint("broker-", cfg.Node)
	if cfg.Role != "" {
		prefix += "-" + cfg.Role
	}
	if cfg.ClientID == "" {
		cfg.ClientID = prefix + "-mirror-" + cfg.Mirror
		cfg.Log = cfg.Log.With(zap.String(messages.FieldMirror, cfg.Mirror))
	}
	received := &network.Progress{}
	client, err := newClient(ctx, clientOptions{
		config: cfg.Source, clientID: cfg.ClientID, seeds: cfg.Source.Bootstrap,
		timeout: cfg.RequestTimeout, retries: sourceRetries, received: received, log: cfg.Log,
	})
	if err != nil {
		return nil, fmt.Errorf("open connection to %s: %w", cfg.Source, err)
	}
	if cfg.Seeds != nil {
		cfg.Seeds.add(client)
	}
	return &Source{cfg: cfg, client: client, received: received}, nil
}

// WithTimeout returns a context that ends with messages.ErrTimedOut after timeout, which starts again as long as
// large responses keep arriving from the source.
func (s *Source) WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return s.received.WithTimeout(ctx, timeout, messages.ErrTimedOut)
}

// Rediscover replaces the bootstrap servers with the given host:port addresses, and reads the list of brokers again.
func (s *Source) Rediscover(addresses []string) {
	_ = s.client.UpdateSeedBrokers(addresses...) // it fails only for an invalid address
	s.client.ForceMetadataRefresh()
}

// ReceivedBytes returns how many bytes have arrived from the source.
func (s *Source) ReceivedBytes() int64 { return s.received.Bytes() }

// Close cancels requests in flight and closes all connections. It is idempotent.
func (s *Source) Close() error {
	s.once.Do(s.client.Close)
	return nil
}

// ClusterID returns the source's cluster id.
func (s *Source) ClusterID(ctx context.Context) (string, error) {
	c, err := s.Topics(ctx, []string{})
	return c.ID, err
}

// Brokers returns the source's live brokers.
func (s *Source) Brokers(ctx context.Context) ([]Broker, error) {
	c, err := s.Topics(ctx, []string{})
	return c.Brokers, err
}

// Topics describes the named topics, or all topics including internal ones if names is nil. It
// never triggers automatic topic creation.
func (s *Source) Topics(ctx context.Context, names []string) (Cluster, error) {
	return s.metadataFrom(ctx, s.client, names)
}

func metadataRequest(names []string) *kmsg.MetadataRequest {
	req := kmsg.NewPtrMetadataRequest()
	req.AllowAutoTopicCreation = false
	if names != nil {
		req.Topics = make([]kmsg.MetadataRequestTopic, 0, len(names))
		for _, n := range names {
			t := kmsg.NewMetadataRequestTopic()
			t.Topic = new(n)
			req.Topics = append(req.Topics, t)
		}
	}
	return req
}

func (s *Source) metadataFrom(ctx context.Context, broker kmsg.Requestor, names []string) (Cluster, error) {
	resp, err := metadataRequest(names).RequestWith(ctx, broker)
	if err != nil {
		return Cluster{}, s.connectionError("Metadata", err)
	}
	return clusterFromMetadata(resp)
}

func clusterFromMetadata(resp *kmsg.MetadataResponse) (Cluster, error) {
	c := Cluster{Topics: make(map[string]SourceTopic, len(resp.Topics))}
	if resp.ClusterID != nil {
		c.ID = *resp.ClusterID
	}
	if len(c.ID) > clusterIDBytesMax {
		return Cluster{}, fmt.Errorf("the remote cluster reports a cluster id of %d bytes, but at most %d are valid",
			len(c.ID), clusterIDBytesMax)
	}
	byID := make(map[int32]Broker, len(resp.Brokers))
	for _, b := range resp.Brokers {
		broker := Broker{ID: messages.NodeID(b.NodeID), Host: b.Host, Port: b.Port}
		c.Brokers = append(c.Brokers, broker)
		byID[b.NodeID] = broker
	}
	for _, t := range resp.Topics {
		if t.Topic == nil {
			continue
		}
		topic := SourceTopic{
			Name: *t.Topic, ID: t.TopicID, Internal: t.IsInternal,
			Err:        codeError("Metadata of "+*t.Topic, t.ErrorCode, nil),
			Partitions: make([]SourcePartition, len(t.Partitions)),
		}
		absent := SourcePartition{
			Leader: Leader{ID: messages.NoNode, Epoch: messages.NoEpoch},
			Err:    codeError("Metadata of "+*t.Topic, codeUnknownTopic, nil),
		}
		for i := range topic.Partitions {
			topic.Partitions[i] = absent
		}
		for _, p := range t.Partitions {
			if p.Partition < 0 || int(p.Partition) >= len(topic.Partitions) {
				continue // Ignore an invalid partition number; Kafka numbers partitions from 0 without gaps.
			}
			sp := SourcePartition{
				Leader:   Leader{ID: messages.NodeID(p.Leader), Epoch: p.LeaderEpoch},
				Replicas: int32(len(p.Replicas)),
				InSync:   int32(len(p.ISR)),
			}
			if p.ErrorCode != 0 {
				sp.Err = codeError("Metadata of "+*t.Topic+"-"+strconv.Itoa(int(p.Partition)), p.ErrorCode, nil)
			}
			if b, ok := byID[p.Leader]; ok {
				sp.Leader.Host = b.Host
				sp.Leader.Port = b.Port
			}
			if err := checkEpoch("leader epoch", p.LeaderEpoch); err != nil {
				sp = SourcePartition{Leader: Leader{ID: messages.NoNode, Epoch: messages.NoEpoch}, Err: err}
			}
			topic.Partitions[p.Partition] = sp
		}
		c.Topics[topic.Name] = topic
	}
	return c, nil
}

func (s *Source) connectionError(request string, err error) error {
	return &ConnectionError{Address: strings.Join(s.cfg.Source.Bootstrap, ","), Request: request, Err: err}
}
