package plan

import (
	"slices"

	"kagami/messages"
)

// Survey is what the actors have observed. They fill every part whose inputs are available, so that the operator learns
// all refusals at once. Each error appears as its text, which is empty if there was none.
type Survey struct {
	Operation Operation
	Mirror    string
	Address   string // the target's bootstrap servers
	// User is the SASL user of all connections to the target, or empty if that is unknown.
	User string
	// SourceID is the cluster ID that the mirror's source has after the operation, or empty if that is unknown.
	SourceID string
	// Fed is the stored target in [Reconnect] and [Feed].
	Fed *messages.Target
	// HasAuthorizer and NoQuarantine describe this cluster.
	HasAuthorizer, NoQuarantine bool
	// LockOutWriters is the operator's consent to lock topics that clients still use.
	LockOutWriters bool

	Reversal  *Reversal
	Selection Selection
	Listeners []Listener
	Cluster   *Cluster // nil unless a broker has responded
	Guest     *Guest   // nil unless its listener has been tried
	Topics    []*Topic
	// Transactions has the IDs of the target's open transactions that include one of [Survey.IdleTopics].
	Transactions []string
	Groups       []Group
	Access       Access
	Users        Users

	Failures []Failure
	Skipped  []string // see [Survey.Skip]
}

// Failure is a part of the survey that has ended with an error.
type Failure struct {
	Check, Err    string
	ClusterDenied bool // the user lacks a permission on the cluster
}

// Skip notes checks that cannot run, because something that they need has been refused.
func (s *Survey) Skip(checks, needs string) { s.Skipped = append(s.Skipped, skipped(checks, needs)) }

func skipped(checks, needs string) string { return checks + ", for lack of " + needs }

// isExplained reports whether a failure only follows from permissions that have their own refusal.
func (s *Survey) isExplained(f Failure) bool {
	return f.ClusterDenied && s.Cluster != nil && len(s.Cluster.Denied) > 0
}

func (j *judge) failures() {
	for _, f := range j.Failures {
		if !j.isExplained(f) {
			j.addf(KindUnreadable, "%s", f.Err)
		}
	}
}

func (s *Survey) notChecked() []string {
	checks := slices.Clone(s.Skipped)
	for _, f := range s.Failures {
		if s.isExplained(f) {
			checks = append(checks, skipped(f.Check, "the permissions on the cluster"))
		}
	}
	if refused := s.topicsThat(func(t *Topic) bool { return !s.Admits(t) }); len(refused) > 0 {
		checks = append(checks, "the partitions and groups of the refused topics: "+messages.ShortList(refused))
	}
	return checks
}

// IsReturn reports whether the survey is about a new return or a running one.
func (s *Survey) IsReturn() bool {
	return s.Operation == Return || (s.Fed != nil && s.Fed.Return != nil)
}
