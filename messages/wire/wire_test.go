package wire

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"sort"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/test/sample"
)

var update = flag.Bool("update", false, "rewrite golden files")

// The generated types must implement kgo's interfaces.
var (
	_ kmsg.Request             = (*StartMirrorTopicsRequest)(nil)
	_ kmsg.Response            = (*StartMirrorTopicsResponse)(nil)
	_ kmsg.SetThrottleResponse = (*StartMirrorTopicsResponse)(nil)
)

var equalTags = cmp.Comparer(func(a, b kmsg.Tags) bool {
	return string((&a).AppendEach(nil)) == string((&b).AppendEach(nil))
})

func messageNames() []string {
	var out []string
	for name := range allMessages() {
		out = append(out, name)
	}
	sort.Strings(out)
	return out
}

// fillFields sets every field to a distinct, non-default value.
func fillFields(v reflect.Value, n *int) {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			f := v.Type().Field(i)
			if f.Name == "UnknownTags" || f.Tag.Get("json") == "-" {
				continue
			}
			fillFields(v.Field(i), n)
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 2, 2))
		fillFields(v.Index(0), n)
		fillFields(v.Index(1), n)
	case reflect.Array:
		for i := range v.Len() {
			v.Index(i).SetUint(uint64(*n%100 + i))
		}
		*n++
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillFields(v.Elem(), n)
	case reflect.String:
		v.SetString(fmt.Sprintf("s%d", *n))
		*n++
	case reflect.Bool:
		v.SetBool(!v.Bool())
	case reflect.Uint8, reflect.Uint16:
		v.SetUint(uint64(*n % 100))
		*n++
	case reflect.Float64:
		v.SetFloat(float64(*n) + 0.5)
		*n++
	default:
		v.SetInt(int64(*n%100) + 1)
		*n++
	}
}

// versionsOf lists the versions of a message, from 0 to MaxVersion. It returns a single version for
// a message that has no MaxVersion method.
func versionsOf(c codec) []int16 {
	v, ok := c.(interface{ MaxVersion() int16 })
	if !ok {
		return []int16{0}
	}
	var out []int16
	for i := int16(0); i <= v.MaxVersion(); i++ {
		out = append(out, i)
	}
	return out
}

func setVersion(c codec, v int16) {
	if s, ok := c.(interface{ SetVersion(int16) }); ok {
		s.SetVersion(v)
	}
}

func filledMessage(name string, version int16) codec {
	c := allMessages()[name]
	setVersion(c, version)
	n := 1
	fillFields(reflect.ValueOf(c).Elem(), &n)
	return c
}

func goldenFile(name string, version int16) string {
	return filepath.Join("testdata", fmt.Sprintf("%s.v%d.hex", name, version))
}

func readGolden(tb testing.TB, name string, version int16) []byte {
	tb.Helper()
	text, err := os.ReadFile(goldenFile(name, version))
	require.NoError(tb, err, "run go test ./messages/wire -update and read the diff")
	b, err := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	require.NoError(tb, err)
	return b
}

// TestMessagesMatchGoldenBytes compares the encoding of every message version with its file in
// testdata, and decodes it again.
func TestMessagesMatchGoldenBytes(t *testing.T) {
	for _, name := range messageNames() {
		for _, version := range versionsOf(allMessages()[name]) {
			t.Run(fmt.Sprintf("%s/v%d", name, version), func(t *testing.T) {
				want := filledMessage(name, version)
				b := want.AppendTo(nil)
				if *update {
					var text strings.Builder
					for i := 0; i < len(b); i += 32 {
						fmt.Fprintln(&text, hex.EncodeToString(b[i:min(i+32, len(b))]))
					}
					require.NoError(t, os.WriteFile(goldenFile(name, version), []byte(text.String()), 0o600))
				}
				require.Equal(t, hex.EncodeToString(readGolden(t, name, version)), hex.EncodeToString(b))

				got := allMessages()[name]
				setVersion(got, version)
				require.NoError(t, got.ReadFrom(b))
				require.Equal(t, b, got.AppendTo(nil))
				if len(versionsOf(got)) == 1 {
					require.Empty(t, cmp.Diff(want, got, equalTags))
				}
			})
		}
	}
}

// Every decoder rejects truncated input, trailing bytes and a version above the newest one.
func TestDecodersRejectMalformedInput(t *testing.T) {
	for _, name := range messageNames() {
		t.Run(name, func(t *testing.T) {
			c := allMessages()[name]
			b := c.AppendTo(nil)
			require.NoError(t, allMessages()[name].ReadFrom(b), "defaults")

			versions := versionsOf(c)
			newest := versions[len(versions)-1]
			full := filledMessage(name, newest).AppendTo(nil)
			for n := range full {
				got := allMessages()[name]
				setVersion(got, newest)
				if err := got.ReadFrom(full[:n:n]); err == nil {
					t.Fatalf("first %d of %d bytes were accepted", n, len(full))
				}
			}
			got := allMessages()[name]
			require.ErrorIs(t, got.ReadFrom(append(slices.Clip(full), 0)), ErrMalformed)

			if s, ok := got.(interface{ SetVersion(int16) }); ok {
				s.SetVersion(newest + 1)
				// Encode with the unsupported version. A coordinator record stores its version in
				// its bytes, so decoding those bytes must fail.
				next := got.AppendTo(nil)
				if _, isValue := got.(interface{ IsFlexible() bool }); isValue {
					require.ErrorIs(t, got.ReadFrom(next), ErrVersion)
				}
			}
		})
	}
}

func TestForgedLengthsCannotForceLargeAllocations(t *testing.T) {
	huge := [][]byte{
		{0xff, 0xff, 0xff, 0xff, 0x0f}, // compact length 2^32-2
		{0x7f, 0xff, 0xff, 0xff},
		{0xff, 0xff, 0xff, 0xff},
		{0x80, 0x80, 0x80, 0x80, 0x80, 0x01},
	}
	var before, after runtime.MemStats
	for _, name := range messageNames() {
		for _, version := range versionsOf(allMessages()[name]) {
			full := filledMessage(name, version).AppendTo(nil)
			for pos := range full {
				for _, h := range sample.Values(huge) {
					b := append(append(append([]byte{}, full[:pos]...), h...), full[pos:]...)
					c := allMessages()[name]
					setVersion(c, version)
					_ = c.ReadFrom(b)
				}
			}
		}
	}
	// A long array of the smallest possible elements allocates the most memory per input byte.
	const size = 1 << 20
	b := append([]byte{0, 0, 0, 0, 0, 0, 0}, binary.AppendUvarint(nil, size+1)...)
	b = append(b, make([]byte, size*3)...)
	runtime.ReadMemStats(&before)
	_ = NewPtrReadMirrorStatesResponse().ReadFrom(b)
	runtime.ReadMemStats(&after)
	if got := after.TotalAlloc - before.TotalAlloc; got > 256*uint64(len(b)) {
		t.Errorf("%d bytes of input caused %d bytes of allocations", len(b), got)
	}
}

func TestBytesFieldsDistinguishNullFromEmpty(t *testing.T) {
	for _, flex := range []bool{true, false} {
		b := appendBytes(nil, []byte("ab"), flex)
		b = appendNullableBytes(b, nil, true, flex)
		b = appendNullableBytes(b, nil, false, flex)
		b = appendNullableBytes(b, []byte("c"), true, flex)
		r := reader{src: b}
		require.Equal(t, "ab", string(r.bytes(flex)))
		require.Nil(t, r.nullableBytes(true, flex))
		require.Equal(t, []byte{}, r.nullableBytes(true, flex))
		require.Equal(t, "c", string(r.nullableBytes(true, flex)))
		require.NoError(t, r.complete("x"))
	}
}

func TestUnknownTagsAreKept(t *testing.T) {
	m := NewPtrReadMirrorStatesResponse()
	p := NewReadMirrorStatesResponsePartitionStateData()
	p.PreviousState = 2
	p.RetryAttempt = 3
	p.WriteNumber = 9
	p.UnknownTags.Set(1, []byte("a known number: dropped"))
	p.UnknownTags.Set(500, []byte("between"))
	p.UnknownTags.Set(90000, []byte("after"))
	topic := NewReadMirrorStatesResponseTopicStates()
	topic.Partitions = append(topic.Partitions, p)
	m.Topics = append(m.Topics, topic)
	m.UnknownTags.Set(7, nil)
	b := m.AppendTo(nil)

	got := NewPtrReadMirrorStatesResponse()
	require.NoError(t, got.ReadFrom(b))
	require.Equal(t, b, got.AppendTo(nil))
	gp := got.Topics[0].Partitions[0]
	require.Equal(t, int8(2), gp.PreviousState)
	require.Equal(t, int16(3), gp.RetryAttempt)
	require.Equal(t, int64(9), gp.WriteNumber)
	require.Equal(t, 2, gp.UnknownTags.Len())

	falling := []byte{2, 5, 0, 4, 0} // tag 5 precedes tag 4, but tags must be ascending
	r := reader{src: falling}
	var tags kmsg.Tags
	r.unknownTags(&tags)
	require.ErrorIs(t, r.err, ErrMalformed)
}

func TestMirrorRecordEncodings(t *testing.T) {
	epochs := NewPtrLastMirrorEpochsValue()
	epochs.Topics = []LastMirrorEpochsValueTopicEpochs{{Name: "my-topic",
		Partitions: []LastMirrorEpochsValuePartitionEpoch{
			{PartitionIndex: 0, LastMirrorEpoch: 5}, {PartitionIndex: 1, LastMirrorEpoch: 7},
		}}}
	state := func(s, previous int8, retry int16) *MirrorPartitionStateValue {
		v := NewPtrMirrorPartitionStateValue()
		v.TopicName = "my-topic"
		v.State = s
		v.PreviousState = previous
		v.RetryAttempt = retry
		return v
	}
	for name, tc := range map[string]struct {
		value codec
		size  int
		want  string
	}{
		"type 1 key": {
			&LastMirrorEpochsKey{MirrorName: "my-mirror"}, 13, "00 01 00 09 6d 79 2d 6d 69 72 72 6f 72",
		},
		"type 1 value": {
			epochs, 33,
			"00 00 02 09 6d 79 2d 74 6f 70 69 63 03 00 00 00 00 00 00 00 05 00 00 00 00 01 00 00 00 07 00 00 00",
		},
		"type 2 key": {
			&MirrorPartitionStateKey{MirrorName: "my-mirror"}, 13, "00 02 00 09 6d 79 2d 6d 69 72 72 6f 72",
		},
		"type 2 MIRRORING": {state(2, 16, 0), 20, "00 00 09 6d 79 2d 74 6f 70 69 63 00 00 00 00 02 10 00 00 00"},
		"type 2 FAILED":    {state(7, 2, 1), 20, "00 00 09 6d 79 2d 74 6f 70 69 63 00 00 00 00 07 02 00 01 00"},
		"MIRROR_PID_RESET": {
			&MirrorPidReset{SourceClusterID: "lBq12jYZRp-9wF3M9MPopg"}, 26,
			"00 00 17 6c 42 71 31 32 6a 59 5a 52 70 2d 39 77 46 33 4d 39 4d 50 6f 70 67 00",
		},
	} {
		t.Run(name, func(t *testing.T) {
			want, err := hex.DecodeString(strings.ReplaceAll(tc.want, " ", ""))
			require.NoError(t, err)
			require.Len(t, want, tc.size)
			require.Equal(t, want, tc.value.AppendTo(nil))
			got := reflect.New(reflect.TypeOf(tc.value).Elem()).Interface().(codec)
			require.NoError(t, got.ReadFrom(want))
			require.Empty(t, cmp.Diff(tc.value, got, equalTags))
		})
	}
}

// TestMessagesMatchHandWrittenBytes compares with hand-written encodings, which are independent of
// the generator.
func TestMessagesMatchHandWrittenBytes(t *testing.T) {
	start := NewPtrStartMirrorTopicsRequest()
	start.MirrorName = "m"
	start.Topics = []StartMirrorTopicsRequestTopicData{{
		TopicID: messages.TopicID{15: 9}, TopicName: "t", NumPartitions: 3,
	}}
	start.IncludePatterns = []string{"t.*"}
	require.Equal(t, "02"+"6d"+ // MirrorName
		"02"+"00000000000000000000000000000009"+"0274"+"00000003"+"00"+ // Topics
		"02"+"04742e2a"+ // IncludePatterns
		"01"+"00", hex.EncodeToString(start.AppendTo(nil)))

	write := NewPtrWriteMirrorStatesRequest()
	p := NewWriteMirrorStatesRequestPartitionStateData()
	p.State = 2
	p.LeaderEpoch = 5
	p.WriteNumber = 6
	write.MirrorName = "m"
	write.Topics = []WriteMirrorStatesRequestTopicStates{{
		Name: "t", Partitions: []WriteMirrorStatesRequestPartitionStateData{p},
	}}
	require.Equal(t, "026d"+"02"+"0274"+"02"+"00000000"+"ffffffff"+"02"+
		"02"+"d00f"+"04"+"00000005"+"d10f"+"08"+"0000000000000006"+
		"00"+"01"+"00", hex.EncodeToString(write.AppendTo(nil)))

	null := NewPtrCreateClusterMirrorResponse()
	null.ErrorCode = CodeInvalidClusterMirrorName
	require.Equal(t, "00000000"+"0857"+"00"+"00", hex.EncodeToString(null.AppendTo(nil)))
}

func TestMetadataRecordFraming(t *testing.T) {
	for key := range int16(300) {
		rec := NewMetadataRecord(key)
		if rec == nil {
			continue
		}
		name := MetadataRecordName(key)
		rec = filledMessage(name, rec.MaxVersion()).(MetadataRecord)
		b := AppendMetadataRecord(nil, rec)
		got, err := ReadMetadataRecord(b)
		require.NoError(t, err, name)
		require.Empty(t, cmp.Diff(rec, got, equalTags), name)

		rec.SetVersion(rec.MaxVersion() + 1)
		_, err = ReadMetadataRecord(AppendMetadataRecord(nil, rec))
		require.ErrorIs(t, err, ErrVersion, name)
	}
	for name, tc := range map[string]struct {
		b    []byte
		want error
	}{
		"empty":          {nil, ErrMalformed},
		"next frame":     {[]byte{2, 2, 0, 0}, ErrVersion},
		"unknown type":   {[]byte{1, 0xff, 0x01, 0, 0}, ErrUnknownType},
		"type too large": {[]byte{1, 0xff, 0xff, 0xff, 0x0f, 0, 0}, ErrUnknownType},
	} {
		_, err := ReadMetadataRecord(tc.b)
		require.ErrorIs(t, err, tc.want, name)
	}
}

type maxVersions map[int16]int16

func (m maxVersions) SetMaxKeyVersion(k, v int16) { m[k] = v }

func TestEveryAPIKeyIsRegisteredAndUnusedByKafka(t *testing.T) {
	table := maxVersions{}
	RaiseMaxVersions(table)
	require.Len(t, table, 22)
	for _, key := range Keys() {
		req := RequestForKey(key)
		resp := ResponseForKey(key)
		require.NotEmpty(t, KeyName(key))
		require.Equal(t, "*wire."+KeyName(key)+"Request", fmt.Sprintf("%T", req))
		require.Equal(t, key, req.Key())
		require.Equal(t, key, resp.Key())
		require.Equal(t, fmt.Sprintf("%T", resp), fmt.Sprintf("%T", req.ResponseKind()))
		require.Equal(t, fmt.Sprintf("%T", req), fmt.Sprintf("%T", resp.RequestKind()))
		require.True(t, req.IsFlexible())
		require.Nil(t, kmsg.RequestForKey(key), "the key collides with a Kafka API")
	}
	require.Nil(t, RequestForKey(2097))
	require.Empty(t, KeyName(0))
}

func TestErrorCodesMapToNamesAndSentinels(t *testing.T) {
	require.NoError(t, ErrorForCode(0, "x"))
	for code := CodeReadOnlyTopic; code <= CodeInvalidClusterMirrorStates; code++ {
		err := ErrorForCode(code, "")
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, code, e.Code)
		require.Equal(t, e.Name, ErrorName(code))
		require.NotNil(t, errors.Unwrap(err))
		require.NotEqual(t, code, kerr.TypedErrorForCode(code).Code, "the code collides with a Kafka error")
	}
	require.ErrorIs(t, ErrorForCode(2137, "no such mirror"), messages.ErrUnknownMirror)
	require.EqualError(t, ErrorForCode(2137, "no such mirror"), "no such mirror")
	require.ErrorIs(t, ErrorForCode(42, ""), kerr.InvalidRequest)
	require.Equal(t, "INVALID_REQUEST", ErrorName(42))
	require.Equal(t, "NONE", ErrorName(0))
	require.Equal(t, "UNKNOWN_9999", ErrorName(9999))
}

// FuzzRequest checks that decoders never panic, and that a decoded message encodes to the same
// bytes again after being encoded and decoded once more.
func FuzzRequest(f *testing.F) {
	all := messageNames()
	for i, name := range all {
		for _, version := range versionsOf(allMessages()[name]) {
			f.Add(uint8(i), uint8(version), readGolden(f, name, version))
		}
	}
	f.Fuzz(func(t *testing.T, which, version uint8, b []byte) {
		name := all[int(which)%len(all)]
		c := allMessages()[name]
		setVersion(c, int16(version%5))
		_, _ = ReadMetadataRecord(b)
		if c.ReadFrom(b) != nil {
			return
		}
		once := c.AppendTo(nil)
		again := allMessages()[name]
		setVersion(again, int16(version%5))
		if err := again.ReadFrom(once); err != nil {
			t.Fatalf("%s doesn't decode its own encoding: %v\n%x\n%x", name, err, b, once)
		}
		if twice := again.AppendTo(nil); string(once) != string(twice) {
			t.Fatalf("%s: %x became %x", name, once, twice)
		}
	})
}

func TestRequestsReadNullAsEmpty(t *testing.T) {
	for _, req := range []codec{
		NewPtrCreateClusterMirrorRequest(), NewPtrStartMirrorTopicsRequest(), NewPtrStopMirrorTopicsRequest(),
		NewPtrDescribeClusterMirrorsRequest(), NewPtrPauseMirrorTopicsRequest(), NewPtrResumeMirrorTopicsRequest(),
		NewPtrRecoverMirrorTopicsRequest(), NewPtrDeleteClusterMirrorRequest(), NewPtrReadMirrorStatesRequest(),
		NewPtrWriteMirrorStatesRequest(), NewPtrBumpLeaderEpochsRequest(), NewPtrPlanMirrorStartRequest(),
	} {
		empty := req.AppendTo(nil)
		nulls := bytes.ReplaceAll(empty, []byte{1}, []byte{0}) // compact lengths: 1 is empty, 0 is null
		require.NotEqual(t, empty, nulls, "%T", req)
		require.NoError(t, req.ReadFrom(nulls))
		require.Equal(t, empty, req.AppendTo(nil), "%T", req)
	}
}
