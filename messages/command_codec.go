package messages

import (
	"bytes"
	"encoding/json"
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
		"ApplyMirror":          decodeCommand[ApplyMirror],
		"NoteInitialMirror":    decodeCommand[NoteInitialMirror],
		"DeleteMirror":         decodeCommand[DeleteMirror],
		"StartMirrorTopics":    decodeCommand[StartMirrorTopics],
		"StopMirrorTopics":     decodeCommand[StopMirrorTopics],
		"QuarantineTopics":     decodeCommand[QuarantineTopics],
		"PauseMirrorTopics":    decodeCommand[PauseMirrorTopics],
		"ResumeMirrorTopics":   decodeCommand[ResumeMirrorTopics],
		"UpdateMirrorState":    decodeCommand[UpdateMirrorState],
		"UpdateTopicStarts":    decodeCommand[UpdateTopicStarts],
		"UpdateOldSources":     decodeCommand[UpdateOldSources],
		"AddRewoundGroups":     decodeCommand[AddRewoundGroups],
		"UndoFailover":         decodeCommand[UndoFailover],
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
		"MirrorReturned":       decodeCommand[MirrorReturned],
		"StartTarget":          decodeCommand[StartTarget],
		"ChangeTarget":         decodeCommand[ChangeTarget],
		"ReverseMirror":        decodeCommand[ReverseMirror],
		"RecordAuditEvents":    decodeCommand[RecordAuditEvents],
		"ReleaseAuditEvents":   decodeCommand[ReleaseAuditEvents],
		"ReclaimTopics":        decodeCommand[ReclaimTopics],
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

// MarshalJSON returns the command's wire form.
func (f ForwardedCommand) MarshalJSON() ([]byte, error) {
	body, err := json.Marshal(f.Command)
	if err != nil {
		return nil, fmt.Errorf("encode command %T: %w", f.Command, err)
	}
	return json.Marshal(forwardedJSON{From: f.From, Who: f.Who, Name: reflect.TypeOf(f.Command).Name(), Command: body})
}

// UnmarshalJSON is the inverse of [ForwardedCommand.MarshalJSON]. An unknown command or field
// yields ErrUnsupportedVersion.
func (f *ForwardedCommand) UnmarshalJSON(b []byte) error {
	var raw forwardedJSON
	if err := strictDecoder(b).Decode(&raw); err != nil {
		return fmt.Errorf("decode forwarded command: %w: %w", ErrUnsupportedVersion, err)
	}
	decode := commandDecoders()[raw.Name]
	if decode == nil {
		return fmt.Errorf("decode forwarded command: %w: %q isn't known to this node", ErrUnsupportedVersion, raw.Name)
	}
	c, err := decode(strictDecoder(raw.Command))
	if err != nil {
		return fmt.Errorf("decode forwarded command %s: %w: %w", raw.Name, ErrUnsupportedVersion, err)
	}
	*f = ForwardedCommand{From: raw.From, Who: raw.Who, Command: c}
	return nil
}

func strictDecoder(b []byte) *json.Decoder {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	return d
}
