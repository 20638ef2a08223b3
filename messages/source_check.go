package messages

// SourceCheck asks a node whether it can mirror from a source.
type SourceCheck struct {
	Mirror string
	// Configs, if set, are tested instead of the mirror's stored configs, and the mirror need not
	// exist. The two sets are never merged, because a caller could then have the stored passwords
	// sent to an address of its choice.
	Configs map[string]string
	// Topics holds the patterns of the topics to test. If it is empty, the mirror's topics and
	// patterns apply, or all topics if it has neither.
	Topics []string
	// ConnectionOnly skips the checks of permissions, topics and disk space.
	ConnectionOnly bool
	// MayDescribeCluster lets the findings name users, ACLs and other mirrors. The server sets it.
	MayDescribeCluster bool
}

// CheckStatus is the result of one check.
type CheckStatus string

// These are the values of CheckStatus. CheckWarning means that mirroring works, but may not do all
// that the operator expects. CheckNotRun has not passed, like CheckFailed.
const (
	CheckOK      CheckStatus = "ok"
	CheckWarning CheckStatus = "warning"
	CheckFailed  CheckStatus = "failed"
	CheckNotRun  CheckStatus = "not run"
)

// Finding is one result of a [SourceCheck].
type Finding struct {
	Check   string      `json:"check"`          // what was tested, such as "tls" or "disk"
	Kind    string      `json:"kind,omitempty"` // of the risk or note, as in "kagami status"
	Status  CheckStatus `json:"status"`
	Message string      `json:"message"`
	Fix     string      `json:"fix,omitempty"` // advice on how to solve the problem, unless Message has it
	// The arguments of "kagami waive" that accept this failure, if it can be waived.
	Waiver string `json:"waiver,omitempty"`
}
