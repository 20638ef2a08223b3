package broker

import (
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/batch"
)

// Traffic holds client traffic totals since startup, like Kafka's BrokerTopicMetrics. It excludes
// records mirrored into this cluster.
type Traffic struct {
	BytesIn, MessagesIn int64 // bytes and records that clients produced successfully
	// Record bytes returned by Fetch and ShareFetch, including to clusters that mirror this one.
	BytesOut       int64
	Produce, Fetch int64 // number of Produce and Fetch requests
	FailedProduce  int64 // partition errors in Produce responses, including read-only errors
	FailedFetch    int64 // partition errors in Fetch responses
}

type traffic struct {
	bytesIn, messagesIn, bytesOut              atomic.Int64
	produce, fetch, failedProduce, failedFetch atomic.Int64
}

// Traffic returns the current totals. It is safe for concurrent use.
func (s *Server) Traffic() Traffic {
	t := &s.traffic
	return Traffic{
		BytesIn: t.bytesIn.Load(), MessagesIn: t.messagesIn.Load(), BytesOut: t.bytesOut.Load(),
		Produce: t.produce.Load(), Fetch: t.fetch.Load(),
		FailedProduce: t.failedProduce.Load(), FailedFetch: t.failedFetch.Load(),
	}
}

func (t *traffic) recordProduce(req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse) {
	t.produce.Add(1)
	var bytes, records, failed int64
	for i := range req.Topics {
		for j := range req.Topics[i].Partitions {
			if resp.Topics[i].Partitions[j].ErrorCode != 0 {
				failed++
				continue
			}
			b := req.Topics[i].Partitions[j].Records
			bytes += int64(len(b))
			if h, err := batch.ParseHeader(b); err == nil {
				records += int64(h.Records)
			}
		}
	}
	t.bytesIn.Add(bytes)
	t.messagesIn.Add(records)
	t.failedProduce.Add(failed)
}

func (t *traffic) recordFetch(f *fetchReply) {
	t.fetch.Add(1)
	t.bytesOut.Add(int64(f.recordBytes()))
	var failed int64
	for _, target := range f.targets {
		if target.code != 0 {
			failed++
		}
	}
	t.failedFetch.Add(failed)
}
