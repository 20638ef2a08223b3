package batch

import (
	"encoding/hex"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

// Rebuild preserves the retained records and the batch's offset range for every codec, with and
// without a delete horizon.
func TestRebuildPreservesRecordsAndOffsetRange(t *testing.T) {
	props := Plain()
	props.BaseOffset = 100
	props.LeaderEpoch = 7
	props.Attributes = AttrTransactional
	props.ProducerID = 9
	props.ProducerEpoch = 1
	props.BaseSequence = 40
	plain := Append(nil, props, sampleRecords()...)
	all := decodeAllRecords(t, plain)
	for name, codec := range map[string]Codec{
		"none": CodecNone, "gzip": CodecGzip, "snappy": CodecSnappy, "lz4": CodecLZ4, "zstd": CodecZstd,
	} {
		t.Run(name, func(t *testing.T) {
			h, err := ParseHeader(plain)
			require.NoError(t, err)
			b, err := Recompress(plain, h, codec, DefaultLevel(codec), 1<<20)
			require.NoError(t, err)
			require.NoError(t, CheckCRC(b))
			require.Empty(t, cmp.Diff(all, decodeAllRecords(t, b)))
			h, err = ParseHeader(b)
			require.NoError(t, err)
			require.Equal(t, codec, h.Codec())
			for _, horizon := range []int64{NoHorizon, 1_700_000_000_000} {
				got, err := Rebuild(h, all[1:2], horizon)
				require.NoError(t, err)
				require.NoError(t, CheckCRC(got))
				require.Empty(t, cmp.Diff(all[1:2], decodeAllRecords(t, got)))
				g, err := ParseHeader(got)
				require.NoError(t, err)
				at, ok := g.DeleteHorizon()
				require.Equal(t, horizon, at)
				require.Equal(t, horizon != NoHorizon, ok)
				want := h
				want.Length = g.Length
				want.CRC = g.CRC
				want.Records = 1
				want.BaseTimestamp = g.BaseTimestamp
				want.MaxTimestamp = 4000
				if ok {
					want.Attributes |= AttrDeleteHorizon
				}
				require.Equal(t, want, g)
			}
		})
	}
}

func TestRebuildKeepsLogAppendTime(t *testing.T) {
	b := Append(nil, Plain(), sampleRecords()...)
	SetLogAppendTime(b, 77)
	h, err := ParseHeader(b)
	require.NoError(t, err)
	got, err := Rebuild(h, decodeAllRecords(t, b)[:1], 500)
	require.NoError(t, err)
	rs := decodeAllRecords(t, got)
	require.Len(t, rs, 1)
	require.Equal(t, int64(77), rs[0].Timestamp)
}

func TestEmptiedKeepsOffsetsAndSequence(t *testing.T) {
	props := Plain()
	props.BaseOffset = 100
	props.LeaderEpoch = 7
	props.ProducerID = 9
	props.ProducerEpoch = 1
	props.BaseSequence = 40
	h, err := ParseHeader(Append(nil, props, sampleRecords()...))
	require.NoError(t, err)
	h.Attributes |= int16(CodecZstd) | AttrDeleteHorizon
	b := Emptied(h)
	require.NoError(t, CheckCRC(b))
	require.Empty(t, decodeAllRecords(t, b))
	g, err := ParseHeader(b)
	require.NoError(t, err)
	require.Equal(t, []int64{100, 102, 9000, 9000}, []int64{
		g.BaseOffset, g.LastOffset(), g.MaxTimestamp, g.BaseTimestamp,
	})
	require.Equal(t, int32(42), g.LastSequence())
	require.Zero(t, g.Attributes)
	require.Equal(t, "000000000000000a"+"00000031"+"00000003"+"02"+"19dc66c7"+"0000"+"00000004"+"0000000000000005"+
		"0000000000000005"+
		"ffffffffffffffff"+"ffff"+"ffffffff"+"00000000", hex.EncodeToString(Filler(10, 14, 3, 5)))
}
