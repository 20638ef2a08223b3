package fetch_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"kagami/fetch"
	"kagami/test/kafka/stub"
)

func TestDecideSelectsVerdictForEachFetchResponse(t *testing.T) {
	batchOf := func(base int64, epoch int32) []byte {
		return stub.Build(stub.Spec{Base: base, Epoch: epoch, Records: recordOfSize(3)})
	}
	join := func(bs ...[]byte) (out []byte) {
		for _, b := range bs {
			out = append(out, b...)
		}
		return out
	}
	local := fetch.LocalState{End: 10, HighWatermark: 10, LeaderEpoch: 20, LatestEpoch: 5}
	type short struct {
		Verdict  fetch.Verdict
		Offset   int64
		Batches  int
		Near     bool
		Fails    bool
		LogStart int64
	}
	none := fetch.PartitionResponse{
		HighWatermark: 10, LogStart: 0, DivergingEpoch: -1, DivergingEnd: -1, Leader: fetch.Leader{ID: -1, Epoch: -1},
	}
	with := func(f func(*fetch.PartitionResponse)) fetch.PartitionResponse { r := none; f(&r); return r }
	code := func(c int16, l fetch.Leader) fetch.PartitionResponse {
		return with(func(r *fetch.PartitionResponse) {
			r.Code = c
			r.Leader = l
		})
	}
	noLeader := fetch.Leader{ID: -1, Epoch: -1}
	for name, row := range map[string]struct {
		reply fetch.PartitionResponse
		view  func(*fetch.View)
		want  short
	}{
		"stale fetch offset": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 5) }),
			func(v *fetch.View) { v.FetchOffset = 8 }, short{Verdict: fetch.VerdictDrop},
		},
		"stale offset wins over error code": {
			code(6, noLeader), func(v *fetch.View) { v.FetchOffset = 8 }, short{Verdict: fetch.VerdictDrop},
		},
		"error code": {code(75, noLeader), nil, short{Verdict: fetch.VerdictCode, Offset: 10}},
		"error code wins over divergence": {
			with(func(r *fetch.PartitionResponse) {
				r.Code = 56
				r.DivergingEpoch = 1
				r.DivergingEnd = 3
			}), nil, short{Verdict: fetch.VerdictCode, Offset: 10},
		},
		"leader moved": {
			code(6, fetch.Leader{ID: 4, Epoch: 9}), nil, short{Verdict: fetch.VerdictMoved, Offset: 10},
		},
		"leader unknown": {
			code(74, noLeader), nil, short{Verdict: fetch.VerdictLeaderUnknown, Offset: 10},
		},
		"same leader with new epoch": {
			code(74, fetch.Leader{ID: 1, Epoch: 9}), nil, short{Verdict: fetch.VerdictNewEpoch, Offset: 10},
		},
		"same leader with same epoch": {
			code(6, fetch.Leader{ID: 1, Epoch: 6}), nil, short{Verdict: fetch.VerdictCode, Offset: 10},
		},
		"diverging epoch is longer locally": {with(func(r *fetch.PartitionResponse) {
			r.DivergingEpoch = 3
			r.DivergingEnd = 4
		}), nil, short{Verdict: fetch.VerdictTruncate, Offset: 4}},
		"diverging epoch is shorter locally": {
			with(func(r *fetch.PartitionResponse) {
				r.DivergingEpoch = 3
				r.DivergingEnd = 9
			}), nil, short{Verdict: fetch.VerdictTruncate, Offset: 7},
		},
		"diverging epoch predates local log": {with(func(r *fetch.PartitionResponse) {
			r.DivergingEpoch = 2
			r.DivergingEnd = 9
		}), nil, short{Verdict: fetch.VerdictTruncate}},
		"empty response": {none, nil, short{Verdict: fetch.VerdictAppend, LogStart: -1}},
		"offset gap is accepted": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(15, 5) }), nil,
			short{Verdict: fetch.VerdictAppend, Batches: 1, LogStart: -1},
		},
		"first batch spans the log end": {with(func(r *fetch.PartitionResponse) {
			r.Batches = stub.Build(stub.Spec{Base: 8, LastOffsetDelta: 4, Epoch: 5, Records: recordOfSize(3)})
		}), nil, short{Verdict: fetch.VerdictTruncate, Offset: 8}},
		"batch below the log end": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(9, 5) }), nil,
			short{Verdict: fetch.VerdictAppend, Fails: true, LogStart: -1},
		},
		"repeated offsets": {
			with(func(r *fetch.PartitionResponse) { r.Batches = join(batchOf(11, 5), batchOf(11, 5)) }), nil,
			short{Verdict: fetch.VerdictAppend, Batches: 1, Fails: true, LogStart: -1},
		},
		"partial last batch": {
			with(func(r *fetch.PartitionResponse) { r.Batches = join(batchOf(10, 5), batchOf(11, 5)[:40]) }), nil,
			short{Verdict: fetch.VerdictAppend, Batches: 1, LogStart: -1},
		},
		"magic 1": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 5); r.Batches[16] = 1 }), nil,
			short{Verdict: fetch.VerdictAppend, Fails: true, LogStart: -1},
		},
		"above local epoch rejects all batches": {
			with(func(r *fetch.PartitionResponse) { r.Batches = join(batchOf(10, 5), batchOf(11, 21)) }),
			func(v *fetch.View) { v.SourceEpoch = 30 },
			short{Verdict: fetch.VerdictAboveLocalEpoch, Batches: 2, LogStart: -1},
		},
		"local epoch is checked first": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 21) }), nil,
			short{Verdict: fetch.VerdictAboveLocalEpoch, Batches: 1, LogStart: -1},
		},
		"above source epoch": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 7) }), nil,
			short{Verdict: fetch.VerdictAboveSourceEpoch, Batches: 1, LogStart: -1},
		},
		"source epoch unknown": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 7) }),
			func(v *fetch.View) { v.SourceEpoch = -1 }, short{Verdict: fetch.VerdictAppend, Batches: 1, LogStart: -1},
		},
		"two below the local epoch is near": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 18) }),
			func(v *fetch.View) { v.SourceEpoch = 18 },
			short{Verdict: fetch.VerdictAppend, Batches: 1, Near: true, LogStart: -1},
		},
		"three below the local epoch is not near": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 17) }),
			func(v *fetch.View) { v.SourceEpoch = 17 }, short{Verdict: fetch.VerdictAppend, Batches: 1, LogStart: -1},
		},
		"epoch went back": {
			with(func(r *fetch.PartitionResponse) { r.Batches = batchOf(10, 4) }), nil,
			short{Verdict: fetch.VerdictTruncate, Offset: 7},
		},
		"log start advances": {
			with(func(r *fetch.PartitionResponse) { r.LogStart = 3 }), nil,
			short{Verdict: fetch.VerdictAppend, LogStart: 3},
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := fetch.View{
				TopicPartition: tp("t", 0), FetchOffset: 10, SourceEpoch: 6, SourceBroker: 1, Local: local,
				BatchBytesMax: 1 << 20,
			}
			if row.view != nil {
				row.view(&v)
			}
			// Locally, epoch 3 starts at offset 0 and epoch 5 at offset 7.
			d := fetch.Decide(v, row.reply, func(epoch int32) (int32, int64, bool) {
				switch {
				case epoch < 3:
					return -1, -1, false
				case epoch < 5:
					return 3, 7, true
				default:
					return 5, 10, true
				}
			})
			got := short{d.Verdict, d.Offset, d.Scan.Batches, d.Near, d.Fail != nil, d.LogStart}
			if diff := cmp.Diff(row.want, got); diff != "" {
				t.Error(diff)
			}
		})
	}
}
