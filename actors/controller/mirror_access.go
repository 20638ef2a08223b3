package controller

import (
	"fmt"
	"slices"
	"strings"

	"kagami/internal/config"
	"kagami/messages"
)

// restrictMirrorChange keeps a user without ALTER on the cluster from gaining, through a mirror,
// its stored secrets, the nodes' keys, or control over this cluster's ACLs and users. unprivileged is that
// user's principal, or empty for a user who has the permission. updated holds the configs after the
// change, and may be modified.
//
// The controller makes this decision, because only it sees every earlier change.
func (r resource) restrictMirrorChange(unprivileged string, updated map[string]string) error {
	given := func(key string) bool {
		return slices.ContainsFunc(r.change.Changes, func(ch messages.ConfigChange) bool { return ch.Name == key })
	}
	changed := func(key string) bool {
		before, had := r.old[key]
		current, has := updated[key]
		return had != has || before != current
	}
	if unprivileged == "" {
		if given(config.MirrorACLInclude) {
			delete(updated, config.MirrorACLBlockedBy)
		}
		return nil
	}
	// Every connection setting other than the client's own credentials decides who receives the
	// secrets or can read them on the network.
	var redirecting, kept []string
	credentials := map[string]string{}
	changes := map[string]string{}
	for _, key := range r.set.Names() {
		if changed(key) {
			changes[key] = updated[key]
		}
		switch credential := config.MirrorCredential(key); {
		case credential && given(key):
			credentials[key] = updated[key]
		case credential && updated[key] != "":
			kept = append(kept, key)
		case !credential && key != config.SSLKeystoreChain && config.ConnectionSetting(key) && changed(key):
			redirecting = append(redirecting, key)
		}
	}
	if err := config.CheckMayImportUsers(unprivileged, changes); err != nil {
		return err
	}
	importsUsers := config.MirrorValues(updated).Bool(config.MirrorUsersImport)
	otherSource := len(redirecting) > 0 ||
		(given(config.MirrorSourceClusterID) && changed(config.MirrorSourceClusterID))
	otherUsers := importsUsers && changed(config.MirrorUsersExclude)
	otherImports := otherUsers || changed(config.MirrorACLInclude) || changed(config.MirrorQuotasImport)
	if otherSource || otherImports {
		updated[config.MirrorACLBlockedBy] = unprivileged
	}
	switch {
	case len(redirecting) == 0:
		return config.CheckNoKeyFiles(unprivileged, credentials)
	case len(kept) > 0:
		return fmt.Errorf("%w: to change %s, %s needs ALTER on the cluster, or must set %s again in the same request",
			messages.ErrClusterNotAuthorized, strings.Join(redirecting, ", "), unprivileged, strings.Join(kept, ", "))
	default:
		return config.CheckNoKeyFiles(unprivileged, updated)
	}
}
