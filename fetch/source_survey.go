package fetch

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

const (
	// surveyAnswers is how many brokers must answer a survey. A broker that is cut off from its
	// controller keeps serving its old metadata, so one answer proves nothing.
	surveyAnswers = 2
	// surveyPatience is how long a survey waits for a broker before it asks one more.
	surveyPatience = time.Second
)

var errBrokersDisagree = errors.New("the brokers report different ids for the topic")

// Survey is like [Source.Topics], but asks two brokers, different ones on each call, and merges
// their answers: it reports every topic and partition that either knows, with the leader that has
// the higher epoch. confirmed is false if the source has several brokers and only one answered.
func (s *Source) Survey(ctx context.Context, names []string) (c Cluster, confirmed bool, err error) {
	var answers []Cluster
	known := s.surveyed.Load()
	if known != nil {
		answers = s.askInTurn(ctx, *known, names)
	}
	if known == nil || (len(answers) == 0 && len(known.Brokers) >= surveyAnswers) {
		s.cfg.Seeds.Update(ctx)
	}
	if len(answers) == 0 {
		s.surveyed.Store(nil) // the brokers may have new addresses, so start again from the bootstrap servers
		if c, err = s.Topics(ctx, names); err != nil {
			return Cluster{}, false, err
		}
		if answers = s.askInTurn(ctx, c, names); len(answers) == 0 {
			answers = []Cluster{c}
		}
	}
	c = answers[0]
	for _, other := range answers[1:] {
		mergeCluster(&c, other)
	}
	slices.SortStableFunc(c.Brokers, func(a, b Broker) int { return cmp.Compare(a.ID, b.ID) })
	c.Brokers = slices.CompactFunc(c.Brokers, func(a, b Broker) bool { return a.ID == b.ID })
	s.surveyed.Store(&Cluster{ID: c.ID, Brokers: c.Brokers})
	return c, len(answers) >= min(surveyAnswers, len(c.Brokers)), nil
}

// askInTurn asks the brokers of known for metadata until surveyAnswers of them have answered, and
// returns the answers. It skips answers from another cluster, and asks nobody if there is no choice.
func (s *Source) askInTurn(ctx context.Context, known Cluster, names []string) (answers []Cluster) {
	brokers := len(known.Brokers)
	if brokers < surveyAnswers {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan *Cluster, brokers) // nil for a failure
	first := int(s.surveys.Add(1) % int64(brokers))
	asked := 0
	failed := 0
	askNext := func() {
		if asked == brokers {
			return
		}
		broker := redialingBroker{s.client.Broker(int(known.Brokers[(first+asked)%brokers].ID))}
		asked++
		// Nobody waits for this goroutine, because the client ignores ctx while it connects. Close ends it.
		go func() {
			if c, err := s.metadataFrom(ctx, broker, names); err == nil && c.ID == known.ID {
				results <- &c
			} else {
				results <- nil
			}
		}()
	}
	for range surveyAnswers {
		askNext()
	}
	for len(answers) < surveyAnswers && len(answers)+failed < brokers && ctx.Err() == nil {
		patience, stop := context.WithTimeout(ctx, surveyPatience)
		var answer *Cluster
		expired := false
		select {
		case answer = <-results:
		case <-patience.Done():
			expired = true
		}
		stop()
		if answer != nil {
			answers = append(answers, *answer)
			continue
		}
		s.client.ForceMetadataRefresh() // the client may have an old address of the broker
		if !expired {
			failed++
		} else if asked == brokers && len(answers) > 0 {
			break
		}
		askNext()
	}
	return answers
}

// mergeCluster adds another broker's answer to c.
func mergeCluster(c *Cluster, other Cluster) {
	c.Brokers = append(c.Brokers, other.Brokers...)
	for name, theirs := range other.Topics {
		ours, known := c.Topics[name]
		switch {
		case !known, ours.Err != nil && theirs.Err == nil:
			ours = theirs
		case theirs.Err != nil:
		case ours.ID != theirs.ID && !ours.ID.IsZero() && !theirs.ID.IsZero():
			// The topic was recreated. Ids have no order, so only a later survey can tell which is current.
			ours = SourceTopic{Name: name, Err: errBrokersDisagree}
		default:
			ours.ID = cmp.Or(ours.ID, theirs.ID)
			for i, p := range theirs.Partitions {
				if i == len(ours.Partitions) {
					ours.Partitions = append(ours.Partitions, p)
				} else if supersedes(p, ours.Partitions[i]) {
					ours.Partitions[i] = p
				}
			}
		}
		c.Topics[name] = ours
	}
}

// supersedes reports whether p is the better of two descriptions of a partition. The ISR can change
// within a leader epoch, and the smaller one is the safer guess.
func supersedes(p, other SourcePartition) bool {
	switch {
	case p.Leader.Epoch != other.Leader.Epoch:
		return p.Leader.Epoch > other.Leader.Epoch
	case (p.Err == nil) != (other.Err == nil):
		return p.Err == nil
	}
	return p.InSync < other.InSync
}

// EndOffsets reads the high watermarks of the topics' partitions from their leaders, which reject the
// request unless they have the given leader epoch. The result is indexed by topic and partition. It
// has messages.NoOffset where the leader is unknown, returned an error, or did not respond before
// ctx ended.
func (s *Source) EndOffsets(ctx context.Context, topics []SourceTopic) map[string][]int64 {
	return s.listOffsets(ctx, topics, timestampLatest, 0)
}

// StableOffsets is like [Source.EndOffsets], but reads the last stable offsets.
func (s *Source) StableOffsets(ctx context.Context, topics []SourceTopic) map[string][]int64 {
	return s.listOffsets(ctx, topics, timestampLatest, 1)
}

// LogStarts is like [Source.EndOffsets], but reads the log start offsets.
func (s *Source) LogStarts(ctx context.Context, topics []SourceTopic) map[string][]int64 {
	return s.listOffsets(ctx, topics, timestampEarliest, 0)
}

// timestampEarliestLocal asks for the first offset that is not only in tiered storage (KIP-405).
const timestampEarliestLocal = -4

// LocalStarts is like [Source.LogStarts], but reads the first offsets on the brokers' own disks. A broker without
// tiered storage returns its log start or no offset.
func (s *Source) LocalStarts(ctx context.Context, topics []SourceTopic) map[string][]int64 {
	return s.listOffsets(ctx, topics, timestampEarliestLocal, 0)
}

// OffsetsAt is like [Source.EndOffsets], but reads the offset of the first record whose timestamp is not before at.
// That is messages.SourceOffsetMax if there is no such record.
func (s *Source) OffsetsAt(ctx context.Context, topics []SourceTopic, at time.Time) map[string][]int64 {
	return s.listOffsets(ctx, topics, at.UnixMilli(), 0)
}

func (s *Source) listOffsets(
	ctx context.Context, topics []SourceTopic, timestamp int64, isolation int8,
) map[string][]int64 {
	ends := make(map[string][]int64, len(topics))
	requests := map[messages.NodeID]*kmsg.ListOffsetsRequest{}
	for _, t := range topics {
		ends[t.Name] = slices.Repeat([]int64{messages.NoOffset}, len(t.Partitions))
		for i, p := range t.Partitions {
			if p.Err != nil || p.Leader.ID < 0 {
				continue
			}
			one := kmsg.NewListOffsetsRequestTopicPartition()
			one.Partition = int32(i)
			one.Timestamp = timestamp
			one.CurrentLeaderEpoch = p.Leader.Epoch
			one.MaxNumOffsets = 1
			req := requests[p.Leader.ID]
			if req == nil {
				req = kmsg.NewPtrListOffsetsRequest()
				req.ReplicaID = -1
				req.IsolationLevel = isolation
				requests[p.Leader.ID] = req
			}
			if len(req.Topics) == 0 || req.Topics[len(req.Topics)-1].Topic != t.Name {
				req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: t.Name})
			}
			last := &req.Topics[len(req.Topics)-1]
			last.Partitions = append(last.Partitions, one)
		}
	}
	askLeaders(ctx, s, requests, func(resp *kmsg.ListOffsetsResponse) { readEndOffsets(resp, ends, timestamp >= 0) })
	return ends
}

// askLeaders sends each broker its request, and passes the responses that arrive before ctx ends to use.
func askLeaders[Request kmsg.Request, Response kmsg.Response](
	ctx context.Context, s *Source, requests map[messages.NodeID]Request, use func(Response),
) {
	responses := make(chan kmsg.Response, len(requests)) // nil for a failure
	for leader, req := range requests {
		go func() { // nobody waits for it; see askInTurn
			resp, err := redialingBroker{s.client.Broker(int(leader))}.Request(ctx, req)
			if err != nil {
				s.client.ForceMetadataRefresh()
				resp = nil
			}
			responses <- resp
		}()
	}
	for range requests {
		select {
		case resp := <-responses:
			if resp, ok := resp.(Response); ok {
				use(resp)
			}
		case <-ctx.Done():
			return
		}
	}
}

func readEndOffsets(resp *kmsg.ListOffsetsResponse, ends map[string][]int64, byTime bool) {
	for _, t := range resp.Topics {
		topic := ends[t.Topic]
		for _, p := range t.Partitions {
			if byTime && p.Offset == messages.NoOffset && resp.Version > 0 {
				p.Offset = messages.SourceOffsetMax
			}
			isKnownPartition := p.Partition >= 0 && int(p.Partition) < len(topic)
			hasOffset := p.ErrorCode == 0 && p.Offset >= 0 && checkOffset("offset", p.Offset) == nil
			if isKnownPartition && hasOffset {
				topic[p.Partition] = p.Offset
			}
		}
	}
}
