package mirror

import (
	"kagami/fsm/source"
	"kagami/internal/protection"
	"kagami/persistence/metadata"
)

// Findings returns the risks and notes that the background tasks of a mirror have stored on this node.
// The names in them must not be modified.
func (ms *Manager) Findings(mirror string) []protection.Finding {
	if h := ms.findHandle(mirror); h != nil {
		return h.shared.Findings.List()
	}
	return nil
}

// AccessFindings returns the findings of [access.Sync.Findings]. Call it on the mirror's coordinator.
func (ms *Manager) AccessFindings(mirror string) []protection.Finding {
	if h := ms.findHandle(mirror); h != nil {
		return h.access.Findings(ms.config.Host.Image(), mirror)
	}
	return nil
}

// ComparingUsers reports whether missing users may be about to put the mirror at risk.
func (ms *Manager) ComparingUsers(mirror string) bool {
	h := ms.findHandle(mirror)
	return h != nil && h.access.ComparingUsers()
}

// TopicFindings calls [source.Local.Findings] for a mirror that this node coordinates.
func (ms *Manager) TopicFindings(image *metadata.Image, mirror string) (found []protection.Finding, pending bool) {
	local, err := source.NewLocal(image, mirror)
	if err != nil {
		return nil, true
	}
	h := ms.findHandle(mirror)
	if h == nil {
		return local.Findings(nil, nil)
	}
	return local.Findings(h.rounds.listing.Load(), h.view.Load().checked())
}
