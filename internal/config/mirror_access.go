package config

import (
	"fmt"
	"maps"
	"slices"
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
		return fmt.Errorf("%w: %s needs ALTER on the cluster to set up a connection with the AWS credentials of "+
			"the nodes (%s)",
			messages.ErrClusterNotAuthorized, unprivileged, MechanismIAM)
	}
	usesKeyFile := mirror[SSLKeystoreLocation] != "" || login.Options["keyTab"] != "" ||
		login.Options[SSLKeystoreLocation] != ""
	if unprivileged == "" || !usesKeyFile {
		return nil
	}
	return fmt.Errorf("%w: %s needs ALTER on the cluster to set up a connection with a key file of the nodes "+
		"(%s or keyTab)",
		messages.ErrClusterNotAuthorized, unprivileged, SSLKeystoreLocation)
}

// CheckApproved returns an error that names the remedy if [MirrorACLBlockedBy] is set.
func CheckApproved(mirror map[string]string) error {
	if user := mirror[MirrorACLBlockedBy]; user != "" {
		return fmt.Errorf("the source's ACLs, quotas, group configs and users are not copied, "+
			"because %s configured the mirror without ALTER on the cluster: a user with that permission must set %s",
			user, MirrorACLInclude)
	}
	return nil
}

// ImportsUsers reports whether a mirror config enables the import of SCRAM credentials, or says where
// they are read.
func ImportsUsers(key string) bool {
	return key == MirrorUsersImport || strings.HasPrefix(key, ControllerPrefix)
}

// CheckMayImportUsers rejects the configs of [ImportsUsers] among those that a user without ALTER on the
// cluster sets. unprivileged and the error are as in [CheckNoKeyFiles].
func CheckMayImportUsers(unprivileged string, set map[string]string) error {
	for _, key := range slices.Sorted(maps.Keys(set)) {
		if unprivileged != "" && ImportsUsers(key) {
			return fmt.Errorf("%w: %s needs ALTER on the cluster to set %s",
				messages.ErrClusterNotAuthorized, unprivileged, key)
		}
	}
	return nil
}

// PlainUsers returns the names of the SASL/PLAIN users in a node's file.
func PlainUsers(static map[string]string) (names []string) {
	for key, value := range static {
		if !strings.HasSuffix(key, SASLJAAS) {
			continue
		}
		entry, _ := jaas.Parse(value) // an invalid entry defines no users
		for option := range entry.Options {
			if name, ok := strings.CutPrefix(option, "user_"); ok {
				names = append(names, name)
			}
		}
	}
	return names
}

func mirrorAccessDefs() []Def {
	const fallback = " Only mirror.users.import uses it. It defaults to "
	return []Def{
		{
			Name: MirrorQuotasImport, Type: TypeBoolean, Default: new("true"),
			Doc: "Whether to copy the source's client quotas.",
		},
		{Name: MirrorUsersImport, Type: TypeBoolean, Default: new("false"),
			Doc: "Whether to copy the source's SCRAM credentials. The mirror's user needs CLUSTER_ACTION on the " +
				"source. Changing this or a controller.* config requires ALTER on this cluster."},
		{Name: MirrorUsersExclude, Type: TypeList, Default: new(""), check: regexList(),
			Doc: "SCRAM users of the source that are not needed here. They are not imported, and their absence does " +
				"not put the mirror at risk."},
		{Name: ControllerPrefix + BootstrapServers, Type: TypeList, check: hostPortList(),
			Doc: "Controller listeners of an Apache Kafka source." + fallback + "those in a source broker's configs."},
		{Name: ControllerPrefix + "security.protocol", Type: TypeString,
			check: oneOf("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"),
			Doc: "Security protocol of the source's controller listeners." + fallback +
				"the one in a source broker's configs, or to security.protocol if " +
				"controller.bootstrap.servers is set."},
		{Name: ControllerPrefix + "sasl.mechanism", Type: TypeString,
			check: oneOf("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "GSSAPI", "OAUTHBEARER"),
			Doc:   "SASL mechanism for the source's controllers." + fallback + "sasl.mechanism."},
		{
			Name: ControllerPrefix + SASLJAAS, Type: TypePassword,
			Doc: "JAAS entry for the source's controllers." + fallback + "sasl.jaas.config.",
		},
	}
}
