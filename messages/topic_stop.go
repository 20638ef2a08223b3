package messages

// TopicStop describes the stop of a mirror topic. It is stored until the topic is started again.
type TopicStop struct {
	At int64 // when the stop was requested, in milliseconds since 1970; 0 if unknown
	// MetadataOffset is that of the metadata on which the stop was decided, or 0 if it is unknown.
	MetadataOffset int64
	// Retired means that the topic is no longer expected to follow the source, so that it does not
	// count against the mirror's protection.
	Retired bool
	// Consistent means that the topic rolls back to the consistent point, if it has one.
	Consistent bool
	// Failover means that kagami failover has made the stop, which moves the caught-up groups past its markers.
	Failover bool
	// OffsetJump means that each partition gets an [OffsetJump].
	OffsetJump bool
	// Switchover means that a switchover has made the stop, and Lossless that it has afterwards found nothing
	// on the source that the topic lacks.
	Switchover, Lossless bool
	// Partitions is how many partitions the topic had, or 0 if that is unknown.
	Partitions int32
	// RewindTo is the time of the restore point to which the topic returns, or 0. With Kept, it keeps its later
	// records, and only its groups, configs and log start return. AcceptsLoss lets it become writable although a log
	// cannot reach the point.
	RewindTo          int64
	Kept, AcceptsLoss bool
	// Reclaimed means that the topic has moved to another cluster since, and was taken back without the records that it
	// got there. The stop's loss, consistent point and offset jump do not cover those records.
	Reclaimed bool
	// OldSource is nil until the source has been read since the stop.
	OldSource *OldSource
}

// Covers reports whether the partition was stopped. One that was added later has never been mirrored.
func (s TopicStop) Covers(partition int32) bool { return s.Partitions == 0 || partition < s.Partitions }

// SourceOutage describes a source that cannot be read. It is stored until the source is back, so that
// it appears in the audit trail and outlasts a change of the coordinator.
type SourceOutage struct {
	Since int64 // milliseconds since 1970
	Cause OutageCause
	Error string
}

// OutageCause tells a lost source from one that may still take writes. Its values are stored.
type OutageCause int8

// The causes of an outage.
const (
	OutageDown       OutageCause = iota // no broker responds
	OutageRefused                       // TLS or authentication fails, or the mirror's settings are unusable
	OutageReplaced                      // another cluster responds
	OutageUnreadable                    // any other failure
)

// Down reports whether there is an outage. The zero value means that there is none.
func (o SourceOutage) Down() bool { return o != SourceOutage{} }

// ClockSkewMillisMax is how far the clocks of the source's brokers may be behind this cluster's, where the timestamp of
// a transaction marker is compared with a local time.
const ClockSkewMillisMax = 5000

// KagamiProducerIDMin is where the producer IDs of Kagami clusters begin. Each starts at a random one above it, whereas
// all Apache Kafka clusters count from 0.
const KagamiProducerIDMin = 1 << 32
