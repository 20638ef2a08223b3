package config

import (
	"fmt"
	"strings"

	"kagami/internal/security/jaas"
	"kagami/messages"
)

// MirrorCredential reports whether a mirror config is a secret with which nodes authenticate to
// the source.
func MirrorCredential(key string) bool {
	switch key {
	case SASLJAAS, SSLKeystoreKey, SSLKeystorePassword, SSLKeyPassword:
		return true
	}
	return false
}

// CheckNoKeyFiles rejects mirror configs with which a user who lacks ALTER on the cluster would
// authenticate with a key on the nodes' disks, or with their AWS credentials. unprivileged is that
// user's principal, or empty for a user who has the permission. The error wraps
// messages.ErrClusterNotAuthorized.
func CheckNoKeyFiles(unprivileged string, mirror map[string]string) error {
	login, _ := jaas.Parse(mirror[SASLJAAS]) // an invalid entry is rejected with the other values
	if unprivileged != "" && strings.HasSuffix(login.Module, LoginModuleIAM) {
		return fmt.Errorf("%w: %s needs ALTER on the cluster to set up a connection with the AWS credentials of the nodes (%s)",
			messages.ErrClusterNotAuthorized, unprivileged, MechanismIAM)
	}
	if unprivileged == "" || mirror[SSLKeystoreLocation] == "" && login.Options["keyTab"] == "" && login.Options[SSLKeystoreLocation] == "" {
		return nil
	}
	return fmt.Errorf("%w: %s needs ALTER on the cluster to set up a connection with a key file of the nodes (%s or keyTab)",
		messages.ErrClusterNotAuthorized, unprivileged, SSLKeystoreLocation)
}

// CheckACLsMayBeCopied returns an error that names the remedy if [MirrorACLBlockedBy] is set.
func CheckACLsMayBeCopied(mirror map[string]string) error {
	if user := mirror[MirrorACLBlockedBy]; user != "" {
		return fmt.Errorf("the source's ACLs are not copied, because %s configured the mirror without ALTER on the cluster: a user with that permission must set %s", user, MirrorACLInclude)
	}
	return nil
}
