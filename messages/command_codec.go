package messages

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
)

// Commands are rare, so nodes exchange them as JSON. Type and field names are therefore part of
// the wire format. An older node rejects an unknown field instead of silently dropping it.

// commandDecoders maps the wire name of each command to its decoder.
func commandDecoders() map[string]func(d *json.Decoder) (Command, error) {
	return map[string]func(d *json.Decoder) (Command, error){
		"CreateTopics":         decodeCommand[CreateTopics],
		"DeleteTopics":         decodeCommand[DeleteTopics],
		"CreatePartitions":     decodeCommand[CreatePartitions],
		"AlterConfigs":         decodeCommand[AlterConfigs],
		"CreateMirror":         decodeCommand[CreateMirror],
		"DeleteMirror":         decodeCommand[DeleteMirror],
		"StartMirrorTopics":    decodeCommand[StartMirrorTopics],
		"StopMirrorTopics":     decodeCommand[StopMirrorTopics],
		"PauseMirrorTopics":    decodeCommand[PauseMirrorTopics],
		"ResumeMirrorTopics":   decodeCommand[ResumeMirrorTopics],
		"BumpLeaderEpochs":     decodeCommand[BumpLeaderEpochs],
		"AllocateProducerIDs":  decodeCommand[AllocateProducerIDs],
		"RegisterNode":         decodeCommand[RegisterNode],
		"UnregisterNode":       decodeCommand[UnregisterNode],
		"PlaceLeaders":         decodeCommand[PlaceLeaders],
		"AlterClientQuotas":    decodeCommand[AlterClientQuotas],
		"UpdateFeatures":       decodeCommand[UpdateFeatures],
		"ElectLeaders":         decodeCommand[ElectLeaders],
		"ReassignPartitions":   decodeCommand[ReassignPartitions],
		"AdvanceReassignments": decodeCommand[AdvanceReassignments],
		"CreateACLs":           decodeCommand[CreateACLs],
		"DeleteACLs":           decodeCommand[DeleteACLs],
		"FollowACLs":           decodeCommand[FollowACLs],
		"FollowSettings":       decodeCommand[FollowSettings],
		"AlterScram":           decodeCommand[AlterScram],
		"StartHandback":        decodeCommand[StartHandback],
		"ChangeHandback":       decodeCommand[ChangeHandback],
	}
}

func decodeCommand[T Command](d *json.Decoder) (Command, error) {
	var c T
	err := d.Decode(&c)
	return c, err
}

// ForwardedCommand is a command that another node sends to the controller.
type ForwardedCommand struct {
	From    NodeID // the forwarding node
	Who     Requester
	Command Command
}

type forwardedJSON struct {
	From    NodeID
	Who     Requester
	Name    string
	Command json.RawMessage
}

// Encode returns the command's wire form.
func (f ForwardedCommand) Encode() ([]byte, error) {
	body, err := json.Marshal(f.Command)
	if err != nil {
		return nil, fmt.Errorf("encode command %T: %w", f.Command, err)
	}
	return json.Marshal(forwardedJSON{From: f.From, Who: f.Who, Name: reflect.TypeOf(f.Command).Name(), Command: body})
}

// DecodeForwardedCommand is the inverse of [ForwardedCommand.Encode]. An unknown command or field
// yields ErrUnsupportedVersion.
func DecodeForwardedCommand(b []byte) (ForwardedCommand, error) {
	var raw forwardedJSON
	if err := strictDecoder(b).Decode(&raw); err != nil {
		return ForwardedCommand{}, fmt.Errorf("decode forwarded command: %w: %w", ErrUnsupportedVersion, err)
	}
	decode := commandDecoders()[raw.Name]
	if decode == nil {
		return ForwardedCommand{}, fmt.Errorf("decode forwarded command: %w: %q isn't known to this node", ErrUnsupportedVersion, raw.Name)
	}
	c, err := decode(strictDecoder(raw.Command))
	if err != nil {
		return ForwardedCommand{}, fmt.Errorf("decode forwarded command %s: %w: %w", raw.Name, ErrUnsupportedVersion, err)
	}
	return ForwardedCommand{From: raw.From, Who: raw.Who, Command: c}, nil
}

func strictDecoder(b []byte) *json.Decoder {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	return d
}

// wireErrors lists the sentinel errors that errors.Is still matches after an error has been sent to
// another node. They are identified by their text, which therefore must not change.
func wireErrors() []error {
	return []error{
		ErrUnknownTopicOrPartition, ErrUnknownTopicID, ErrInconsistentTopicID, ErrInvalidTopic, ErrTopicExists,
		ErrInvalidPartitions, ErrInvalidReplication, ErrInvalidAssignment, ErrNoReassignment, ErrInvalidConfig, ErrInvalidRequest, ErrInvalidRegex,
		ErrPolicyViolation, ErrUnsupportedVersion, ErrBrokerNotRegistered, ErrNotController, ErrNotCoordinator, ErrCoordinatorLoading,
		ErrCoordinatorNotAvailable, ErrNotLeader, ErrFencedLeaderEpoch, ErrUnknownLeaderEpoch, ErrTimedOut, ErrStorage,
		ErrThrottled, ErrSettingsChanged, ErrReadOnlyTopic, ErrInvalidMirrorName, ErrMirrorExists, ErrUnknownMirror,
		ErrTopicInMirror, ErrTopicNotInMirror, ErrAlreadyPaused, ErrNotPaused, ErrBeingStopped, ErrMirrorNotEmpty,
		ErrInvalidMirrorStates, ErrMirrorNotAuthorized, ErrTopicNotAuthorized, ErrClusterNotAuthorized,
		ErrFeatureUpdate, ErrInvalidUpdateVersion,
		ErrResourceNotFound, ErrDuplicateResource, ErrUnacceptableCredential, ErrUnsupportedSASL,
	}
}

// wireError is the JSON form of an error: its text and the texts of the sentinels that it wraps.
type wireError struct {
	Text string
	Is   []string
}

// remoteError is an error received from another node. errors.Is matches the sentinels that were
// sent with it.
type remoteError struct {
	text  string
	wraps []error
}

func (e *remoteError) Error() string { return e.text }

func (e *remoteError) Unwrap() []error { return e.wraps }

func encodeError(err error) *wireError {
	if err == nil {
		return nil
	}
	e := &wireError{Text: err.Error()}
	for _, s := range wireErrors() {
		if errors.Is(err, s) {
			e.Is = append(e.Is, s.Error())
		}
	}
	return e
}

func (e *wireError) decode() error {
	if e == nil {
		return nil
	}
	out := &remoteError{text: e.Text}
	for _, s := range wireErrors() {
		for _, name := range e.Is {
			if s.Error() == name {
				out.wraps = append(out.wraps, s)
			}
		}
	}
	return out
}

type itemJSON struct {
	Item
	Err *wireError
}

type outcomeJSON struct {
	Err    *wireError
	Items  []itemJSON
	Offset int64
}

// EncodeOutcome returns the wire form of an outcome.
func EncodeOutcome(o Outcome) ([]byte, error) {
	raw := outcomeJSON{Err: encodeError(o.Err), Offset: o.Offset, Items: make([]itemJSON, len(o.Items))}
	for i, item := range o.Items {
		raw.Items[i] = itemJSON{Item: item, Err: encodeError(item.Err)}
		raw.Items[i].Item.Err = nil
	}
	b, err := json.Marshal(raw)
	if err != nil {
		return nil, fmt.Errorf("encode outcome: %w", err)
	}
	return b, nil
}

// DecodeOutcome is the inverse of [EncodeOutcome].
func DecodeOutcome(b []byte) (Outcome, error) {
	var raw outcomeJSON
	if err := json.Unmarshal(b, &raw); err != nil {
		return Outcome{}, fmt.Errorf("decode outcome: %w", err)
	}
	o := Outcome{Err: raw.Err.decode(), Offset: raw.Offset}
	for _, item := range raw.Items {
		it := item.Item
		it.Err = item.Err.decode()
		o.Items = append(o.Items, it)
	}
	return o, nil
}
