package kraft

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/fetch/auth"
	"kagami/messages"
)

// protocols returns the security protocols in the order of their IDs.
func protocols() []string { return []string{"PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"} }

// Dial connects to an endpoint without SASL. It uses only the ssl.* keys of the client configs.
func Dial(ctx context.Context, e Endpoint, configs map[string]string) (net.Conn, error) {
	configs = maps.Collect(maps.All(configs))
	maps.DeleteFunc(configs, func(key, _ string) bool { return !strings.HasPrefix(key, "ssl.") })
	configs["security.protocol"] = strings.TrimPrefix(e.Protocol, "SASL_")
	transport, err := auth.Parse(configs)
	if err != nil {
		return nil, err
	}
	return transport.Dial(ctx, "tcp", e.Address())
}

// Applicant is a broker that wants to register.
type Applicant struct {
	messages.Guest
	ClusterID   string
	Endpoints   []Endpoint
	Incarnation messages.TopicID // see [NewGuestIncarnation]
	// Directory is the ID of the broker's only log directory. It must stay the same across restarts,
	// or the controller considers the broker's replicas offline.
	Directory messages.TopicID
	// PreviousEpoch is the broker epoch of the previous incarnation, or -1. It tells the controller
	// that the broker has lost no records (KIP-966).
	PreviousEpoch int64
	// Features are the ranges of feature versions that the broker supports. The controller refuses upgrades beyond
	// them.
	Features []Feature
}

// guestMark begins the incarnation ID of every guest, which the target's metadata log records.
const guestMark = "KAGAMI"

// NewGuestIncarnation returns a random incarnation ID by which any Kagami cluster recognizes the broker as a guest.
func NewGuestIncarnation() messages.TopicID {
	id := messages.NewTopicID()
	copy(id[:], guestMark)
	return id
}

// Feature is a range of a feature's versions.
type Feature struct {
	Name     string
	Min, Max int16
}

// Features returns the ranges that the active controller supports, sorted by name.
func (c *Controller) Features(ctx context.Context) (features []Feature, _ error) {
	versions, err := apiVersions(ctx, c)
	if err != nil {
		return nil, err
	}
	for _, f := range versions.SupportedFeatures {
		features = append(features, Feature{Name: f.Name, Min: f.MinVersion, Max: f.MaxVersion})
	}
	slices.SortFunc(features, func(a, b Feature) int { return strings.Compare(a.Name, b.Name) })
	return features, nil
}

// Register registers a broker, which starts out fenced. It fails until the session of an earlier
// incarnation has expired.
func (c *Controller) Register(ctx context.Context, a Applicant) (Registration, error) {
	req := kmsg.NewPtrBrokerRegistrationRequest()
	req.BrokerID = a.BrokerID
	req.ClusterID = a.ClusterID
	req.IncarnationID = a.Incarnation
	req.PreviousBrokerEpoch = a.PreviousEpoch
	req.LogDirs = [][16]byte{a.Directory}
	for _, e := range a.Endpoints {
		req.Listeners = append(req.Listeners, kmsg.BrokerRegistrationRequestListener{
			Name: e.Listener, Host: e.Host, Port: uint16(e.Port),
			SecurityProtocol: int16(slices.Index(protocols(), e.Protocol)),
		})
	}
	if a.Rack != "" {
		req.Rack = &a.Rack
	}
	for _, f := range a.Features {
		req.Features = append(req.Features, kmsg.BrokerRegistrationRequestFeature{
			Name:                f.Name,
			MinSupportedVersion: f.Min,
			MaxSupportedVersion: f.Max,
		})
	}
	resp, err := request[*kmsg.BrokerRegistrationResponse](ctx, c, req)
	if err != nil {
		return Registration{}, err
	}
	if resp.ErrorCode == kerr.DuplicateBrokerRegistration.Code {
		return Registration{},
			fmt.Errorf("the previous session of broker %d must expire first, which takes the target's "+
				"broker.session.timeout.ms, 9 s by default; if this lasts, stop the other broker that uses this ID",
				a.BrokerID)
	}
	return Registration{BrokerID: a.BrokerID, Epoch: resp.BrokerEpoch}, codeError("BrokerRegistration",
		resp.ErrorCode, nil)
}

// Heartbeat is a broker's periodic report to the controller.
type Heartbeat struct {
	Registration
	// MetadataOffset is the last offset of the metadata log that the broker has applied. Another
	// broker's controlled shutdown waits until this offset has passed its leadership changes.
	MetadataOffset int64
	Fenced         bool
	// Cordon, if not zero, is the broker's log directory. The controller then assigns no further
	// replicas to the broker (KIP-1066). Controllers before Kafka 4.3 ignore it.
	Cordon messages.TopicID
}

// ErrNotRegistered means that the controller no longer accepts a [Registration].
var ErrNotRegistered = errors.New("the guest's registration was removed or replaced")

// Heartbeat keeps a registration alive.
func (c *Controller) Heartbeat(ctx context.Context, h Heartbeat) error {
	req := kmsg.NewPtrBrokerHeartbeatRequest()
	req.BrokerID = h.BrokerID
	req.BrokerEpoch = h.Epoch
	req.CurrentMetadataOffset = h.MetadataOffset
	req.WantFence = h.Fenced
	// Send an empty list. Null would mean "not known yet", and the controller would then assign no
	// replicas to the broker.
	req.CordonedLogDirs = [][16]byte{}
	if !h.Cordon.IsZero() {
		req.CordonedLogDirs = [][16]byte{h.Cordon}
	}
	resp, err := request[*kmsg.BrokerHeartbeatResponse](ctx, c, req)
	switch {
	case err != nil:
		return err
	case resp.ErrorCode == kerr.StaleBrokerEpoch.Code, resp.ErrorCode == kerr.BrokerIDNotRegistered.Code:
		return ErrNotRegistered
	default:
		return codeError("BrokerHeartbeat", resp.ErrorCode, nil)
	}
}

// Unregister removes a broker's registration, if there is one. The controller elects new leaders for
// the broker's partitions.
func (c *Controller) Unregister(ctx context.Context, broker int32) error {
	req := kmsg.NewPtrUnregisterBrokerRequest()
	req.BrokerID = broker
	resp, err := request[*kmsg.UnregisterBrokerResponse](ctx, c, req)
	if err != nil || resp.ErrorCode == kerr.BrokerIDNotRegistered.Code {
		return err
	}
	return codeError("UnregisterBroker", resp.ErrorCode, resp.ErrorMessage)
}

// AlterISR changes the ISRs of partitions that leader leads, and returns one error per partition.
func (c *Controller) AlterISR(ctx context.Context, leader Registration, changes []ISRChange) []error {
	req := kmsg.NewPtrAlterPartitionRequest()
	req.BrokerID = leader.BrokerID
	req.BrokerEpoch = leader.Epoch
	keys := make([]partitionKey, len(changes))
	for i, change := range changes {
		now := change.Current
		keys[i] = partitionKey{now.TopicID, now.Partition}
		p := kmsg.AlterPartitionRequestTopicPartition{
			Partition:      now.Partition,
			LeaderEpoch:    now.LeaderEpoch,
			PartitionEpoch: now.PartitionEpoch,
		}
		for _, member := range append([]Registration{leader}, change.Followers...) {
			p.NewEpochISR = append(p.NewEpochISR, kmsg.AlterPartitionRequestTopicPartitionNewEpochISR{
				BrokerID:    member.BrokerID,
				BrokerEpoch: member.Epoch,
			})
		}
		req.Topics = append(req.Topics, kmsg.AlterPartitionRequestTopic{
			TopicID:    now.TopicID,
			Partitions: []kmsg.AlterPartitionRequestTopicPartition{p},
		})
	}
	resp, err := request[*kmsg.AlterPartitionResponse](ctx, c, req)
	if err != nil {
		return inOrder(keys, nil, err)
	}
	results := map[partitionKey]error{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			// The change completed a reassignment that removes the leader.
			if p.ErrorCode == kerr.NewLeaderElected.Code {
				p.ErrorCode = 0
			}
			results[partitionKey{t.TopidID, p.Partition}] = codeError("AlterPartition", p.ErrorCode, nil)
		}
	}
	return inOrder(keys, results, codeError("AlterPartition", resp.ErrorCode, nil))
}
