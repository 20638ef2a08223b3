package logtest

import (
	"fmt"
	"math/rand/v2"

	"kagami/messages/batch"
)

// Keyed generates random batches for a compacted topic, with repeated keys, tombstones,
// transactions, idempotent producers and compression.
type Keyed struct {
	Now int64 // the simulated time in milliseconds, from which record timestamps are derived

	rng   *rand.Rand
	epoch int32
	seq   map[int64]int32
	open  map[int64]bool
	count int
}

// NewKeyed returns a generator that draws from rng.
func NewKeyed(rng *rand.Rand) *Keyed {
	return &Keyed{Now: 1000, rng: rng, seq: map[int64]int32{}, open: map[int64]bool{}}
}

// Batch returns a random batch whose base offset is at least logEnd.
func (k *Keyed) Batch(logEnd int64) []byte {
	if k.rng.IntN(15) == 0 {
		k.epoch++
	}
	if k.rng.IntN(12) == 0 {
		logEnd += int64(k.rng.IntN(5))
	}
	k.Now += int64(k.rng.IntN(20))
	pid := int64(1 + k.rng.IntN(3))
	if kind := k.rng.IntN(12); kind < 4 && k.open[pid] {
		return k.endTransaction(pid, kind > 1, logEnd)
	} else if kind == 4 && k.rng.IntN(8) == 0 {
		clear(k.seq)
		clear(k.open)
		return withOffsetAndEpoch(batch.MirrorPIDReset(k.epoch, k.Now, "source"), logEnd, k.epoch)
	}
	p := batch.Plain()
	p.BaseOffset = logEnd
	p.LeaderEpoch = k.epoch
	n := 1 + k.rng.IntN(4)
	switch k.rng.IntN(3) {
	case 0:
		p.Attributes |= batch.AttrTransactional
		k.open[pid] = true
		p.ProducerID = pid
		p.ProducerEpoch = 0
		p.BaseSequence = k.reserveSequences(pid, n)
	case 1:
		pid += 10
		p.ProducerID = pid
		p.ProducerEpoch = 0
		p.BaseSequence = k.reserveSequences(pid, n)
	}
	recs := make([]batch.Record, n)
	for i := range recs {
		k.count++
		recs[i] = batch.Record{
			Timestamp: k.Now - int64(k.rng.IntN(6)),
			Key:       fmt.Appendf(nil, "key %d", k.rng.IntN(12)),
			Value:     fmt.Appendf(nil, "value %d", k.count),
		}
		if k.rng.IntN(5) == 0 {
			recs[i].Value = nil
		}
		if k.rng.IntN(6) == 0 {
			recs[i].Headers = []batch.RecordHeader{{Key: "h", Value: []byte("x")}}
		}
	}
	return k.varyEncoding(batch.Append(nil, p, recs...))
}

// EndAll returns a COMMIT or ABORT marker for every open transaction.
func (k *Keyed) EndAll(end int64) (out []byte) {
	for pid := int64(1); pid < 4; pid++ {
		if k.open[pid] {
			out = append(out, k.endTransaction(pid, k.rng.IntN(2) == 0, end)...)
			end++
		}
	}
	return out
}

func (k *Keyed) endTransaction(pid int64, commit bool, end int64) []byte {
	k.open[pid] = false
	if commit {
		return withOffsetAndEpoch(batch.CommitMarker(pid, 0, 1, k.Now), end, k.epoch)
	}
	return withOffsetAndEpoch(batch.AbortMarker(pid, 0, 1, k.Now), end, k.epoch)
}

func (k *Keyed) reserveSequences(pid int64, n int) int32 {
	at := k.seq[pid]
	k.seq[pid] += int32(n)
	return at
}

// varyEncoding randomly applies compression and LogAppendTime to a batch.
func (k *Keyed) varyEncoding(b []byte) []byte {
	if k.rng.IntN(6) == 0 {
		batch.SetLogAppendTime(b, k.Now)
	}
	codec := batch.Codec(max(k.rng.IntN(10)-5, 0))
	h, err := batch.ParseHeader(b)
	if err == nil && codec != batch.CodecNone {
		b, err = batch.Recompress(b, h, codec, batch.DefaultLevel(codec), 1<<20)
	}
	if err != nil {
		panic(err)
	}
	return b
}
