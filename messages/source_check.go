package messages

// SourceCheck asks a node whether it can mirror from a source.
type SourceCheck struct {
	Mirror string
	// Configs are tested instead of the mirror's stored configs, and the mirror need not exist. They
	// are never combined with stored configs, which would send stored passwords to another address.
	Configs map[string]string
	// Topics holds the patterns of the topics to test. If it is empty, the mirror's topics and
	// patterns apply, or all topics if the mirror has neither.
	Topics []string
	// ConnectionOnly skips the checks of permissions, topics and disk space.
	ConnectionOnly bool
}

// CheckStatus is the result of one check.
type CheckStatus string

// A warning means that mirroring works, but may not do all that the operator expects.
const (
	CheckOK      CheckStatus = "ok"
	CheckWarning CheckStatus = "warning"
	CheckFailed  CheckStatus = "failed"
)

// Finding is one result of a [SourceCheck].
type Finding struct {
	Check   string      `json:"check"` // what was tested, such as "tls" or "disk"
	Status  CheckStatus `json:"status"`
	Message string      `json:"message"`
	Fix     string      `json:"fix,omitempty"` // empty if Status is CheckOK
}
