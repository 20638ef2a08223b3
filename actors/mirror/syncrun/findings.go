package syncrun

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"kagami/fsm/protection"
	"kagami/messages"
)

// Findings holds the risks and notes that a mirror's background tasks have found. It is safe for
// concurrent use.
type Findings struct{ byKey sync.Map }

// Set replaces the findings that are stored under key. The caller must not modify them afterwards.
func (b *Findings) Set(key string, findings ...protection.Finding) { b.byKey.Store(key, findings) }

// List returns all findings, ordered by key.
func (b *Findings) List() (out []protection.Finding) {
	all := map[string][]protection.Finding{}
	for k, v := range b.byKey.Range {
		key, _ := k.(string)
		all[key], _ = v.([]protection.Finding)
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		out = append(out, all[key]...)
	}
	return out
}

// Refusal returns the text of the first policy violation in err, such as an exceeded limit, or "" if
// there is none. Retries do not overcome such an error, so the mirror's status reports it. The text
// omits the errors around it, which may name groups that the reader of the status may not describe.
func Refusal(err error) string {
	if !errors.Is(err, messages.ErrPolicyViolation) {
		return ""
	}
	wrapped := []error{errors.Unwrap(err)}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		wrapped = joined.Unwrap()
	}
	for _, inner := range wrapped {
		if text := Refusal(inner); text != "" && text != messages.ErrPolicyViolation.Error() {
			return text
		}
	}
	return err.Error()
}

// RecordRefusal reports a risk if this cluster refused what a task tried to copy, and returns err. Only a success
// clears the risk. Otherwise it would disappear whenever the task fails for another reason, such as an outage of the
// source.
func (r *Run) RecordRefusal(task Task, err error) error {
	key := "refusal of " + task.String()
	if text := Refusal(err); text != "" {
		r.Findings.Set(key, protection.Finding{
			Kind: protection.KindSyncRefused,
			Risk: true,
			Text: fmt.Sprintf("the sync of %s fails: %s", task, text),
		})
	} else if err == nil {
		r.Findings.Set(key)
	}
	return err
}
