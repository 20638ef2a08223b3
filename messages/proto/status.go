package proto

import (
	"errors"
	"hash/fnv"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/messages"
	"kagami/messages/wire"
)

// NewStatus encodes an error for another node, and returns nil for nil. The error that [Status.Err]
// returns there has the same text, and:
//
//   - errors.Is matches every sentinel that err wraps, so it maps to the same Kafka error code. A
//     sentinel is identified by its text, which must therefore be unique and must not change.
//   - errors.As finds a [*messages.HoldError], and the code of a Kafka error as a [*wire.Error] and a
//     [*kerr.Error].
//
// Other error types and custom Is methods stay behind.
func NewStatus(err error) *Status {
	if err == nil {
		return nil
	}
	s := &Status{Message: err.Error()}
	s.add(err)
	slices.Sort(s.Wraps)
	s.Wraps = slices.Compact(s.Wraps)
	if e, ok := errors.AsType[*wire.Error](err); ok {
		s.KafkaCode = int32(e.Code)
	} else if e, ok := errors.AsType[*kerr.Error](err); ok {
		s.KafkaCode = int32(e.Code)
	}
	if e, ok := errors.AsType[*messages.HoldError](err); ok {
		s.Hold = string(e.Hold)
		s.HoldDetail = e.Detail
	}
	return s
}

// add records err and the errors that it wraps.
func (x *Status) add(err error) {
	if err == nil {
		return
	}
	x.Wraps = append(x.Wraps, hashText(err))
	switch e := err.(type) { //nolint:errorlint // visits each error of the tree
	case remoteError:
		x.Wraps = append(x.Wraps, e.status.GetWraps()...)
	case interface{ Unwrap() error }:
		x.add(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			x.add(inner)
		}
	}
}

func hashText(err error) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(err.Error())) // a hash never fails
	return h.Sum64()
}

// Err is the inverse of [NewStatus]. It returns nil for a nil or empty status.
func (x *Status) Err() error {
	if len(x.GetWraps()) == 0 {
		return nil
	}
	return remoteError{x}
}

// remoteError is an error that another node has sent.
type remoteError struct{ status *Status }

func (e remoteError) Error() string { return e.status.GetMessage() }

func (e remoteError) Is(target error) bool {
	return slices.Contains(e.status.GetWraps(), hashText(target))
}

func (e remoteError) Unwrap() (typed []error) {
	if code := e.status.GetKafkaCode(); code != 0 {
		typed = append(typed, wire.ErrorForCode(int16(code), e.Error()))
	}
	if hold := e.status.GetHold(); hold != "" {
		typed = append(typed, &messages.HoldError{Hold: messages.Hold(hold), Detail: e.status.GetHoldDetail()})
	}
	return typed
}
