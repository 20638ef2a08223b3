package messages

import (
	"fmt"
	"strings"
)

// Requester identifies the origin of a request, for authorization and the audit trail. It contains
// no secrets.
type Requester struct {
	Principal string // "User:ANONYMOUS" without authentication, "User:node-<id>" for a node itself
	ClientID  string
	Host      string // client address without the port
	RequestID string // unique for each request
	// Invocation is nil unless the client has said for which command it sends the request.
	Invocation *Invocation `json:",omitempty"`
}

// IsUser reports whether the requester is known, and is not a node that acts by itself.
func (r Requester) IsUser() bool {
	return r.Principal != "" && (r.Host != "" || !strings.HasPrefix(r.Principal, "User:node-"))
}

// IsOperator reports whether the requester is a user, or a node that applies the mirrors that it was configured with.
func (r Requester) IsOperator() bool {
	return r.IsUser() || r.RequestID == MirrorsFileRequest || r.RequestID == MirrorFromRequest
}

// IsUncleanElection reports whether the request elects a leader that may lack records.
func (r Requester) IsUncleanElection() bool {
	return strings.HasPrefix(r.RequestID, "unclean-election")
}

// Log field keys that are shared by all packages.
const (
	FieldMirror    = "mirror"
	FieldTopic     = "topic"
	FieldPartition = "partition"
	FieldEpoch     = "leader_epoch"
	FieldOffset    = "offset"
	FieldState     = "state"
	FieldSource    = "source_broker"
	FieldPrincipal = "principal"
	FieldAttempt   = "attempt"
)

// MirrorsFileRequest is the request ID of the changes that a node makes for its mirrors file.
const MirrorsFileRequest = "mirrors-file"

// MirrorFromRequest is the request ID of the changes that a node makes for --mirror-from.
const MirrorFromRequest = "mirror-from"

// NodeRequester identifies a node as the sender of a command that no client has asked for.
func NodeRequester(node NodeID, request string) Requester {
	return Requester{Principal: fmt.Sprintf("User:node-%d", node), ClientID: "kagami", RequestID: request}
}
