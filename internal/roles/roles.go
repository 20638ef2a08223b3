// Package roles lists the ACLs of the users that a mirror needs. kagami acl grant creates them. A mirror's checks name
// the missing ones of the mirror, and the plan of a target those of the guest. [ApplicationGrants] tells such
// ACLs from those of applications.
package roles

import (
	"slices"
	"strings"

	"kagami/messages"
)

// Role is a set of grants.
type Role []Grant

// Grant allows operations on the literal resource Name. Without those in Required, nothing starts. A missing one in
// Further costs a feature, which the plan or the status then names.
type Grant struct {
	Type              messages.ACLResourceType
	Name              string
	Required, Further []messages.ACLOperation
}

// Operations returns all operations of the grant.
func (g Grant) Operations() []messages.ACLOperation { return slices.Concat(g.Required, g.Further) }

// String returns Kafka's names for the operations, such as "READ and DESCRIBE_CONFIGS".
func (g Grant) String() string {
	var names []string
	for _, op := range g.Operations() {
		names = append(names, op.String())
	}
	return strings.Join(names, " and ")
}

func ops(operations ...messages.ACLOperation) []messages.ACLOperation { return operations }

// The grants of [Mirror], named after what they let it read.
var (
	Records      = Grant{Type: messages.ACLTopic, Name: messages.ACLWildcard, Required: ops(messages.ACLRead)}
	TopicConfigs = Grant{Type: messages.ACLTopic, Name: messages.ACLWildcard, Further: ops(messages.ACLDescribeConfigs)}
	Offsets      = Grant{Type: messages.ACLGroup, Name: messages.ACLWildcard, Further: ops(messages.ACLDescribe)}
	GroupConfigs = Grant{Type: messages.ACLGroup, Name: messages.ACLWildcard, Further: ops(messages.ACLDescribeConfigs)}
	Transactions = Grant{
		Type:    messages.ACLTransactionalID,
		Name:    messages.ACLWildcard,
		Further: ops(messages.ACLDescribe),
	}
	// Inventory covers the lists of ACLs, SCRAM users and logs.
	Inventory = Grant{Type: messages.ACLCluster, Name: messages.ACLClusterName, Further: ops(messages.ACLDescribe)}
	// Settings covers quotas and broker configs.
	Settings = Grant{
		Type:    messages.ACLCluster,
		Name:    messages.ACLClusterName,
		Further: ops(messages.ACLDescribeConfigs),
	}
)

// Topics combines the grants that a mirror needs on a topic.
var Topics = Grant{
	Type:     messages.ACLTopic,
	Name:     messages.ACLWildcard,
	Required: Records.Required,
	Further:  TopicConfigs.Further,
}

// The grants that only some mirrors need, and that [Mirror] therefore lacks.
var (
	// Credentials lets a mirror import SCRAM users. It is a broker's privilege.
	Credentials = Grant{
		Type:    messages.ACLCluster,
		Name:    messages.ACLClusterName,
		Further: ops(messages.ACLClusterAction, messages.ACLDescribeConfigs),
	}
	// SourceMirrors exists only on a source that has mirrors itself.
	SourceMirrors = Grant{
		Type:    messages.ACLClusterMirror,
		Name:    messages.ACLWildcard,
		Further: ops(messages.ACLDescribe),
	}
)

// Mirror returns the role that reads the source.
func Mirror() Role { return Role{Topics, Offsets, GroupConfigs, Transactions, Inventory, Settings} }

// Guest returns the role that joins an Apache Kafka cluster as a broker. It includes what [Mirror] allows, so that it
// can read that cluster after a reversal.
func Guest() Role {
	return Role{
		{
			Type: messages.ACLCluster, Name: messages.ACLClusterName,
			Required: ops(messages.ACLAlter, messages.ACLClusterAction),
			Further:  ops(messages.ACLDescribeConfigs, messages.ACLAlterConfigs),
		},
		{
			Type: messages.ACLTopic, Name: messages.ACLWildcard,
			Required: ops(messages.ACLRead, messages.ACLAlterConfigs),
			Further:  ops(messages.ACLCreate, messages.ACLAlter, messages.ACLDelete),
		},
		{Type: messages.ACLGroup, Name: messages.ACLWildcard, Further: ops(messages.ACLRead, messages.ACLAlterConfigs)},
		{Type: messages.ACLGroup, Name: messages.OriginalsGroup, Further: ops(messages.ACLDelete)},
		{
			Type: messages.ACLTransactionalID, Name: messages.ACLWildcard,
			Further: ops(messages.ACLDescribe, messages.ACLWrite), // to raise the epochs that the cluster has lost
		},
	}
}

// OnCall returns the role that runs the runbooks on Kagami. It is that of an administrator.
func OnCall() Role {
	return Role{
		{Type: messages.ACLClusterMirror, Name: messages.ACLWildcard, Required: ops(messages.ACLAll)},
		{
			Type: messages.ACLTopic, Name: messages.ACLWildcard, Required: ops(messages.ACLAlterConfigs),
			Further: ops(messages.ACLRead, messages.ACLDelete),
		},
		{Type: messages.ACLGroup, Name: messages.ACLWildcard, Further: ops(messages.ACLDescribe)},
		{
			Type: messages.ACLCluster, Name: messages.ACLClusterName,
			Further: ops(messages.ACLAlter, messages.ACLAlterConfigs, messages.ACLClusterAction),
		},
	}
}

// ACLs returns the ACLs that give a principal the role, from any host.
func (r Role) ACLs(principal string) (acls []messages.ACL) {
	for _, g := range r {
		for _, op := range g.Operations() {
			acls = append(acls, messages.ACL{
				Permission: messages.ACLAllow, Principal: principal, Host: messages.ACLWildcard, Operation: op,
				Type: g.Type, Pattern: messages.ACLLiteral, Name: g.Name,
			})
		}
	}
	return acls
}

// Required returns the operations that the role cannot do without on a type of resource.
func (r Role) Required(kind messages.ACLResourceType) (required []messages.ACLOperation) {
	for _, g := range r {
		if g.Type == kind {
			required = append(required, g.Required...)
		}
	}
	return required
}
