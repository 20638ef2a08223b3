package diff

import (
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Acknowledgement types (KIP-932, KIP-1222).
const (
	ackGap int8 = iota
	ackAccept
	ackRelease
	ackReject
	ackRenew
)

// shareConsumerSteps covers ShareGroupHeartbeat, ShareFetch and ShareAcknowledge. Each version of
// ShareFetch has its own group, and a topic with three batches of five records.
func shareConsumerSteps() []step {
	var out []step
	for _, version := range []int16{1, 2} {
		name := fmt.Sprintf("queue%d", version)
		a := shareConsumer{group: name, topic: name, member: "AAAAAAAAAAAAAAAAAAAAAQ", version: version}
		b := a
		b.member = "AAAAAAAAAAAAAAAAAAAAAg"
		out = slices.Concat(out, shareFixtures(a), shareDeliverySteps(a, b), shareErrorSteps(a),
			shareSessionSteps(a, b), shareMemberSteps(a))
	}
	return out
}

// shareConsumer builds the requests of one member of a share group, and tracks its epochs.
type shareConsumer struct {
	group, topic, member string
	partition            int32
	version              int16 // of ShareFetch and ShareAcknowledge
}

// shareAck is one acknowledgement batch.
type shareAck = kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch

func ackOf(first, last int64, types ...int8) shareAck {
	return shareAck{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
}

// epoch returns the member's saved epoch of a kind, or 0.
func (c shareConsumer) epoch(s *side, kind string) int32 {
	epoch, _ := s.saved[kind+c.group+c.member].(int32)
	return epoch
}

func (c shareConsumer) topicID(s *side) [16]byte {
	if id := s.topicID(s.scopedName(c.topic)); id != [16]byte{} {
		return id
	}
	return [16]byte{9}
}

// heartbeat sends the member's current epoch. Without one, it joins and subscribes.
func (c shareConsumer) heartbeat(name string, changes ...func(*kmsg.ShareGroupHeartbeatRequest)) step {
	return step{name: name, req: func(s *side, _ int16) kmsg.Request {
		r := kmsg.NewPtrShareGroupHeartbeatRequest()
		if r.GroupID, r.MemberID, r.MemberEpoch = scopedOrEmpty(s, c.group), c.member, c.epoch(s,
			"member"); r.MemberEpoch == 0 {
			r.SubscribedTopicNames = []string{s.scopedName(c.topic)}
		}
		for _, change := range changes {
			change(r)
		}
		return r
	}, save: func(s *side, resp kmsg.Response) {
		if r := resp.(*kmsg.ShareGroupHeartbeatResponse); r.ErrorCode == 0 {
			s.saved["member"+c.group+c.member] = max(0, r.MemberEpoch)
		}
	}}
}

// sessionStep sends a request in the member's share session, and advances the session epoch if the
// request succeeds. build returns the epoch that it has used.
func (c shareConsumer) sessionStep(name string, build func(s *side, epoch int32) (kmsg.Request, int32)) step {
	return step{name: name, minVersion: c.version, maxVersion: c.version, req: func(s *side, _ int16) kmsg.Request {
		r, _ := build(s, c.epoch(s, "session"))
		return r
	}, save: func(s *side, resp kmsg.Response) {
		_, sent := build(s, c.epoch(s, "session"))
		if flatten(s, outcome{resp: resp})["ErrorCode"] == "0" {
			s.saved["session"+c.group+c.member] = sent + 1
		}
	}}
}

// fetch acknowledges and then asks for a number of records. It opens a session if the member has none.
func (c shareConsumer) fetch(
	name string, records int32, acks []shareAck, changes ...func(*kmsg.ShareFetchRequest),
) step {
	return c.sessionStep(name, func(s *side, epoch int32) (kmsg.Request, int32) {
		r := kmsg.NewPtrShareFetchRequest()
		r.GroupID = new(scopedOrEmpty(s, c.group))
		r.MemberID = &c.member
		r.ShareSessionEpoch = epoch
		// The wait is long because Kafka loads the share-partition during the first fetch.
		r.MaxWaitMillis = 10000
		r.MinBytes = 1
		r.MaxBytes = 1 << 20
		r.MaxRecords = records
		r.BatchSize = records
		p := kmsg.ShareFetchRequestTopicPartition{Partition: c.partition}
		for _, a := range acks {
			p.AcknowledgementBatches = append(p.AcknowledgementBatches,
				kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch(a))
		}
		r.Topics = []kmsg.ShareFetchRequestTopic{{
			TopicID: c.topicID(s), Partitions: []kmsg.ShareFetchRequestTopicPartition{p},
		}}
		for _, change := range changes {
			change(r)
		}
		return r, r.ShareSessionEpoch
	})
}

func shortWait(r *kmsg.ShareFetchRequest) { r.MaxWaitMillis = 50 }

func fetchEpoch(epoch int32) func(*kmsg.ShareFetchRequest) {
	return func(r *kmsg.ShareFetchRequest) {
		r.ShareSessionEpoch = epoch
		r.MaxWaitMillis = 50
	}
}

func (c shareConsumer) acknowledge(name string, acks ...shareAck) step {
	return c.acknowledgeWith(name, func(*kmsg.ShareAcknowledgeRequest) {}, acks...)
}

func (c shareConsumer) acknowledgeWith(name string, change func(*kmsg.ShareAcknowledgeRequest), acks ...shareAck) step {
	return c.sessionStep(name, func(s *side, epoch int32) (kmsg.Request, int32) {
		r := kmsg.NewPtrShareAcknowledgeRequest()
		r.GroupID = new(scopedOrEmpty(s, c.group))
		r.MemberID = &c.member
		r.ShareSessionEpoch = epoch
		r.Topics = []kmsg.ShareAcknowledgeRequestTopic{{
			TopicID: c.topicID(s), Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{
				Partition: c.partition, AcknowledgementBatches: acks,
			}},
		}}
		change(r)
		return r, r.ShareSessionEpoch
	})
}

func acknowledgeEpoch(epoch int32) func(*kmsg.ShareAcknowledgeRequest) {
	return func(r *kmsg.ShareAcknowledgeRequest) { r.ShareSessionEpoch = epoch }
}

func shareFixtures(c shareConsumer) []step {
	produce := step{
		name: "for a share group", once: true,
		req: func(s *side, v int16) kmsg.Request { return produceRequest(s, v, c.topic, 0, plainBatch(5, 10)) },
	}
	// Kafka assigns a partition only after it has created the partition's share state in the background.
	join := c.heartbeat("join")
	join.until = func(resp kmsg.Response) bool {
		a := resp.(*kmsg.ShareGroupHeartbeatResponse).Assignment
		return a != nil && len(a.TopicPartitions) > 0
	}
	return []step{
		{name: "for a share group", once: true, req: func(s *side, _ int16) kmsg.Request {
			return createTopicsRequest(newTopic(s.scopedName(c.topic), 1, 1))
		}, save: func(s *side, resp kmsg.Response) {
			t := resp.(*kmsg.CreateTopicsResponse).Topics[0]
			s.saveTopicID(t.Topic, t.TopicID)
		}},
		{name: "a share group", once: true, req: func(s *side, _ int16) kmsg.Request {
			const set = kmsg.IncrementalAlterConfigOpSet
			return alterConfigsRequest(kmsg.ConfigResourceTypeGroupConfig, s.scopedName(c.group),
				configChange{"share.auto.offset.reset", set, new("earliest")}, configChange{
					"share.delivery.count.limit", set, new("2"),
				},
				configChange{"share.record.lock.duration.ms", set, new("60000")}, configChange{
					"share.session.timeout.ms", set, new("60000"),
				})
		}},
		produce, produce, produce, join,
		c.heartbeat("no change"),
	}
}

// shareDeliverySteps leaves the offsets 10 to 14 acquired by a, and completes all below them.
func shareDeliverySteps(a, b shareConsumer) []step {
	// Kafka releases the records of a closed session in the background.
	reopen := b.fetch("the records of a closed session", 2, nil, fetchEpoch(0))
	reopen.until = func(resp kmsg.Response) bool {
		topics := resp.(*kmsg.ShareFetchResponse).Topics
		return len(topics) > 0 && len(topics[0].Partitions[0].AcquiredRecords) > 0
	}
	return []step{
		a.fetch("a whole batch", 3, nil),
		{name: "after the first fetch", req: describeShareOffsets(a.group)},
		b.fetch("a second consumer", 5, nil),
		a.acknowledge("records of another member", ackOf(5, 9, ackAccept)),
		a.acknowledge("own records and those of another member", ackOf(0, 4, ackAccept), ackOf(5, 9, ackAccept)),
		a.acknowledge("one type for each offset", ackOf(0, 4, ackAccept, ackRelease, ackReject, ackGap, ackAccept)),
		a.acknowledge("below the start offset", ackOf(0, 0, ackAccept)),
		a.acknowledge("a released record", ackOf(1, 1, ackAccept)),
		a.acknowledge("an accepted record", ackOf(4, 4, ackAccept)),
		a.fetch("a released record", 1, nil),
		a.fetch("release at the delivery limit", 5, []shareAck{ackOf(1, 1, ackRelease)}),
		b.acknowledgeWith("close with unacknowledged records", acknowledgeEpoch(-1), ackOf(5, 7, ackAccept)),
		reopen,
		b.fetch("accept and close", 5, []shareAck{ackOf(8, 9, ackAccept)}, fetchEpoch(-1)),
		{name: "after acknowledgements", req: describeShareOffsets(a.group)},
		a.fetch("nothing available", 5, nil, shortWait),
		a.fetch("no partitions named", 5, nil, shortWait, func(r *kmsg.ShareFetchRequest) { r.Topics = nil }),
	}
}

// shareErrorSteps sends invalid acknowledgements, and then valid ones for the offsets 10 to 14.
func shareErrorSteps(c shareConsumer) (out []step) {
	noTopic := c
	noPartition := c
	noTopic.topic = "nowhere"
	noPartition.partition = 9
	forget := func(r *kmsg.ShareFetchRequest) {
		t := r.Topics[0]
		r.ForgottenTopicsData = []kmsg.ShareFetchRequestForgottenTopicsData{{
			TopicID: t.TopicID, Partitions: []int32{t.Partitions[0].Partition},
		}}
		r.Topics = nil
	}
	both := func(c shareConsumer, name string, acks ...shareAck) {
		out = append(out, c.acknowledge(name, acks...), c.fetch(name, 5, acks, shortWait))
	}
	both(c, "first offset above the last", ackOf(12, 10, ackAccept))
	both(c, "negative offset", ackOf(-2, -2, ackAccept))
	both(c, "descending batches", ackOf(13, 14, ackAccept), ackOf(10, 11, ackAccept))
	both(c, "overlapping batches", ackOf(10, 12, ackAccept), ackOf(11, 13, ackAccept))
	both(c, "no types", ackOf(10, 14))
	both(c, "too few types", ackOf(10, 14, ackAccept, ackAccept))
	both(c, "unknown type", ackOf(10, 14, 9))
	both(c, "negative type", ackOf(10, 14, -1))
	both(c, "renew without the flag", ackOf(10, 14, ackRenew))
	both(c, "never acquired", ackOf(100, 104, ackAccept))
	both(c, "beyond the acquired records", ackOf(10, 20, ackAccept))
	both(c, "up to the largest offset", ackOf(10, math.MaxInt64, ackAccept))
	both(c, "no batches")
	both(noTopic, "unknown topic", ackOf(0, 0, ackAccept))
	out = append(out, noTopic.fetch("forget an unknown topic", 5, nil, shortWait, forget))
	both(noPartition, "unknown partition", ackOf(0, 0, ackAccept))
	out = append(out, noPartition.fetch("forget an unknown partition", 5, nil, shortWait, forget))
	if c.version < 2 {
		return append(out, c.fetch("acknowledge only", 0, []shareAck{ackOf(10, 14, ackAccept)}, shortWait))
	}
	renew := []shareAck{ackOf(10, 14, ackRenew)}
	return append(out,
		c.acknowledgeWith("renew", func(r *kmsg.ShareAcknowledgeRequest) { r.IsRenewAck = true }, renew...),
		c.fetch("renew", 0, renew, func(r *kmsg.ShareFetchRequest) {
			r.IsRenewAck = true
			r.MaxWaitMillis = 0
			r.MinBytes = 0
			r.MaxBytes = 0
		}),
		c.fetch("renew and fetch", 5, renew, shortWait, func(r *kmsg.ShareFetchRequest) { r.IsRenewAck = true }),
		c.acknowledge("release", ackOf(10, 14, ackRelease)),
		c.fetch("a strict record limit", 1, nil, func(r *kmsg.ShareFetchRequest) { r.ShareAcquireMode = 1 }),
		c.acknowledge("reject", ackOf(10, 10, ackReject)),
	)
}

// shareSessionSteps expects that open has a share session and that closed has none.
func shareSessionSteps(open, closed shareConsumer) []step {
	noGroup := closed
	noMember := closed
	longMember := closed
	noGroup.group, noMember.member, longMember.member = "", "", fmt.Sprintf("%0300d", 1)
	accept := ackOf(0, 0, ackAccept)
	return []step{
		open.fetch("wrong session epoch", 5, nil, fetchEpoch(1000)),
		open.fetch("negative session epoch", 5, nil, fetchEpoch(-2)),
		open.acknowledgeWith("wrong session epoch", acknowledgeEpoch(1000), accept),
		open.acknowledgeWith("open a session", acknowledgeEpoch(0), accept),
		closed.fetch("no session", 5, nil, fetchEpoch(1)),
		closed.fetch("close without a session", 5, nil, fetchEpoch(-1)),
		closed.fetch("open and acknowledge", 5, []shareAck{accept}, fetchEpoch(0)),
		closed.acknowledgeWith("no session", acknowledgeEpoch(1), accept),
		closed.acknowledgeWith("close without a session", acknowledgeEpoch(-1)),
		closed.fetch("null group", 5, nil, shortWait, func(r *kmsg.ShareFetchRequest) { r.GroupID = nil }),
		closed.acknowledgeWith("null group", func(r *kmsg.ShareAcknowledgeRequest) { r.GroupID = nil }),
		closed.fetch("null member", 5, nil, shortWait, func(r *kmsg.ShareFetchRequest) { r.MemberID = nil }),
		noGroup.fetch("empty group", 5, nil, fetchEpoch(1)),
		noMember.fetch("empty member", 5, nil, shortWait),
		noMember.acknowledge("empty member", accept),
		longMember.fetch("long member", 5, nil, shortWait),
		open.fetch("close the session", 5, []shareAck{accept}, fetchEpoch(-1)),
		open.fetch("after closing", 5, nil, fetchEpoch(1)),
	}
}

func shareMemberSteps(c shareConsumer) []step {
	type request = kmsg.ShareGroupHeartbeatRequest
	epoch := func(epoch int32) func(*request) { return func(r *request) { r.MemberEpoch = epoch } }
	unknownMember := c
	unknownMember.member = "AAAAAAAAAAAAAAAAAAAAAw"
	noGroup := unknownMember
	unknownGroup := unknownMember
	consumerGroup := unknownMember
	noMember := unknownMember
	noGroup.group, unknownGroup.group, consumerGroup.group, noMember.member = "", "nowhere", "not-shared", ""
	return []step{
		{name: "a share group with a member", req: describeShareGroups(c.group)},
		{name: "a share group with a member", req: alterShareOffsets(c.group, 0, c.topic)},
		{name: "a share group with a member", req: deleteShareOffsets(c.group, c.topic)},
		{
			name: "for a share heartbeat", once: true,
			req: offsetCommit(consumerGroup.group, -1, "", topicList(offsetAt(c.topic, 0, 1, ""))),
		},
		consumerGroup.heartbeat("a consumer group"),
		noGroup.heartbeat("empty group"),
		noMember.heartbeat("empty member"),
		unknownGroup.heartbeat("unknown group", epoch(1)),
		unknownGroup.heartbeat("leave an unknown group", epoch(-1)),
		unknownMember.heartbeat("unknown member", epoch(1)),
		unknownMember.heartbeat("an unknown member leaves", epoch(-1)),
		unknownMember.heartbeat("join without topics", func(r *request) { r.SubscribedTopicNames = nil }),
		unknownMember.heartbeat("join with an empty topic list", func(r *request) {
			r.SubscribedTopicNames = []string{}
		}),
		unknownMember.heartbeat("empty rack", func(r *request) { r.RackID = new("") }),
		c.heartbeat("future epoch", epoch(1000)),
		c.heartbeat("negative epoch", epoch(-2)),
		c.heartbeat("subscribe to an unknown topic", func(r *request) { r.SubscribedTopicNames = []string{"nowhere"} }),
		c.heartbeat("leave", epoch(-1)),
		{name: "an empty share group", req: describeShareGroups(c.group)},
	}
}
