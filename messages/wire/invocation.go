package wire

import (
	"encoding/json"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// TagInvocation is a tagged field of the requests that change a mirror. It has a [messages.Invocation] as JSON.
const TagInvocation uint32 = 2001

// invocationBytesMax exceeds the size of every sanitized invocation.
const invocationBytesMax = 128 << 10

// SetInvocation adds v to req, if that is a request that can change a mirror.
func SetInvocation(req kmsg.Request, v messages.Invocation) {
	if tags := invocationTags(req); tags != nil {
		encoded, _ := json.Marshal(v.Sanitized()) // it has only strings
		tags.Set(TagInvocation, encoded)
	}
}

// InvocationOf returns the sanitized invocation of req. It returns nil if that is missing or malformed, which is no
// reason to refuse the request.
func InvocationOf(req kmsg.Request) *messages.Invocation {
	tags := invocationTags(req)
	if tags == nil {
		return nil
	}
	var found *messages.Invocation
	tags.Each(func(tag uint32, encoded []byte) {
		var v messages.Invocation
		if tag == TagInvocation && len(encoded) <= invocationBytesMax && json.Unmarshal(encoded, &v) == nil {
			found = new(v.Sanitized())
		}
	})
	return found
}

func invocationTags(req kmsg.Request) *kmsg.Tags {
	switch r := req.(type) {
	case *CreateClusterMirrorRequest:
		return &r.UnknownTags
	case *ApplyClusterMirrorRequest:
		return &r.UnknownTags
	case *DeleteClusterMirrorRequest:
		return &r.UnknownTags
	case *StartMirrorTopicsRequest:
		return &r.UnknownTags
	case *StopMirrorTopicsRequest:
		return &r.UnknownTags
	case *PauseMirrorTopicsRequest:
		return &r.UnknownTags
	case *ResumeMirrorTopicsRequest:
		return &r.UnknownTags
	case *ManageTargetRequest:
		return &r.UnknownTags
	case *ReadQuarantineRequest:
		return &r.UnknownTags
	case *DropQuarantineRequest:
		return &r.UnknownTags
	case *kmsg.IncrementalAlterConfigsRequest:
		return &r.UnknownTags
	}
	return nil
}
