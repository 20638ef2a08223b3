package protection

import (
	"strings"

	"kagami/internal/escape"
	"kagami/messages"
)

// RunACLTool begins the advice to change an ACL on another cluster, whose administrator's login Kagami does not know.
func RunACLTool(bootstrap string) string {
	return "run this, with an administrator's --command-config if the cluster needs a login: " +
		"kafka-acls.sh --bootstrap-server " + escape.Shell(bootstrap)
}

// DenialOptions returns the options with which kafka-acls.sh and kagami acl select the DENY ACLs that equal acl but for
// their resource names. They are quoted for a shell.
func DenialOptions(acl messages.ACL, names []string) string {
	options := []string{
		"--deny-principal", escape.Shell(acl.Principal), "--deny-host", escape.Shell(acl.Host),
		"--operation", acl.Operation.String(), "--resource-pattern-type", strings.ToLower(acl.Pattern.String()),
	}
	resource := "--" + strings.ToLower(strings.ReplaceAll(acl.Type.String(), "_", "-"))
	for _, name := range names {
		options = append(options, resource, escape.Shell(name))
	}
	return strings.Join(options, " ")
}
