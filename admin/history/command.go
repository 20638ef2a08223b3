package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kagami/fsm"
	"kagami/messages"
)

// Command is what is known about an operator's command.
type Command struct {
	// Name is what the client calls the command, or else its first request.
	Name string `json:"command"`
	// Requests says what the cluster has done for the command, whatever its name is.
	Requests      []messages.AuditAction `json:"requests"`
	Options       []string               `json:"options,omitempty"`
	AcceptedRisks []string               `json:"acceptedRisks,omitempty"`
	Destination   *messages.Destination  `json:"destination,omitempty"` // where it makes topics writable
	Refused       int                    `json:"refused,omitempty"`     // how many topics or other items
}

func commandOf(a *messages.AuditEvent) *Command {
	claim := cmp.Or(a.By.Invocation, &messages.Invocation{})
	// Where both know an option, the controller's value counts.
	claimed := slices.DeleteFunc(slices.Clone(claim.Options), func(option string) bool {
		name, _, _ := strings.Cut(option, "=")
		return slices.ContainsFunc(a.Options, func(known string) bool { return strings.HasPrefix(known+"=", name+"=") })
	})
	return &Command{
		Name: cmp.Or(claim.Command, string(a.Action)), Requests: []messages.AuditAction{a.Action},
		Options: union(a.Options, claimed), AcceptedRisks: union(a.Accepted, claim.Accepted),
		Destination: a.Destination, Refused: a.Refused,
	}
}

// recoveryOf returns the command behind a state record, or nil. A recovery changes no metadata, so it has no audit
// event.
func recoveryOf(e Event) *Command {
	if !e.By.IsUser() || !fsm.StoredCause(e.Cause).IsRecovery() {
		return nil
	}
	a := messages.AuditEvent{Action: messages.ActionRecover}
	if fsm.StoredCause(e.Cause).IsForced() {
		a.Accepted = []string{"force"}
	}
	return commandOf(&a)
}

// union returns the distinct elements of both lists, in order.
func union[T comparable](a, b []T) (out []T) {
	seen := map[T]bool{}
	for _, element := range slices.Concat(a, b) {
		if !seen[element] {
			seen[element] = true
			out = append(out, element)
		}
	}
	return out
}

// merge adds a further request of the same command.
func (c *Command) merge(next *Command) {
	c.Requests = union(c.Requests, next.Requests)
	c.Options = union(c.Options, next.Options)
	c.AcceptedRisks = union(c.AcceptedRisks, next.AcceptedRisks)
	c.Destination = cmp.Or(next.Destination, c.Destination)
	c.Refused += next.Refused
}

type field struct{ name, value string }

// fields returns what the command's name does not say.
func (c *Command) fields() []field {
	var requests []string
	for _, r := range c.Requests {
		requests = append(requests, string(r))
	}
	if slices.Equal(requests, []string{c.Name}) {
		requests = nil
	}
	var destination string
	if d := c.Destination; d != nil && d.Address != "" {
		destination = fmt.Sprintf("%s (cluster %s)", d.Address, d.ClusterID)
	}
	return slices.DeleteFunc([]field{
		{"destination", destination},
		{"requests", strings.Join(requests, ", ")},
		{"options", strings.Join(c.Options, " ")},
		{"accepted", strings.Join(c.AcceptedRisks, ", ")},
	}, func(f field) bool { return f.value == "" })
}

// commandKey is the same for the events of one command. It has the principal, so nobody can join another user's.
type commandKey struct {
	principal, invocation, name string
	// These identify a single request. Only a client's has a unique ID.
	request  string
	atMillis int64
}

// keyOf reports false if the event is not known to come from a command.
func keyOf(e Event) (commandKey, bool) {
	key := commandKey{principal: e.By.Principal}
	if v := e.By.Invocation; v != nil && v.ID != "" {
		key.invocation = v.ID
		key.name = v.Command
		return key, true
	}
	key.request = e.By.RequestID
	if e.origin == nil {
		return key, e.Command != nil
	}
	key.name = string(e.origin.Action)
	key.atMillis = e.Millis
	return key, e.origin.Action != ""
}

// addCommand makes the incident that of a command, or adds a request to it.
func (f *folding) addCommand(c *Command) {
	if f.Command == nil {
		f.Command = &Command{Name: c.Name}
		f.Title = c.Name + strings.TrimPrefix(f.Title, f.Name)
		f.Name = c.Name
	}
	if f.Severity == Routine {
		f.Severity = Notable
	}
	f.merge(c)
}

// describeCommand adds the outcome and the lines of the incident's command, if it has one.
func (f *folding) describeCommand(in *Incident) {
	if f.Command == nil {
		return
	}
	var line string
	if in.Outcome, line = f.outcome(); line != "" {
		in.Details = append(in.Details, Detail{Text: "outcome: " + line})
	}
	for _, field := range f.fields() {
		in.Details = append(in.Details, Detail{Text: field.name + ": " + field.value})
	}
}
