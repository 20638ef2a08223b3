package broker

import (
	"github.com/twmb/franz-go/pkg/kbin"

	"kagami/messages"
	"kagami/persistence"
)

// fetchReply is a Fetch response whose records stay in their segment files until they are sent. It
// has a custom encoder because kmsg needs the records in memory.
type fetchReply struct {
	version   int16
	sessionID int32
	throttle  int32          // milliseconds
	targets   []*fetchTarget // partitions included in the response
	nodes     []nodeAddress  // of the leaders to which errors redirect the client (KIP-951)
	// all lists every partition that was read, including those left out of the response. The
	// release method uses it to close their segment files.
	all []*fetchTarget
}

// splice marks the position in an encoded response where a chunk of records is inserted.
type splice struct {
	at    int
	chunk *persistence.Chunk
}

// release drops the references to segment files. It is idempotent.
func (f *fetchReply) release() {
	for _, t := range f.all {
		t.chunk.Release()
	}
}

// recordBytes returns the total size of the records in the response.
func (f *fetchReply) recordBytes() (n int) {
	for _, t := range f.targets {
		n += t.chunk.Len
	}
	return n
}

func (f *fetchReply) dropRecords() {
	for _, t := range f.all {
		t.chunk.Release()
		t.chunk = persistence.Chunk{}
	}
}

// encode appends the response body, without records, to dst and returns the positions where the
// records belong.
func (f *fetchReply) encode(dst []byte) ([]byte, []splice) {
	v := f.version
	flex := f.version >= fetchFlexible
	dst = kbin.AppendInt32(dst, f.throttle)
	if v >= fetchSessions {
		dst = kbin.AppendInt16(dst, 0)
		dst = kbin.AppendInt32(dst, f.sessionID)
	}
	groups := groupByTopic(f.targets)
	dst = appendArrayLen(dst, len(groups), flex)
	splices := make([]splice, 0, len(f.targets))
	for _, g := range groups {
		if v >= fetchTopicIDs {
			dst = kbin.AppendUuid(dst, g[0].key.id)
		} else {
			dst = appendString(dst, g[0].key.topic, flex)
		}
		dst = appendArrayLen(dst, len(g), flex)
		for _, t := range g {
			dst, splices = f.encodeTarget(dst, splices, t, flex)
		}
		if flex {
			dst = append(dst, 0)
		}
	}
	if !flex {
		return dst, splices
	}
	if len(f.nodes) == 0 {
		return append(dst, 0), splices
	}
	dst = kbin.AppendUvarint(dst, 1)
	return appendTag(dst, 0, f.encodeNodes()), splices
}

func (f *fetchReply) encodeTarget(dst []byte, splices []splice, t *fetchTarget, flex bool) ([]byte, []splice) {
	v := f.version
	dst = kbin.AppendInt32(dst, t.key.partition)
	dst = kbin.AppendInt16(dst, t.code)
	dst = kbin.AppendInt64(dst, t.hw)
	dst = kbin.AppendInt64(dst, t.lso)
	if v >= 5 {
		dst = kbin.AppendInt64(dst, t.logStart)
	}
	if t.committed && t.code == 0 {
		dst = appendArrayLen(dst, len(t.aborted), flex)
		for _, a := range t.aborted {
			dst = kbin.AppendInt64(dst, a.ProducerID)
			dst = kbin.AppendInt64(dst, a.FirstOffset)
			if flex {
				dst = append(dst, 0)
			}
		}
	} else {
		dst = appendArrayLen(dst, -1, flex)
	}
	if v >= fetchRacks {
		preferred := messages.NoNode
		if t.preferred != nil {
			preferred = *t.preferred
		}
		dst = kbin.AppendInt32(dst, int32(preferred))
	}
	// Never encode null records: librdkafka treats length -1 as a corrupt message set.
	dst = appendArrayLen(dst, t.chunk.Len, flex)
	if t.chunk.Len > 0 {
		splices = append(splices, splice{at: len(dst), chunk: &t.chunk})
	}
	if flex {
		dst = appendTargetTags(dst, t)
	}
	return dst, splices
}

func appendTargetTags(dst []byte, t *fetchTarget) []byte {
	n := uint32(0)
	if t.diverging != nil {
		n++
	}
	if t.leader != nil {
		n++
	}
	if t.mirrorEpoch != nil {
		n++
	}
	dst = kbin.AppendUvarint(dst, n)
	if t.diverging != nil {
		body := kbin.AppendInt64(kbin.AppendInt32(nil, t.diverging.Epoch), t.diverging.StartOffset)
		dst = appendTag(dst, 0, append(body, 0))
	}
	if t.leader != nil {
		body := kbin.AppendInt32(kbin.AppendInt32(nil, int32(t.leader.Leader)), t.leader.LeaderEpoch)
		dst = appendTag(dst, 1, append(body, 0))
	}
	if t.mirrorEpoch != nil {
		dst = appendTag(dst, 3, kbin.AppendInt32(nil, *t.mirrorEpoch))
	}
	return dst
}

func (f *fetchReply) encodeNodes() []byte {
	b := kbin.AppendCompactArrayLen(nil, len(f.nodes))
	for _, n := range f.nodes {
		b = kbin.AppendInt32(b, n.NodeID)
		b = kbin.AppendCompactString(b, n.Host)
		b = kbin.AppendInt32(b, n.Port)
		b = kbin.AppendCompactNullableString(b, n.Rack)
		b = append(b, 0)
	}
	return b
}

// groupByTopic groups consecutive targets of the same topic. A topic can appear in several groups.
func groupByTopic(targets []*fetchTarget) [][]*fetchTarget {
	var out [][]*fetchTarget
	for i, t := range targets {
		if i > 0 && t.key.topic == targets[i-1].key.topic && t.key.id == targets[i-1].key.id {
			out[len(out)-1] = append(out[len(out)-1], t)
		} else {
			out = append(out, []*fetchTarget{t})
		}
	}
	return out
}

func appendTag(dst []byte, tag uint32, body []byte) []byte {
	dst = kbin.AppendUvarint(dst, tag)
	dst = kbin.AppendUvarint(dst, uint32(len(body)))
	return append(dst, body...)
}

// appendArrayLen appends the length of an array or a bytes field. -1 means null.
func appendArrayLen(dst []byte, n int, flex bool) []byte {
	if flex {
		return kbin.AppendUvarint(dst, uint32(n+1))
	}
	return kbin.AppendInt32(dst, int32(n))
}

func appendString(dst []byte, s string, flex bool) []byte {
	if flex {
		return kbin.AppendCompactString(dst, s)
	}
	return kbin.AppendString(dst, s)
}
