// Package sources describes a mirror's source: the brokers and topics of a [Cluster], and a partition's [RoundEnd].
// Package fetch reads these values, and fsm/source judges them. The package performs no I/O.
package sources

import (
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/internal/plural"
	"kagami/messages"
)

// Cluster holds the brokers and topics from one Metadata response of the source.
type Cluster struct {
	ID      string // empty if the source reports no cluster id
	Brokers []Broker
	Topics  map[string]Topic
}

// Broker is a source broker and its advertised address.
type Broker struct {
	ID   messages.NodeID
	Host string
	Port int32
}

// Address returns host:port.
func (b Broker) Address() string { return net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))) }

// Topic describes a topic on the source. If Err is set, it is a *fetch.CodeError and the other
// fields may be empty.
type Topic struct {
	Name       string
	ID         messages.TopicID // zero if the source has no topic ids
	Internal   bool
	Partitions []Partition // indexed by partition; missing partitions have Err set
	Err        error
}

// IsUnknown reports whether the source returned UNKNOWN_TOPIC_OR_PARTITION. A broker with stale metadata returns that
// too, so list all topics before concluding that the topic was deleted.
func (t Topic) IsUnknown() bool { return errors.Is(t.Err, kerr.UnknownTopicOrPartition) }

// Partition describes a partition on the source. Leader.ID is NoNode if it has no leader.
// Err is a *fetch.CodeError, or a *messages.HoldError if the source reports an invalid leader epoch.
type Partition struct {
	Leader           Leader
	Replicas, InSync int32 // sizes of the replica list and of the ISR
	Err              error
}

// Leader is the leader of a source partition. Host is empty if only the id is known.
type Leader struct {
	ID    messages.NodeID // NoNode if the partition has no leader
	Host  string
	Port  int32
	Epoch int32 // leader epoch, or NoEpoch if the source does not report it
}

// Address returns host:port, or an empty string if the host is unknown.
func (l Leader) Address() string {
	if l.Host == "" {
		return ""
	}
	return net.JoinHostPort(l.Host, strconv.Itoa(int(l.Port)))
}

// RoundEnd is a partition's end on the source, as read by one round of the mirror's coordinator. See
// docs/design/protection.md.
type RoundEnd struct {
	Round int64 // the Unix time in milliseconds at which the round began
	// ValidAt is the Unix time in milliseconds up to which a copy that reaches Offset has all of the source's records.
	// It is 0 if the round cannot prove that for any time.
	ValidAt int64
	Offset  int64 // the high watermark, or messages.NoOffset if the round could not read it
	Epoch   int32 // the source leader epoch, or messages.NoEpoch
}

// ISRShortfall describes a source partition whose ISR is below min.insync.replicas. Its high
// watermark stands still, so records that it acknowledges with acks=1 cannot be fetched.
type ISRShortfall struct {
	InSync, Min int32
	Assumed     bool // the source did not reveal min.insync.replicas
}

// String explains the shortfall to operators.
func (s ISRShortfall) String() string {
	minimum := fmt.Sprintf("min.insync.replicas is %d", s.Min)
	if s.Assumed {
		minimum = fmt.Sprintf("min.insync.replicas cannot be read and is assumed to be %d", s.Min)
	}
	return fmt.Sprintf("the source has %s and %s, so records acknowledged with acks=1 cannot be copied until its "+
		"replicas are back in sync",
		plural.Count(s.InSync, "in-sync replica"), minimum)
}

// Settings holds quotas, group configs or SCRAM credentials of the source. They may be invalid.
type Settings map[messages.Setting]messages.SettingValue

// IsDenied reports whether a cluster refused a request because the user lacks an ACL.
func IsDenied(err error) bool {
	return errors.Is(err, kerr.TopicAuthorizationFailed) ||
		errors.Is(err, kerr.GroupAuthorizationFailed) ||
		errors.Is(err, kerr.ClusterAuthorizationFailed)
}
