package syncrun

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kagami/fetch"
	"kagami/internal/roles"
	"kagami/messages"
)

// grantNamesMax is the number of resources above which a suggested ACL has the name "*".
const grantNamesMax = 5

// Grant returns advice with the command that allows the user of a connection the operations of a grant on the
// source. Without names, it applies to the grant's own resource.
func Grant(conn fetch.Config, grant roles.Grant, names ...string) string {
	user := conn.Auth.User
	login := " --command-config ADMIN.properties"
	if conn.Auth.Protocol == "PLAINTEXT" {
		user = "ANONYMOUS"
		login = ""
	}
	switch {
	case grant.Type == messages.ACLCluster:
		names = nil
	case len(names) == 0 || len(names) > grantNamesMax:
		names = []string{grant.Name}
	}
	var operations, resources []string
	for _, op := range grant.Operations() {
		operations = append(operations, "--operation "+camelCase(op.String()))
	}
	resourceType := strings.ToLower(strings.ReplaceAll(grant.Type.String(), "_", "-"))
	for _, name := range slices.Sorted(slices.Values(names)) {
		resources = append(resources, fmt.Sprintf("--%s '%s'", resourceType, strings.ReplaceAll(name, "'", `'\''`)))
	}
	return fmt.Sprintf("On the source, run: kagami acl add --bootstrap-server %s%s --allow-principal User:%s %s %s",
		cmp.Or(conn.Bootstrap...), login, cmp.Or(user, "PRINCIPAL"), strings.Join(operations, " "),
		cmp.Or(strings.Join(resources, " "), "--"+resourceType))
}

// camelCase turns a name such as DESCRIBE_CONFIGS into DescribeConfigs, as Kafka's tools spell it.
func camelCase(name string) (camel string) {
	for word := range strings.SplitSeq(name, "_") {
		camel += word[:1] + strings.ToLower(word[1:])
	}
	return camel
}

// Grant is [Grant] for the connection of this run.
func (r *Run) Grant(grant roles.Grant, names ...string) string {
	return Grant(r.Login, grant, names...)
}
