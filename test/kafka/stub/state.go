package stub

import (
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/messages/wire"
)

// State is the data that the stub serves. Modify it only inside [Cluster.Update].
type State struct {
	ClusterID string
	Topics    map[string]*Topic
	Groups    map[string]*Group
	ACLs      []kmsg.DescribeACLsResponseResource
	// TopicDefaults holds the topic configs inherited from static broker configs.
	TopicDefaults map[string]string
	// Mirrors holds the DescribeClusterMirrors results, keyed by broker id.
	Mirrors map[int32][]wire.DescribeClusterMirrorsResponseDescribedMirror
	// Versions holds the supported versions by API key. Any other request closes the connection.
	Versions map[int16]Range
	// NoSessions disables fetch sessions.
	NoSessions bool
	// StickySessions simulates a faulty broker that ignores updates to partitions already in a
	// fetch session.
	StickySessions bool
	// PartialLastBatch ends a Fetch response with a partial batch when more data is available, as Kafka
	// does.
	PartialLastBatch bool
	// OversizedAboveBytes, if positive, makes every response above this size claim a size of 1 GiB.
	// A test can then exceed a client's response size limit without building such a large response.
	OversizedAboveBytes int

	ids map[messages.TopicID]*Topic // lazily built index of Topics
}

// Range is an inclusive range of API versions.
type Range struct{ Min, Max int16 }

// Topic is a topic in the stub.
type Topic struct {
	Name       string
	ID         messages.TopicID // the zero ID simulates a broker without topic ids
	Internal   bool
	Configs    map[string]string // topic-level overrides
	Partitions []*Partition
	Code       int16 // error code that Metadata and DescribeConfigs return for the topic
}

// Partition is a partition's leadership and log.
type Partition struct {
	Leader   int32 // broker id, or -1 if there is no leader
	Epoch    int32
	LogStart int64
	Batches  []Batch
	// EndAt, if positive, overrides the log end offset.
	EndAt int64
	// HWLag is how far the high watermark is below the log end.
	HWLag int64
	// Code, if nonzero, is the error code that Fetch returns for the partition. NoHint omits the
	// current leader from Fetch error responses.
	Code   int16
	NoHint bool
}

// End returns the log end offset.
func (p *Partition) End() int64 {
	if p.EndAt > 0 {
		return p.EndAt
	}
	if n := len(p.Batches); n > 0 {
		return p.Batches[n-1].Last + 1
	}
	return p.LogStart
}

// HighWatermark returns the log end offset minus HWLag.
func (p *Partition) HighWatermark() int64 { return p.End() - p.HWLag }

// Batch is a stored record batch. Bytes is served verbatim and may be corrupt.
type Batch struct {
	Base, Last int64
	Epoch      int32
	Bytes      []byte
}

// Put appends batches verbatim and takes their offsets and epochs from the headers.
func (p *Partition) Put(batches ...[]byte) {
	for _, b := range batches {
		h, err := batch.ParseHeader(b)
		if err != nil {
			panic("stub: " + err.Error()) // Tests must use PutRaw for malformed batches.
		}
		p.Batches = append(p.Batches, Batch{Base: h.BaseOffset, Last: h.LastOffset(), Epoch: h.LeaderEpoch, Bytes: b})
	}
}

// PutRaw appends arbitrary bytes as a batch without parsing them.
func (p *Partition) PutRaw(base, last int64, epoch int32, b []byte) {
	p.Batches = append(p.Batches, Batch{Base: base, Last: last, Epoch: epoch, Bytes: b})
}

// fillProducer is a producer ID that no node of a test issues.
const fillProducer = 1 << 40

// Fill appends n one-record batches with the partition's epoch. Like those of Kafka's default producer,
// they have a producer ID.
func (p *Partition) Fill(n int) {
	for range n {
		p.Put(Build(Spec{
			Base: p.End(), Epoch: p.Epoch, Producer: true, ProducerID: fillProducer,
			BaseSequence: int32(p.End() % math.MaxInt32),
			Records:      []Record{{Value: []byte("value")}},
		}))
	}
}

// Bytes returns the concatenation of all batches.
func (p *Partition) Bytes() []byte {
	var out []byte
	for _, b := range p.Batches {
		out = append(out, b.Bytes...)
	}
	return out
}

// Trim advances the log start offset and drops the batches entirely below it.
func (p *Partition) Trim(offset int64) {
	p.LogStart = offset
	for len(p.Batches) > 0 && p.Batches[0].Last < offset {
		p.Batches = p.Batches[1:]
	}
}

// Truncate removes every batch that contains offset or a later one, as after an unclean
// election.
func (p *Partition) Truncate(offset int64) {
	for n := len(p.Batches); n > 0 && p.Batches[n-1].Last >= offset; n = len(p.Batches) {
		p.Batches = p.Batches[:n-1]
	}
}

// epochEnd returns the largest leader epoch in the log that does not exceed the requested one, and
// its end offset. If the requested epoch is older than the whole log, epochEnd returns the
// requested epoch and the first offset, like Kafka.
func (p *Partition) epochEnd(epoch int32) (e int32, end int64) {
	e = -1
	end = -1
	for _, b := range p.Batches {
		if b.Epoch > epoch {
			if e < 0 {
				e = epoch
			}
			return e, b.Base
		}
		e = b.Epoch
		end = p.End()
	}
	return e, end
}

// Group is a consumer group or share group.
type Group struct {
	Type    string // "classic", "consumer" or "share"
	State   string
	Offsets map[messages.TopicPartition]GroupOffset
}

// GroupOffset is a committed offset.
type GroupOffset struct {
	Offset   int64
	Epoch    int32
	Metadata string
}

// NewTopic adds a topic whose partitions are led by broker 0 in epoch 0.
func (s *State) NewTopic(name string, id messages.TopicID, partitions int) *Topic {
	t := &Topic{Name: name, ID: id, Configs: make(map[string]string)}
	for range partitions {
		t.Partitions = append(t.Partitions, &Partition{})
	}
	s.Topics[name] = t
	return t
}

func (s *State) byID(id messages.TopicID) *Topic {
	if s.ids == nil {
		s.ids = make(map[messages.TopicID]*Topic, len(s.Topics))
		for _, t := range s.Topics {
			if !t.ID.IsZero() {
				s.ids[t.ID] = t
			}
		}
	}
	return s.ids[id]
}

// NewestVersions returns the API versions of a current broker without the KIP-1279 APIs.
func NewestVersions() map[int16]Range {
	return map[int16]Range{
		1: {4, 18}, 2: {1, 10}, 3: {0, 13}, 9: {1, 8}, 10: {0, 6}, 16: {0, 5}, 18: {0, 4},
		23: {2, 4}, 29: {1, 3}, 32: {1, 4}, 60: {0, 2},
	}
}

// VersionsWithMirrors returns [NewestVersions] plus DescribeClusterMirrors.
func VersionsWithMirrors() map[int16]Range {
	v := NewestVersions()
	v[wire.KeyDescribeClusterMirrors] = Range{0, 0}
	return v
}

// Versions21 returns the API versions of Kafka 2.1, which has no topic ids or share groups.
func Versions21() map[int16]Range {
	return map[int16]Range{
		1: {4, 10}, 2: {0, 4}, 3: {0, 7}, 9: {0, 5}, 10: {0, 2}, 16: {0, 2}, 18: {0, 2}, 23: {0, 2},
		29: {0, 1}, 32: {0, 2},
	}
}
