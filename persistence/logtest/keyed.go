package logtest

import (
	"fmt"
	"math/rand/v2"

	"kagami/messages/batch"
)

// Keyed generates random batches for a compacted topic, with repeated keys, tombstones,
// transactions, idempotent producers and compression.
type Keyed struct {
	Now int64 // time of the next record, ms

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
func (s *Keyed) Batch(logEnd int64) []byte {
	if s.rng.IntN(15) == 0 {
		s.epoch++
	}
	if s.rng.IntN(12) == 0 {
		logEnd += int64(s.rng.IntN(5))
	}
	s.Now += int64(s.rng.IntN(20))
	pid := int64(1 + s.rng.IntN(3))
	if kind := s.rng.IntN(12); kind < 4 && s.open[pid] {
		return s.endTransaction(pid, kind > 1, logEnd)
	} else if kind == 4 && s.rng.IntN(8) == 0 {
		clear(s.seq)
		clear(s.open)
		return withOffsetAndEpoch(batch.MirrorPIDReset(s.epoch, s.Now, "source"), logEnd, s.epoch)
	}
	p := batch.Plain()
	p.BaseOffset, p.LeaderEpoch = logEnd, s.epoch
	n := 1 + s.rng.IntN(4)
	switch s.rng.IntN(3) {
	case 0:
		p.Attributes |= batch.AttrTransactional
		s.open[pid] = true
		p.ProducerID, p.ProducerEpoch, p.BaseSequence = pid, 0, s.reserveSequences(pid, n)
	case 1:
		pid += 10
		p.ProducerID, p.ProducerEpoch, p.BaseSequence = pid, 0, s.reserveSequences(pid, n)
	}
	recs := make([]batch.Record, n)
	for i := range recs {
		s.count++
		recs[i] = batch.Record{Timestamp: s.Now - int64(s.rng.IntN(6)), Key: fmt.Appendf(nil, "key %d", s.rng.IntN(12)), Value: fmt.Appendf(nil, "value %d", s.count)}
		if s.rng.IntN(5) == 0 {
			recs[i].Value = nil
		}
		if s.rng.IntN(6) == 0 {
			recs[i].Headers = []batch.RecordHeader{{Key: "h", Value: []byte("x")}}
		}
	}
	return s.varyEncoding(batch.Append(nil, p, recs...))
}

// EndAll returns a COMMIT or ABORT marker for every open transaction.
func (s *Keyed) EndAll(end int64) (out []byte) {
	for pid := int64(1); pid < 4; pid++ {
		if s.open[pid] {
			out = append(out, s.endTransaction(pid, s.rng.IntN(2) == 0, end)...)
			end++
		}
	}
	return out
}

func (s *Keyed) endTransaction(pid int64, commit bool, end int64) []byte {
	s.open[pid] = false
	if commit {
		return withOffsetAndEpoch(batch.CommitMarker(pid, 0, 1, s.Now), end, s.epoch)
	}
	return withOffsetAndEpoch(batch.AbortMarker(pid, 0, 1, s.Now), end, s.epoch)
}

func (s *Keyed) reserveSequences(pid int64, n int) int32 {
	at := s.seq[pid]
	s.seq[pid] += int32(n)
	return at
}

// varyEncoding randomly applies compression and LogAppendTime to a batch.
func (s *Keyed) varyEncoding(b []byte) []byte {
	if s.rng.IntN(6) == 0 {
		batch.SetLogAppendTime(b, s.Now)
	}
	codec := batch.Codec(max(s.rng.IntN(10)-5, 0))
	h, err := batch.ParseHeader(b)
	if err == nil && codec != batch.CodecNone {
		b, err = batch.Recompress(b, h, codec, batch.DefaultLevel(codec), 1<<20)
	}
	if err != nil {
		panic(err)
	}
	return b
}
