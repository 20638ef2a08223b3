package broker

import (
	"errors"
	"fmt"
	"reflect"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages/wire"
)

// The cost of a request estimates the memory, in bytes, for decoding it, handling it and building the
// response. Byte fields such as record batches cost nothing, because they are used in place.
const (
	requestCostMax = 128 << 20
	// itemCost is the cost of an array element or a tagged field.
	itemCost = 512
	// configListCost is added for an element that gets all configs of a resource in the response.
	configListCost = 5 << 10
	// stringByteCost is the cost of one byte of a string, which an error message may quote.
	stringByteCost = 8
	// tagBytesPerItem counts the contents of a tagged field, which can hold more tagged fields.
	tagBytesPerItem = 8
)

var errRequestTooLarge = errors.New("the request has too many elements or too much text")

// requestCost returns the cost of a request body without allocating, in time linear in its size. The
// error wraps errRequestTooLarge if the cost exceeds requestCostMax, and errFrameMalformed if the
// body is truncated.
func requestCost(a *api, version int16, clientID string, body []byte) (int, error) {
	s := scanRequest(a, version, clientID, body)
	switch {
	case s.cost > requestCostMax:
		return 0, fmt.Errorf("%w: handling it would take more than %d MiB; split it into smaller requests",
			errRequestTooLarge, requestCostMax>>20)
	case !s.r.Ok():
		return 0, fmt.Errorf("%w: %w", errFrameMalformed, s.r.Complete())
	}
	return int(s.cost), nil
}

func scanRequest(a *api, version int16, clientID string, body []byte) costScanner {
	l := a.layout(version)
	s := costScanner{
		r:             kbin.Reader{Src: body},
		flexible:      l.flexible,
		tagsAreArrays: a.key == wire.KeyListClusterMirrors,
	}
	if a.key == kmsg.DescribeConfigs.Int16() || a.key == kmsg.CreateTopics.Int16() {
		s.topLevelCost = configListCost
	}
	s.scanStruct(l.fields, int64(len(clientID)))
	return s
}

// costScanner adds up the cost of a request. It stops early once that exceeds requestCostMax.
type costScanner struct {
	r             kbin.Reader
	flexible      bool
	topLevelCost  int64 // added for each element of an array that is not inside another
	tagsAreArrays bool  // the elements of a tagged field can be shorter than tagBytesPerItem
	depth         int   // number of enclosing arrays
	items, cost   int64
}

func (s *costScanner) ok() bool { return s.r.Ok() && s.cost <= requestCostMax }

// scanStruct scans a struct that has text bytes of strings in addition to its fields. Its strings are
// charged again for every element inside it: a topic name is hashed for each of its partitions, and a
// group ID is written into the record of each offset.
func (s *costScanner) scanStruct(fields []fieldLayout, text int64) {
	before := s.items
	for i := range fields {
		text += s.scanField(&fields[i])
	}
	if s.ok() {
		s.cost += text * (s.items - before)
	}
	if !s.flexible {
		return
	}
	for n := s.r.Uvarint(); n > 0 && s.ok(); n-- {
		s.r.Uvarint()
		content := s.r.Span(int(s.r.Uvarint()))
		items := int64(len(content) / tagBytesPerItem)
		if s.tagsAreArrays {
			declared, _ := kbin.Uvarint(content)
			items = max(items, min(int64(declared), int64(len(content))))
		}
		s.cost += itemCost * (1 + items)
	}
}

// scanField scans one field and returns its length if it is a string.
func (s *costScanner) scanField(f *fieldLayout) (text int64) {
	switch f.kind {
	case fieldFixed:
		s.r.Span(f.size)
	case fieldString:
		text = int64(len(s.r.Span(s.length(f.kind))))
		s.cost += text * stringByteCost
	case fieldBytes:
		s.r.Span(s.length(f.kind))
	case fieldArray:
		s.scanArray(&f.fields[0])
	case fieldStruct:
		s.scanStruct(f.fields, 0)
	case fieldNullableStruct:
		if s.r.Int8() != -1 {
			s.scanStruct(f.fields, 0)
		}
	}
	return text
}

func (s *costScanner) scanArray(element *fieldLayout) {
	var n int64
	if s.flexible {
		n = int64(s.r.CompactArrayLen())
	} else {
		n = int64(s.r.ArrayLen())
	}
	n = max(n, 0) // null
	s.items = s.items + n
	s.cost = s.cost + n*itemCost
	if s.depth == 0 {
		s.cost += n * s.topLevelCost
	}
	s.depth++
	for ; n > 0 && s.ok(); n-- {
		s.scanField(element)
	}
	s.depth--
}

// length reads the length of a string or of bytes, and returns 0 for null.
func (s *costScanner) length(kind fieldKind) int {
	switch {
	case s.flexible:
		return max(0, int(s.r.Uvarint())-1)
	case kind == fieldString:
		return max(0, int(s.r.Int16()))
	default:
		return max(0, int(s.r.Int32()))
	}
}

// tooLargeResponse returns the response to a request that was not decoded. Many responses have error
// codes only inside their arrays, so each such array gets one nameless element.
func tooLargeResponse(req kmsg.Request, cause error) kmsg.Response {
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	setErrors(reflect.ValueOf(resp).Elem(), cause.Error())
	return resp
}

// setErrors sets every error code in the struct v to INVALID_REQUEST, and reports whether it has one.
func setErrors(v reflect.Value, message string) (found bool) {
	for i := range v.NumField() {
		switch f, name := v.Field(i), v.Type().Field(i).Name; {
		case name == "ErrorCode":
			f.SetInt(int64(kerr.InvalidRequest.Code))
			found = true
		case name == "ErrorMessage" && f.Kind() == reflect.Pointer:
			f.Set(reflect.ValueOf(&message))
		case f.Kind() == reflect.Slice && f.Type().Elem().Kind() == reflect.Struct:
			if one := reflect.MakeSlice(f.Type(), 1, 1); setErrors(one.Index(0), message) {
				f.Set(one)
				found = true
			}
		}
	}
	return found
}
