// Package access copies what applications need to use a mirror's topics: ACLs, SCRAM users, client
// quotas and group configs. See docs/design/metadata-sync.md.
//
// A [Sync] holds what is remembered about one mirror, and a [Pass] reads the source once. The caller
// schedules the passes. No pass takes access from an application that has moved here (moved.go).
package access

import (
	"context"
	"sync/atomic"

	"kagami/actors/mirror/syncrun"
	"kagami/fetch/target"
	"kagami/internal/security/secrets"
	"kagami/messages"
)

// Sync holds what the passes of one mirror share. It is safe for concurrent use.
type Sync struct {
	static  map[string]string
	secrets *secrets.Ring
	inUse   FindInUse

	// comparing is set while the first comparison of users with a source that uses SASL is under way.
	comparing, compared atomic.Bool
	users               atomic.Pointer[SourceUsers]
	credentials         atomic.Pointer[target.CredentialReader] // nil while a pass uses it
}

// FindInUse returns this cluster's groups and transactional IDs that one of the ACLs covers.
type FindInUse func(ctx context.Context, patterns []messages.ACL) (InUse, error)

// NewSync returns the state of a mirror that has had no pass. static holds the settings in the node's
// file. ring is nil if the node has no keys.
func NewSync(static map[string]string, ring *secrets.Ring, inUse FindInUse) *Sync {
	return &Sync{static: static, secrets: ring, inUse: inUse}
}

// ComparingUsers reports whether missing users may be about to put the mirror at risk.
func (s *Sync) ComparingUsers() bool { return s.comparing.Load() }

// Pass is one sync over one connection to the source.
type Pass struct {
	syncrun.Run
	state      *Sync
	authorizes bool
}

// Begin starts a pass, which the caller must end. authorizes means that this cluster has an authorizer.
func (s *Sync) Begin(run syncrun.Run, authorizes bool) *Pass {
	s.comparing.Store(run.Login.Auth.Mechanism != "" && !s.compared.Load())
	return &Pass{Run: run, state: s, authorizes: authorizes}
}

// End ends the pass, whether or not all of its tasks have run.
func (s *Pass) End() { s.state.comparing.Store(false) }
