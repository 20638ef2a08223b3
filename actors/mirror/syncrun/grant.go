package syncrun

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kagami/fetch"
)

// grantNamesMax is the number of resources above which a suggested ACL has the name "*".
const grantNamesMax = 5

// Grant returns advice with the command that allows the user of a connection an operation on the named resources of
// the source. resourceType is a flag of "kagami acl add", such as "topic" or "cluster".
func Grant(conn fetch.Config, operation, resourceType string, names ...string) string {
	user, login := conn.Auth.User, " --command-config ADMIN.properties"
	if conn.Auth.Protocol == "PLAINTEXT" {
		user, login = "ANONYMOUS", ""
	}
	if len(names) > grantNamesMax {
		names = []string{"*"}
	}
	var resources []string
	for _, name := range slices.Sorted(slices.Values(names)) {
		resources = append(resources, fmt.Sprintf("--%s '%s'", resourceType, strings.ReplaceAll(name, "'", `'\''`)))
	}
	return fmt.Sprintf("On the source, run: kagami acl add --bootstrap-server %s%s --allow-principal User:%s --operation %s %s",
		cmp.Or(conn.Bootstrap...), login, cmp.Or(user, "PRINCIPAL"), operation, cmp.Or(strings.Join(resources, " "), "--"+resourceType))
}

// Grant is [Grant] for the connection of this run.
func (r *Run) Grant(operation, resourceType string, names ...string) string {
	return Grant(r.Login, operation, resourceType, names...)
}
