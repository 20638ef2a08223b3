package messages

import "fmt"

// Requester identifies the origin of a request, for authorization and the audit trail. It contains
// no secrets.
type Requester struct {
	Principal string // "User:ANONYMOUS" without authentication, "User:node-<id>" for a node itself
	ClientID  string
	Host      string // client address without the port
	RequestID string // unique for each request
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

// NodeRequester identifies a node as the sender of a command that no client has asked for.
func NodeRequester(node NodeID, request string) Requester {
	return Requester{Principal: fmt.Sprintf("User:node-%d", node), ClientID: "kagami", RequestID: request}
}
