//go:build integration

package cli

import (
	"fmt"
	"math"
	"reflect"
	"regexp"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/batch"
	"kagami/test/kafka/proxy"
)

// falsification makes a source hostile. It replaces some of the numbers in its responses with one
// value that no honest source would send.
type falsification struct {
	fields *regexp.Regexp // names of the fields in kmsg's responses, or batchEpoch or batchOffset
	// The value is this far below the largest one of the field's type. If it is negative, it is the
	// value itself.
	distance int64

	falsified atomic.Bool  // set once a response has been changed
	refreshes atomic.Int32 // Metadata responses since then
}

// The fields of a record batch that its CRC does not cover.
const (
	batchEpoch  = "BatchLeaderEpoch"
	batchOffset = "BatchBaseOffset"
)

// newFalsification picks fields of which at least one is in every Metadata or Fetch response.
func newFalsification(r *randomRun) *falsification {
	fields := pickOne(r, "LeaderEpoch", "Epoch", batchEpoch, batchOffset, "HighWatermark", "LogStartOffset",
		"Offset|HighWatermark",
		"LastStableOffset", "ThrottleMillis", "SessionID", "Partition", "Leader|PreferredReadReplica", "Port")
	return &falsification{fields: regexp.MustCompile("(" + fields + ")$"), distance: pickOne[int64](r, 0, 11, 11, -2)}
}

func (f *falsification) String() string {
	if f.distance < 0 {
		return fmt.Sprintf("%d for %s", f.distance, f.fields)
	}
	return fmt.Sprintf("the maximum minus %d for %s", f.distance, f.fields)
}

// value returns the false value for a signed integer with the given number of bits.
func (f *falsification) value(bits int) int64 {
	if f.distance < 0 {
		return f.distance
	}
	return math.MaxInt64>>(64-bits) - f.distance
}

// checkDelivered returns nil once the mirror has received a false response and has gone on to
// refresh its metadata.
func (f *falsification) checkDelivered() error {
	if f.refreshes.Load() == 0 {
		return fmt.Errorf("no refresh has followed a false response (sent: %t)", f.falsified.Load())
	}
	return nil
}

// apply falsifies an encoded response. A nil falsification changes nothing.
func (f *falsification) apply(req proxy.RequestHeader, response []byte) []byte {
	key := kmsg.Key(req.Key)
	if f == nil || (key != kmsg.Metadata && key != kmsg.Fetch && key != kmsg.ListOffsets &&
		key != kmsg.OffsetForLeaderEpoch && key != kmsg.OffsetFetch) {
		return response
	}
	if key == kmsg.Metadata && f.falsified.Load() {
		f.refreshes.Add(1)
	}
	body := key.Response()
	body.SetVersion(req.Version)
	header := 4 // the correlation ID
	if body.IsFlexible() {
		header++ // no tagged fields
	}
	if err := body.ReadFrom(response[header:]); err != nil {
		panic(err)
	}
	f.replace("", reflect.ValueOf(body).Elem())
	return body.AppendTo(response[:header:header])
}

func (f *falsification) replace(name string, v reflect.Value) {
	switch {
	case name == "RecordBatches":
		f.replaceInBatches(v.Bytes())
	case v.Kind() == reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				f.replace(field.Name, value)
			}
		}
	case v.Kind() == reflect.Slice:
		for i := range v.Len() {
			f.replace(name, v.Index(i))
		}
	case v.CanInt() && f.fields.MatchString(name):
		v.SetInt(f.value(v.Type().Bits()))
		f.falsified.Store(true)
	}
}

func (f *falsification) replaceInBatches(batches []byte) {
	for {
		h, first, rest, err := batch.Next(batches)
		if err != nil {
			return
		}
		base := h.BaseOffset
		epoch := h.LeaderEpoch
		f.replace(batchOffset, reflect.ValueOf(&base).Elem())
		f.replace(batchEpoch, reflect.ValueOf(&epoch).Elem())
		batch.SetOffsetAndEpoch(first, base, epoch)
		batches = rest
	}
}
