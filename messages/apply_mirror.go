package messages

// ApplyMirror creates a mirror or replaces its configs with the declared ones. It never changes a
// topic. Topic discovery then starts the selected topics that do not exist locally.
type ApplyMirror struct {
	Name string
	// Configs holds all declared configs, including the topic patterns. A nil value keeps the stored
	// one, which must exist.
	Configs map[string]*string
	DryRun  bool
	// MustExist makes the command fail with [ErrUnknownMirror] instead of creating the mirror.
	MustExist bool
	// CreateOnce is set by a node that applies its own file. Such a command does not create a mirror
	// again after an operator has deleted it.
	CreateOnce   bool
	Unprivileged string // as in [AlterConfigs]
}

func (ApplyMirror) command() {}

// AppliedMirror is the result of [ApplyMirror]. It holds no secrets.
type AppliedMirror struct {
	Created bool         `json:"created"`
	Changes []ConfigDiff `json:"changes,omitempty"` // sorted by key
	Notes   []string     `json:"notes,omitempty"`   // differences from the declaration that were kept, and why
}

// ConfigDiff is a changed config. A value is nil if the config is not set, and [HiddenSecret] if it
// is a secret.
type ConfigDiff struct {
	Name string  `json:"name"`
	Old  *string `json:"old"`
	New  *string `json:"new"`
}

// HiddenSecret replaces a secret's value in a [ConfigDiff].
const HiddenSecret = "(secret)"
