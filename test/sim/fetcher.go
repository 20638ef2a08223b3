package sim

import (
	"kagami/fetch"
	"kagami/fsm"
	"kagami/messages"
	"kagami/messages/batch"
)

const (
	fetchMax               = 3       // The maximum number of records in a fetch response.
	batchLimit             = 1 << 20 // The maximum batch size in bytes. No simulated batch comes close.
	codeOffsetOutOfRange   = 1
	codeNotLeader          = 6
	codeFencedLeaderEpoch  = 74
	codeUnknownLeaderEpoch = 75
)

// fetcher is the fetch state of one partition. The production function [fetch.Decide] decides what
// to do with each response.
type fetcher struct {
	work        uint32
	sourceEpoch int32
	broker      int
	succeeded   bool
	inFlight    bool // A request or the append of its response is in flight.
	removed     bool
}

type fetchResponse struct {
	offset  int
	reply   fetch.PartitionResponse
	records []record
}

func (n *node) startFetcher(p int, o fsm.Fetch, fault bool) fsm.Input {
	switch {
	case !n.holdsClaim(p) || fault:
		return fsm.Failed{Work: o.Work, Cause: fsm.CauseInternal, Text: "not leader"}
	case n.c.link != linkUp:
		return fsm.Failed{Work: o.Work, Cause: fsm.CauseConnection, Text: "leader unknown"}
	}
	n.removeFetcher(p)
	n.c.replicas[p].setMode(messages.ModeMirroring)
	t := n.c.source.image[p]
	n.parts[p].fetcher = &fetcher{work: o.Work, sourceEpoch: t.epoch, broker: t.leader}
	return nil
}

// removeFetcher removes the fetcher of partition p. Batches that the fetcher has received but not
// appended yet are discarded.
func (n *node) removeFetcher(p int) {
	if f := n.parts[p].fetcher; f != nil {
		f.removed = true
		n.parts[p].fetcher = nil
	}
}

// sendFetch sends a fetch request for partition p. It returns false if the partition has no
// fetcher, a request is already in flight, or the source is unreachable.
func (n *node) sendFetch(p int) bool {
	f := n.parts[p].fetcher
	if f == nil || f.inFlight || n.c.link != linkUp {
		return false
	}
	f.inFlight = true
	rep := n.c.replicas[p]
	got := n.c.source.serveFetch(p, f, rep.end(), rep.latestEpoch())
	n.c.checkLogsMatch(n, p, got)
	n.c.w.schedule(&action{
		name: n.name + ":reply:" + topics[p], node: n, net: true,
		lost: func() { f.inFlight = false },
		run:  func(fault bool) { n.onFetchResponse(p, f, got, fault) },
	})
	return true
}

// serveFetch handles a fetch request as a source broker would.
func (c *cluster) serveFetch(p int, f *fetcher, offset int, lastEpoch int32) fetchResponse {
	rep := c.replicas[p]
	t := c.image[p]
	got := fetchResponse{offset: offset, reply: fetch.PartitionResponse{
		HighWatermark: int64(rep.end()), LogStart: int64(rep.start), DivergingEpoch: -1, DivergingEnd: -1,
		Leader: fetch.Leader{ID: messages.NoNode},
	}}
	r := &got.reply
	if c.hints {
		r.Leader = fetch.Leader{ID: messages.NodeID(t.leader), Epoch: t.epoch}
	}
	switch {
	case f.broker != t.leader || rep.node != t.leader:
		r.Code = codeNotLeader
		return got
	case f.sourceEpoch < t.epoch:
		r.Code = codeFencedLeaderEpoch
		return got
	case f.sourceEpoch > t.epoch:
		r.Code = codeUnknownLeaderEpoch
		return got
	}
	if epoch, end, differs := rep.findDivergingEpoch(lastEpoch, offset); differs {
		r.DivergingEpoch = epoch
		r.DivergingEnd = end
		return got
	}
	if offset < rep.start || offset > rep.end() {
		r.Code = codeOffsetOutOfRange
		return got
	}
	for i := offset; i < min(rep.end(), offset+fetchMax); i++ {
		b := rep.at(i)
		props := batch.Plain()
		props.BaseOffset = int64(i)
		props.LeaderEpoch = b.epoch
		r.Batches = batch.Append(r.Batches, props, batch.Record{})
		got.records = append(got.records, b)
	}
	return got
}

// findDivergingEpoch reports whether a fetcher whose log ends at offset, in lastEpoch, has diverged
// from this log. It also returns the DivergingEpoch values for the response (KIP-595).
func (r *replica) findDivergingEpoch(lastEpoch int32, offset int) (epoch int32, end int64, differs bool) {
	if lastEpoch < 0 || len(r.log) == 0 {
		return -1, -1, false
	}
	epoch, end, found := r.epochEnd(lastEpoch)
	if !found {
		epoch = lastEpoch
		end = int64(r.start)
	}
	return epoch, end, epoch < lastEpoch || end < int64(offset)
}

func (n *node) onFetchResponse(p int, f *fetcher, got fetchResponse, fault bool) {
	f.inFlight = false
	if f.removed {
		return
	}
	rep := n.c.replicas[p]
	if fault {
		n.stopFetcher(p, f, fsm.Failed{Work: f.work, Cause: fsm.CauseInternal, Text: "injected"})
		return
	}
	v := fetch.View{
		TopicPartition: topicOf(p), FetchOffset: int64(got.offset), SourceEpoch: f.sourceEpoch,
		SourceBroker: messages.NodeID(f.broker),
		Local: fetch.LocalState{
			LogStart: int64(rep.start), HighWatermark: int64(rep.end()), End: int64(rep.end()),
			LeaderEpoch: rep.claimed, LatestEpoch: rep.latestEpoch(),
		},
		BatchBytesMax: batchLimit,
	}
	d := fetch.Decide(v, got.reply, rep.epochEnd)
	switch d.Verdict {
	case fetch.VerdictDrop:
	case fetch.VerdictCode:
		n.onFetchError(p, f, got)
	case fetch.VerdictNewEpoch:
		f.sourceEpoch = got.reply.Leader.Epoch
	case fetch.VerdictMoved:
		n.removeFetcher(p)
		if pt := n.parts[p]; pt.core.State() == messages.StateMirroring {
			n.enqueueJob(p, fsm.Fetch{Work: f.work}, true)
		}
	case fetch.VerdictLeaderUnknown:
		n.stopFetcher(p, f, fsm.Failed{Work: f.work, Cause: fsm.CauseConnection, Text: "source leader unknown"})
	case fetch.VerdictTruncate:
		n.truncate(p, int(d.Offset))
	case fetch.VerdictAboveLocalEpoch:
		n.stopFetcher(p, f, fsm.EpochAhead{Work: f.work, BatchEpoch: d.Scan.MaxEpoch})
	case fetch.VerdictAboveSourceEpoch:
		n.stopFetcher(p, f, fsm.Failed{Work: f.work, Cause: fsm.CauseInternal, Text: "batch epoch above the source's"})
	case fetch.VerdictAppend:
		f.inFlight = true
		generation := rep.generation
		n.scheduleLocal("append:"+topics[p], func(fault bool) { n.appendFetched(p, f, got, d, generation, fault) })
	}
}

// stopFetcher removes the fetcher and reports the reason to the partition.
func (n *node) stopFetcher(p int, f *fetcher, in fsm.Input) {
	f.removed = true
	if n.parts[p].fetcher == f {
		n.parts[p].fetcher = nil
	}
	n.notify(p, in)
}

// appendFetched stores fetched batches and adopts the source's log start offset. It also bumps the
// local leader epoch if the epochs of the batches are about to overtake it.
func (n *node) appendFetched(p int, f *fetcher, got fetchResponse, d fetch.Decision, generation int64, fault bool) {
	f.inFlight = false
	rep := n.c.replicas[p]
	if f.removed {
		return
	}
	if fault {
		n.stopFetcher(p, f, fsm.Failed{Work: f.work, Cause: fsm.CauseInternal, Text: "disk"})
		return
	}
	if !n.holdsClaim(p) || rep.generation != generation || rep.end() != got.offset ||
		rep.mode != messages.ModeMirroring {
		return // The journal rejects the append, so the batches are fetched again.
	}
	if d.Scan.Batches > 0 {
		n.c.checkAppend(n, p)
		for _, b := range got.records[:d.Scan.Batches] {
			rep.append(b)
		}
	}
	if d.LogStart > int64(rep.start) {
		rep.raiseStart(int(d.LogStart))
	}
	if d.Near && n.c.link == linkUp {
		n.bumpEpochIfSourceIsNear(p)
	}
	if !f.succeeded {
		f.succeeded = true
		n.notify(p, fsm.Healthy{Work: f.work})
	}
}

// bumpEpochIfSourceIsNear bumps the local leader epoch if the source's epoch is about to overtake
// it.
func (n *node) bumpEpochIfSourceIsNear(p int) {
	sourceEpoch := n.c.source.image[p].epoch
	if sourceEpoch <= n.c.replicas[p].claimed-fsm.BumpThreshold {
		return
	}
	if minEpoch, err := fsm.BumpTarget(sourceEpoch); err == nil && n.c.image[p].epoch <= minEpoch {
		n.c.bumpLeaderEpoch(p, minEpoch)
	}
}

func (n *node) truncate(p, offset int) {
	if n.holdsClaim(p) && n.c.replicas[p].mode != messages.ModeWritable {
		if truncation := n.c.truncate(p, offset); truncation.To > truncation.From {
			n.notify(p, fsm.LossObserved{Truncation: truncation})
		}
	}
}

// onFetchError handles OFFSET_OUT_OF_RANGE by skipping ahead to the source's log start or
// truncating to the source's log end. It ignores other errors, so the fetch is retried.
func (n *node) onFetchError(p int, f *fetcher, got fetchResponse) {
	rep := n.c.replicas[p]
	src := n.c.source.replicas[p]
	if got.reply.Code != codeOffsetOutOfRange || n.c.link != linkUp || got.offset != rep.end() {
		return
	}
	switch {
	case got.offset < src.start:
		if !n.holdsClaim(p) || rep.mode == messages.ModeWritable {
			return
		}
		fresh := rep.end() == 0 && rep.start == 0
		n.c.checkAppend(n, p)
		rep.restartAt(src.start)
		n.c.w.recordEvent("%s %s: log restarts at %d", n.c.name, topics[p], src.start)
		if !fresh {
			n.notify(p, fsm.LossObserved{Gap: fsm.Gap{From: int64(got.offset), To: int64(src.start), AtMillis: 1}})
			n.c.audits[p].gaps++
		}
	case got.offset > src.end():
		n.truncate(p, src.end())
	}
}
