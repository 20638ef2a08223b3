package mirror

import (
	"errors"
	"fmt"
	"sync/atomic"

	"kagami/messages"
)

// refusal returns the text of the first policy violation in err, such as an exceeded limit, or "" if
// there is none. Retries do not overcome such an error, so the mirror's status reports it. The text
// omits the errors around it, which may name groups that the reader of the status may not describe.
func refusal(err error) string {
	if !errors.Is(err, messages.ErrPolicyViolation) {
		return ""
	}
	wrapped := []error{errors.Unwrap(err)}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		wrapped = joined.Unwrap()
	}
	for _, inner := range wrapped {
		if text := refusal(inner); text != "" && text != messages.ErrPolicyViolation.Error() {
			return text
		}
	}
	return err.Error()
}

// syncRefusals holds, by SyncTask, why this cluster refused what the task last tried to copy.
type syncRefusals [SyncACLs + 1]atomic.Pointer[string]

// record stores the outcome of a task and returns err. Only a success clears a refusal, so that it
// outlasts a source outage.
func (r *syncRefusals) record(task SyncTask, err error) error {
	if text := refusal(err); text != "" {
		r[task].Store(new(fmt.Sprintf("the sync of %s fails: %s", task, text)))
	} else if err == nil {
		r[task].Store(nil)
	}
	return err
}

// SyncRefusal says which limit or setting of this cluster keeps a mirror from copying configs, group
// offsets or ACLs. It returns "" if there is none, all topics are stopped, or this node is not the
// mirror's coordinator.
func (ms *Manager) SyncRefusal(mirror string) string {
	h := ms.findHandle(mirror)
	if h == nil {
		return ""
	}
	for task := range h.refusals {
		if text := h.refusals[task].Load(); text != nil {
			if _, syncing := ms.OffsetSyncAges()[mirror]; syncing {
				return *text
			}
		}
	}
	return ""
}
