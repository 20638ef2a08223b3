package messages

// The types in this file are stored as JSON in the metadata log and in __mirror_state. See docs/design/audit.md.

import (
	"slices"
	"strings"
	"unicode"
)

// AuditEvent is an entry of a mirror's audit trail. It contains no secrets.
type AuditEvent struct {
	Mirror string `json:"-"`
	// ID is the event's offset in the metadata log.
	ID       int64 `json:"-"`
	AtMillis int64 `json:"atMs"` // Unix time
	// Key is set if the same fact may be recorded more than once. The audit shows a mirror's first event with each key.
	Key string    `json:"key,omitempty"`
	By  Requester `json:"by,omitzero"`

	// Action is empty unless the event is an operator's command. This field and the next four are what the controller
	// knows about that command, whatever the client says in By.Invocation.
	Action   AuditAction `json:"action,omitempty"`
	Options  []string    `json:"options,omitempty"`
	Accepted []string    `json:"accepted,omitempty"` // risks
	Refused  int         `json:"refused,omitempty"`  // how many of the request's items, such as topics
	// Destination is where the command makes topics writable, if it does.
	Destination *Destination `json:"destination,omitempty"`

	Changes []AuditChange `json:"changes,omitempty"`
	// Part counts the earlier events that have changes of the same request.
	Part    int `json:"part,omitempty"`
	Omitted int `json:"omitted,omitempty"` // how many further changes did not fit
}

// Destination is a cluster that takes over the writes of topics.
type Destination struct {
	ClusterID string `json:"clusterId"`
	Address   string `json:"address,omitempty"` // bootstrap servers; empty for the cluster that has the mirror
}

// AuditAction names what a request does to a mirror, after the command that usually sends it.
type AuditAction string

// The actions.
const (
	ActionCreate       AuditAction = "mirror create"
	ActionAlter        AuditAction = "mirror alter"
	ActionDelete       AuditAction = "mirror delete"
	ActionApply        AuditAction = "apply"
	ActionStart        AuditAction = "start"
	ActionStop         AuditAction = "stop"
	ActionPause        AuditAction = "pause"
	ActionResume       AuditAction = "resume"
	ActionRecover      AuditAction = "recover"
	ActionFailover     AuditAction = "failover"
	ActionRewind       AuditAction = "rewind"
	ActionUndo         AuditAction = "undo"
	ActionSwitchover   AuditAction = "switchover"
	ActionReverse      AuditAction = "reverse"
	ActionRetire       AuditAction = "retire"
	ActionWaive        AuditAction = "waive"
	ActionDrill        AuditAction = "drill"
	ActionTargetAdd    AuditAction = "target add"
	ActionTargetRemove AuditAction = "target remove"
	ActionReclaim      AuditAction = "reclaim"
	ActionTopicDelete  AuditAction = "topic delete"
	ActionRebuild      AuditAction = "cluster rebuild"
)

// AuditKind is the type of an [AuditChange].
type AuditKind string

// The changes of a mirror itself.
const (
	AuditCreated        AuditKind = "created"
	AuditConfigs        AuditKind = "configs"
	AuditDeleted        AuditKind = "deleted"
	AuditSourceLost     AuditKind = "source-lost"
	AuditSourceRegained AuditKind = "source-regained"
	AuditTarget         AuditKind = "target" // From and To are phases
	AuditReturn         AuditKind = "return" // From and To are steps, or phases once it is no longer fed
)

// The changes of a mirror's topics.
const (
	AuditStart           AuditKind = "start"
	AuditPause           AuditKind = "pause"
	AuditResume          AuditKind = "resume"
	AuditStop            AuditKind = "stop"
	AuditRetired         AuditKind = "retired"       // it is no longer expected to follow the source
	AuditLossless        AuditKind = "lossless"      // a switchover has found nothing on the source that it lacks
	AuditLossAccepted    AuditKind = "loss-accepted" // its rewind may finish although a log cannot reach the point
	AuditAdopted         AuditKind = "adopted"       // a new target has it already, and locks it
	AuditReplaced        AuditKind = "replaced"      // the target's own topic of that name may be quarantined and deleted
	AuditReturning       AuditKind = "returning"     // a new return includes it
	AuditHandover        AuditKind = "handover"      // To is its new [TargetStage]
	AuditReclaimed       AuditKind = "reclaimed"     // it had moved to another cluster, and is writable here again
	AuditQuarantined     AuditKind = "quarantined"   // its records go to the quarantine when it is removed
	AuditLeft            AuditKind = "left"          // it no longer belongs to the mirror
	AuditTopicDeleted    AuditKind = "topic-deleted"
	AuditTopicConfigs    AuditKind = "topic-configs"
	AuditPartitionsAdded AuditKind = "partitions"
	AuditLeader          AuditKind = "leader-changed" // From and To are empty if only the leader epoch has changed
)

// The changes of what a mirror has copied. Settings are quotas, group configs and SCRAM credentials.
const (
	AuditACLsCopied       AuditKind = "acls-copied"
	AuditACLsRemoved      AuditKind = "acls-removed"
	AuditACLsReleased     AuditKind = "acls-left" // they remain, but the mirror no longer manages them
	AuditACLsKept         AuditKind = "acls-kept" // the source has revoked them, but their applications run here
	AuditSettingsCopied   AuditKind = "settings-copied"
	AuditSettingsRemoved  AuditKind = "settings-gone"
	AuditSettingsReleased AuditKind = "settings-left"
)

// AuditChange is one thing that has happened to a mirror, a topic or a partition.
type AuditChange struct {
	Kind        AuditKind `json:"kind"`
	Topic       string    `json:"topic,omitempty"`
	Partition   *int32    `json:"partition,omitempty"`
	LeaderEpoch *int32    `json:"leaderEpoch,omitempty"`

	From    string            `json:"from,omitempty"`
	To      string            `json:"to,omitempty"`
	Detail  string            `json:"detail,omitempty"`
	Error   string            `json:"error,omitempty"`
	Configs map[string]string `json:"configs,omitempty"` // the new values, with secrets hidden

	// Partitions is how many partitions a start, pause, resume or stop applies to.
	Partitions int32 `json:"partitions,omitempty"`
	// Moves means that a stop makes the topic writable on the target instead of this cluster.
	Moves bool `json:"moves,omitempty"`
	// WasDeleted means that a stop is that of a topic whose [SourceDeletion] is settled.
	WasDeleted bool `json:"wasDeleted,omitempty"`
	// OfReturn tells the handover of a return from that of the standing target.
	OfReturn bool `json:"ofReturn,omitempty"`
	// LogStart is the log start offset that a partition had on a former source when it was compared.
	LogStart int64 `json:"logStart,omitempty"`
	// Removed is set for [AuditRemoved], in place of Topic and Partition.
	Removed *RemovedRecords `json:"removed,omitempty"`
	// Was is set if the change alters the topic's [Membership], and has the earlier one.
	Was *Membership `json:"was,omitempty"`
}

// Membership says how a topic belongs to a mirror. It is zero if the topic does not.
type Membership struct {
	Desired    Desired `json:"desired,omitempty"`
	Partitions int32   `json:"partitions,omitempty"`
	CreatedAt  int64   `json:"createdAt,omitempty"` // the metadata offset of the topic's creation
}

// Invocation is what a client says about the command for which it sends a request.
type Invocation struct {
	// ID is the same for all requests of one run of the command.
	ID       string   `json:"id,omitempty"`
	Command  string   `json:"command,omitempty"` // such as "target add"
	Options  []string `json:"options,omitempty"` // such as "--topics=orders"; never with a secret
	Accepted []string `json:"accepted,omitempty"`
}

// Sanitized returns a copy with only printable characters, at most 64 bytes in the ID and in the name, and at most 32
// entries of 256 bytes in each list.
func (v Invocation) Sanitized() Invocation {
	const nameBytesMax, entriesMax, entryBytesMax = 64, 32, 256
	inName := func(r rune) bool { return unicode.IsLower(r) || r == ' ' || r == '-' }
	list := func(entries []string) []string {
		entries = slices.Clone(entries[:min(len(entries), entriesMax)])
		for i, entry := range entries {
			entries[i] = Shorten(keepRunes(entry, unicode.IsPrint), entryBytesMax)
		}
		return entries
	}
	return Invocation{
		ID:       Shorten(keepRunes(v.ID, unicode.IsPrint), nameBytesMax),
		Command:  Shorten(strings.TrimSpace(keepRunes(v.Command, inName)), nameBytesMax),
		Options:  list(v.Options),
		Accepted: list(v.Accepted),
	}
}

func keepRunes(text string, keep func(rune) bool) string {
	return string(slices.DeleteFunc([]rune(text), func(r rune) bool { return !keep(r) }))
}

// Shorten limits text to bytesMax bytes, which must be at least 3. If it is longer, the result ends in "...".
func Shorten(text string, bytesMax int) string {
	const ellipsis = "..."
	if len(text) <= bytesMax {
		return text
	}
	return strings.ToValidUTF8(text[:bytesMax-len(ellipsis)], "") + ellipsis
}

// RecordAuditEvents adds events that are not changes of the metadata to the audit trail of a mirror, which need not
// exist any more. A missing AtMillis becomes the present, and By is stored as it is. The command fails with
// [ErrCoordinatorNotAvailable] while too many events wait for their copy.
type RecordAuditEvents struct {
	Mirror string
	Events []AuditEvent
}

// ReleaseAuditEvents drops a mirror's events from the metadata, because __mirror_state has them.
type ReleaseAuditEvents struct {
	Mirror  string
	Through int64 // the last ID
}

func (RecordAuditEvents) command()  {}
func (ReleaseAuditEvents) command() {}
