package history

import (
	"encoding/json"
	"time"

	"kagami/messages"
)

// Kind is the type of an event. Its values appear in the output of --json.
type Kind = messages.AuditKind

// These are the kinds of events besides the changes in a [messages.AuditEvent].
const (
	KindTransition       Kind = "transition"    // a partition changed state, or failed again
	KindNote             Kind = "note"          // a partition's state is unchanged, but new details such as a truncation were recorded
	KindLastEpoch        Kind = "last-epoch"    // a failover recorded the last leader epoch mirrored from the source
	KindLastEpochDeleted Kind = "no-last-epoch" // the last mirror epoch was deleted with its topic
	KindPoint            Kind = "point"         // topics gained or lost their consistent point, or a failover used it
	KindTombstone        Kind = "forgotten"     // a tombstone deleted the mirror's states or epochs
	KindDamaged          Kind = "damaged"       // a record cannot be decoded
	KindCommand          Kind = "command"       // a request of an operator, whose changes follow
	KindOmitted          Kind = "omitted"       // changes were not recorded
)

// These are the values of Event.Log.
const (
	LogStates   = "states"
	LogMetadata = "metadata"
)

// timeFormat is RFC 3339 with milliseconds, UTC.
const timeFormat = "2006-01-02T15:04:05.000Z"

// Event is one entry in a mirror's history.
type Event struct {
	Millis int64 // record timestamp in Unix milliseconds
	Kind   Kind
	Log    string // the log to which the event was first written: LogStates or LogMetadata
	Offset int64  // offset of the event's record in the log that Log names

	Mirror    string
	Topic     string // empty for events about the mirror itself
	Partition int32  // -1 for events about a topic or the mirror

	From, To string // old and new state, or old and new leader
	Cause    string
	By       messages.Requester  // who wrote the record
	For      *messages.Requester // sender of the admin request that caused the transition; nil if unknown
	Attempt  int16               // how many times in a row the partition has failed
	// Last leader epoch mirrored from the source; NoEpoch unless Kind is KindLastEpoch.
	LastMirrorEpoch int32
	LeaderEpoch     int32 // the partition's leader epoch, or NoEpoch if unknown
	Truncation      *Truncation
	Removed         *messages.RemovedRecords
	Gap             *Gap
	Stop            *messages.StopRecord
	Error           string
	Configs         map[string]string // new values of the changed configs, with secrets hidden
	Detail          string
	Command         *Command // set for KindCommand, and for the transitions of a recovery

	progress *messages.Progress   // what Stop was computed from
	origin   *messages.AuditEvent // nil if Log is LogStates
	change   messages.AuditChange // the one of origin that the event shows
}

// Failed reports whether the event is a failure of a partition or a damaged record.
func (e Event) Failed() bool {
	return e.Kind == KindDamaged || (e.Kind == KindTransition && e.To == messages.StateFailed.String())
}

func (e Event) topicPartition() messages.TopicPartition {
	return messages.TopicPartition{Topic: e.Topic, Partition: e.Partition}
}

// Truncation describes the records that were removed from the end of a log.
type Truncation struct {
	Records      int64 `json:"records"` // number of records that this truncation removed
	Bytes        int64 `json:"bytes"`
	From         int64 `json:"from"` // the removed range is [From, To)
	To           int64 `json:"to"`
	TotalRecords int64 `json:"totalRecords"` // number of records removed by all of the partition's truncations so far
	TotalBytes   int64 `json:"totalBytes"`
}

// Gap is a range of offsets that the source deleted before they were mirrored.
type Gap struct {
	From int64  `json:"from"` // the missing offsets are [From, To)
	To   int64  `json:"to"`
	Time string `json:"time,omitempty"` // when the gap was detected
}

func newEvent(kind Kind, log, mirror string, millis, offset int64) Event {
	return Event{
		Kind: kind, Log: log, Mirror: mirror, Millis: millis, Offset: offset,
		Partition: -1, LastMirrorEpoch: messages.NoEpoch, LeaderEpoch: messages.NoEpoch,
	}
}

// FormatTime formats Unix milliseconds as RFC 3339 in UTC.
func FormatTime(millis int64) string { return time.UnixMilli(millis).UTC().Format(timeFormat) }

type requesterJSON struct {
	Principal string `json:"principal,omitempty"`
	ClientID  string `json:"clientId,omitempty"`
	Host      string `json:"host,omitempty"`
	RequestID string `json:"requestId,omitempty"`
}

func toRequesterJSON(r messages.Requester) *requesterJSON {
	return &requesterJSON{Principal: r.Principal, ClientID: r.ClientID, Host: r.Host, RequestID: r.RequestID}
}

type eventJSON struct {
	Time            string                   `json:"time"`
	Event           Kind                     `json:"event"`
	Mirror          string                   `json:"mirror"`
	Topic           string                   `json:"topic,omitempty"`
	Partition       *int32                   `json:"partition,omitempty"`
	From            string                   `json:"from,omitempty"`
	To              string                   `json:"to,omitempty"`
	Cause           string                   `json:"cause,omitempty"`
	By              *requesterJSON           `json:"by,omitempty"`
	For             *requesterJSON           `json:"for,omitempty"`
	Attempt         int16                    `json:"attempt,omitempty"`
	LastMirrorEpoch *int32                   `json:"lastMirrorEpoch,omitempty"`
	LeaderEpoch     *int32                   `json:"leaderEpoch,omitempty"`
	Truncation      *Truncation              `json:"cut,omitempty"`
	Removed         *messages.RemovedRecords `json:"removed,omitempty"`
	Gap             *Gap                     `json:"gap,omitempty"`
	Stop            *messages.StopRecord     `json:"stop,omitempty"`
	Error           string                   `json:"error,omitempty"`
	Configs         map[string]string        `json:"configs,omitempty"`
	Detail          string                   `json:"detail,omitempty"`
	*Command
	Log    string `json:"log"`
	Offset int64  `json:"offset"`
}

// MarshalJSON encodes the event for --json, omitting fields that do not apply.
func (e Event) MarshalJSON() ([]byte, error) {
	out := eventJSON{
		Time: FormatTime(e.Millis), Event: e.Kind, Mirror: e.Mirror, Topic: e.Topic, From: e.From,
		To: e.To, Cause: e.Cause,
		Attempt: e.Attempt, Truncation: e.Truncation, Gap: e.Gap, Stop: e.Stop, Error: e.Error, Configs: e.Configs,
		Detail: e.Detail, Log: e.Log, Offset: e.Offset,
		Command: e.Command, Removed: e.Removed,
	}
	if e.Partition >= 0 {
		out.Partition = &e.Partition
	}
	if e.LastMirrorEpoch != messages.NoEpoch {
		out.LastMirrorEpoch = &e.LastMirrorEpoch
	}
	if e.LeaderEpoch != messages.NoEpoch {
		out.LeaderEpoch = &e.LeaderEpoch
	}
	if e.By != (messages.Requester{}) {
		out.By = toRequesterJSON(e.By)
	}
	if e.For != nil {
		out.For = toRequesterJSON(*e.For)
	}
	return json.Marshal(out)
}
