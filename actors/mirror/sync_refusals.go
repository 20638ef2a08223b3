package mirror

import (
	"errors"
	"fmt"

	"kagami/internal/protection"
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

// recordRefusal reports a risk if this cluster refused what a task tried to copy, and returns err. Only
// a success clears the risk, so that it outlasts a source outage.
func (s *syncer) recordRefusal(task SyncTask, err error) error {
	key := "refusal of " + task.String()
	if text := refusal(err); text != "" {
		s.findings.Set(key, protection.Finding{Kind: "sync-refused", Risk: true, Text: fmt.Sprintf("the sync of %s fails: %s", task, text)})
	} else if err == nil {
		s.findings.Set(key)
	}
	return err
}
