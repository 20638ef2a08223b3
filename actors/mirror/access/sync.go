// Package access copies what applications need to use a mirror's topics: ACLs, SCRAM users, client
// quotas and group configs. See docs/design/metadata-sync.md.
//
// A [Sync] holds what is remembered about one mirror, and a [Pass] reads the source once. The caller
// schedules the passes. No pass takes access from an application that has moved here (moved.go).
//
// The package also finds the reasons why an application could not start here. A pass stores what it has seen on the
// source, and [Sync.Findings] compares that with the current metadata. [Preview] does both without changing anything.
//
// A task returns nil once it has a result, even if that is only a finding about what the source denies. After an error,
// the previous observation stands.
package access

import (
	"context"
	"sync/atomic"
	"time"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch/kraft"
	"kagami/internal/config"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// Sync holds what the passes of one mirror share. It is safe for concurrent use.
type Sync struct {
	// FindTarget may be set before the first use. Without it, no mirror has a target.
	FindTarget FindTarget

	static  map[string]string
	secrets *secrets.Ring
	inUse   FindInUse
	// importTimeout leaves time to compare the users' names after a failed import.
	importTimeout time.Duration

	seen        atomic.Pointer[observation]
	judged      atomic.Pointer[judgement]
	credentials atomic.Pointer[kraft.CredentialReader] // nil while a pass uses it
}

// observation is what the passes have found out about the source. It is immutable. A part is nil until its task has a
// result.
type observation struct {
	own        string // the user with which the mirror logs in
	authorizes bool   // this cluster has an authorizer
	blocked    bool   // a pass has left something uncopied for lack of approval
	acls       *sourceAccess
	users      *sourceUsers
	settings   *sourceSettings
	// echoedSince has the time at which each of the source's copies of an ACL that was deleted here was first seen.
	echoedSince map[messages.ACL]time.Time
}

// FindInUse returns this cluster's groups and transactional IDs that one of the ACLs covers.
type FindInUse func(ctx context.Context, patterns []messages.ACL) (InUse, error)

// NewSync returns the state of a mirror that has had no pass. static holds the settings in the node's
// file. ring is nil if the node has no keys.
func NewSync(static map[string]string, ring *secrets.Ring, inUse FindInUse) *Sync {
	s := &Sync{static: static, secrets: ring, inUse: inUse, importTimeout: syncrun.TaskTimeout / 2}
	s.seen.Store(&observation{})
	return s
}

// Pass is one sync over one connection to the source.
type Pass struct {
	syncrun.Run
	state      *Sync
	authorizes bool
}

// Begin starts a pass. authorizes means that this cluster has an authorizer.
func (s *Sync) Begin(run syncrun.Run, authorizes bool) *Pass {
	return &Pass{Run: run, state: s, authorizes: authorizes}
}

// observe replaces the observation with a copy that change has updated.
func (s *Pass) observe(change func(*observation)) {
	next := *s.state.seen.Load()
	next.own = s.Login.Auth.User
	next.authorizes = s.authorizes
	change(&next)
	s.state.seen.Store(&next)
}

// isApproved reports whether a mirror may change who can do what on this cluster. If not, that becomes a finding.
func (s *Pass) isApproved(mi *metadata.Mirror) bool {
	if config.CheckApproved(mi.Configs) == nil {
		return true
	}
	s.observe(func(o *observation) { o.blocked = true })
	return false
}
