package messages

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"
	"unicode/utf8"
)

// ACLOperation is an operation that an ACL allows or denies. The values are Kafka's.
type ACLOperation int8

// ACL operations. ACLAny is valid only in filters.
const (
	ACLAny             ACLOperation = 1
	ACLAll             ACLOperation = 2
	ACLRead            ACLOperation = 3
	ACLWrite           ACLOperation = 4
	ACLCreate          ACLOperation = 5
	ACLDelete          ACLOperation = 6
	ACLAlter           ACLOperation = 7
	ACLDescribe        ACLOperation = 8
	ACLClusterAction   ACLOperation = 9
	ACLDescribeConfigs ACLOperation = 10
	ACLAlterConfigs    ACLOperation = 11
	ACLIdempotentWrite ACLOperation = 12
	ACLCreateTokens    ACLOperation = 13
	ACLDescribeTokens  ACLOperation = 14
	ACLTwoPhaseCommit  ACLOperation = 15
)

var aclOperationNames = []string{
	"UNKNOWN", "ANY", "ALL", "READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "CLUSTER_ACTION",
	"DESCRIBE_CONFIGS", "ALTER_CONFIGS", "IDEMPOTENT_WRITE", "CREATE_TOKENS", "DESCRIBE_TOKENS", "TWO_PHASE_COMMIT",
}

// String returns Kafka's name for the operation.
func (o ACLOperation) String() string { return enumName(aclOperationNames, int(o), "ACLOperation") }

// ACLResourceType is the type of resource that an ACL applies to. The values are Kafka's.
type ACLResourceType int8

// ACL resource types. ACLAnyResource is valid only in filters. KIP-1279 adds ACLClusterMirror.
const (
	ACLAnyResource     ACLResourceType = 1
	ACLTopic           ACLResourceType = 2
	ACLGroup           ACLResourceType = 3
	ACLCluster         ACLResourceType = 4
	ACLTransactionalID ACLResourceType = 5
	ACLDelegationToken ACLResourceType = 6
	ACLUser            ACLResourceType = 7
	ACLClusterMirror   ACLResourceType = 8
)

var aclResourceNames = []string{
	"UNKNOWN", "ANY", "TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID", "DELEGATION_TOKEN", "USER", "CLUSTER_MIRROR",
}

// String returns Kafka's name for the resource type.
func (t ACLResourceType) String() string {
	return enumName(aclResourceNames, int(t), "ACLResourceType")
}

// ACLPattern is Kafka's PatternType, which defines how a resource name is matched.
type ACLPattern int8

// ACL pattern types. ACLPatternAny and ACLPatternMatch are valid only in filters. ACLPatternMatch
// selects every literal, wildcard and prefixed ACL that applies to a name.
const (
	ACLPatternAny   ACLPattern = 1
	ACLPatternMatch ACLPattern = 2
	ACLLiteral      ACLPattern = 3
	ACLPrefixed     ACLPattern = 4
)

// String returns Kafka's name for the pattern type.
func (p ACLPattern) String() string {
	return enumName([]string{"UNKNOWN", "ANY", "MATCH", "LITERAL", "PREFIXED"}, int(p), "ACLPattern")
}

// ACLPermission is Kafka's AclPermissionType.
type ACLPermission int8

// ACL permission types. ACLPermissionAny is valid only in filters.
const (
	ACLPermissionAny ACLPermission = 1
	ACLDeny          ACLPermission = 2
	ACLAllow         ACLPermission = 3
)

// String returns Kafka's name for the permission type.
func (p ACLPermission) String() string {
	return enumName([]string{"UNKNOWN", "ANY", "DENY", "ALLOW"}, int(p), "ACLPermission")
}

func enumName(names []string, n int, kind string) string {
	if n < 0 || n >= len(names) {
		return fmt.Sprintf("%s(%d)", kind, n)
	}
	return names[n]
}

const (
	// ACLWildcard matches every resource or host, and as "User:*" every user.
	ACLWildcard = "*"
	// ACLUserPrefix precedes a user's name in a principal.
	ACLUserPrefix = "User:"
	// ACLClusterName is the only resource of type ACLCluster.
	ACLClusterName = "kafka-cluster"
	// aclTextMax is the maximum length of a resource name, principal or host, in bytes.
	aclTextMax = 4096
)

// ACL is an ACL binding. It is comparable and can be used as a map key.
type ACL struct {
	Type       ACLResourceType
	Pattern    ACLPattern
	Name       string
	Principal  string // "User:<name>", or "User:*" for all users
	Host       string // the client's IP address, or "*" for all hosts
	Operation  ACLOperation
	Permission ACLPermission
}

// Compare defines a total order on ACLs, starting with the resource.
func (a ACL) Compare(o ACL) int {
	return cmp.Or(cmp.Compare(a.Type, o.Type), cmp.Compare(a.Name, o.Name), cmp.Compare(a.Pattern, o.Pattern),
		cmp.Compare(a.Principal, o.Principal),
		cmp.Compare(a.Host, o.Host), cmp.Compare(a.Operation, o.Operation), cmp.Compare(a.Permission, o.Permission))
}

// String formats the ACL on one line, for logs and audits.
func (a ACL) String() string {
	name := a.Name
	if a.Pattern == ACLPrefixed {
		name = "prefix " + name
	}
	return fmt.Sprintf("%s %s %s %s %s from %s", a.Permission, a.Principal, a.Operation, a.Type, name, a.Host)
}

var aclOperations = map[ACLResourceType][]ACLOperation{
	ACLTopic: {
		ACLRead, ACLWrite, ACLCreate, ACLDescribe, ACLDelete, ACLAlter, ACLDescribeConfigs, ACLAlterConfigs,
	},
	ACLGroup: {ACLRead, ACLDescribe, ACLDelete, ACLDescribeConfigs, ACLAlterConfigs},
	ACLCluster: {
		ACLCreate, ACLClusterAction, ACLDescribeConfigs, ACLAlterConfigs, ACLIdempotentWrite, ACLAlter, ACLDescribe,
	},
	ACLTransactionalID: {ACLDescribe, ACLWrite, ACLTwoPhaseCommit},
	ACLDelegationToken: {ACLDescribe},
	ACLUser:            {ACLCreateTokens, ACLDescribeTokens},
	ACLClusterMirror:   {ACLCreate, ACLAlter, ACLDescribe, ACLDelete, ACLAlterConfigs, ACLDescribeConfigs},
}

// ACLOperations returns the operations that apply to a resource type, not including ACLAll.
func ACLOperations(t ACLResourceType) []ACLOperation { return aclOperations[t] }

var administrativeOperations = [ACLClusterMirror + 1][]ACLOperation{
	ACLCluster: {ACLAlter, ACLAlterConfigs, ACLClusterAction},
	ACLTopic:   {ACLDelete, ACLAlterConfigs},
}

// AdministrativeOperations returns the operations that a copied ACL does not grant on the cluster, or
// on a topic that is internal or being mirrored. With them, the source could take over the copy. t must
// be valid.
func AdministrativeOperations(t ACLResourceType) []ACLOperation {
	return administrativeOperations[t]
}

// Check validates the ACL. The error wraps ErrInvalidRequest.
func (a ACL) Check() error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: %s", ErrInvalidRequest, fmt.Sprintf(format, args...))
	}
	kind, _, _ := strings.Cut(a.Principal, ":")
	switch {
	case aclOperations[a.Type] == nil:
		return bad("invalid resource type %s", a.Type)
	case a.Pattern != ACLLiteral && a.Pattern != ACLPrefixed:
		return bad("invalid pattern type %s", a.Pattern)
	case a.Permission != ACLAllow && a.Permission != ACLDeny:
		return bad("invalid permission type %s", a.Permission)
	case a.Operation < ACLAll || a.Operation > ACLTwoPhaseCommit:
		return bad("invalid operation %s", a.Operation)
	case a.Name == "":
		return bad("resource name must not be empty")
	case a.Type == ACLCluster && a.Name != ACLClusterName:
		return bad("the only valid name for the CLUSTER resource is %s", ACLClusterName)
	case kind == "" || kind == a.Principal:
		return bad("could not parse principal from %q (no colon is present separating the principal type from the "+
			"principal name)", a.Principal)
	case a.Host == "":
		return bad("host must not be empty")
	case len(a.Name) > aclTextMax || len(a.Principal) > aclTextMax || len(a.Host) > aclTextMax:
		return bad("resource name, principal or host is longer than %d bytes", aclTextMax)
	case !utf8.ValidString(a.Name) || !utf8.ValidString(a.Principal) || !utf8.ValidString(a.Host):
		// JSON encoding between nodes would alter invalid UTF-8.
		return bad("resource name, principal or host isn't UTF-8")
	}
	return nil
}

// ACLFilter selects ACLs. A nil field matches any value.
type ACLFilter struct {
	Type       ACLResourceType
	Pattern    ACLPattern
	Name       *string
	Principal  *string
	Host       *string
	Operation  ACLOperation
	Permission ACLPermission
}

// Check validates the filter. The error wraps ErrInvalidRequest.
func (f ACLFilter) Check() error {
	switch {
	case f.Type != ACLAnyResource && aclOperations[f.Type] == nil:
		return fmt.Errorf("%w: Unknown ResourceType %d", ErrInvalidRequest, int8(f.Type))
	case f.Pattern < ACLPatternAny || f.Pattern > ACLPrefixed:
		return fmt.Errorf("%w: Unknown PatternType %d", ErrInvalidRequest, int8(f.Pattern))
	case f.Operation < ACLAny || f.Operation > ACLTwoPhaseCommit:
		return fmt.Errorf("%w: Unknown Operation %d", ErrInvalidRequest, int8(f.Operation))
	case f.Permission < ACLPermissionAny || f.Permission > ACLAllow:
		return fmt.Errorf("%w: Unknown PermissionType %d", ErrInvalidRequest, int8(f.Permission))
	}
	return nil
}

// Matches reports whether the filter selects a.
func (f ACLFilter) Matches(a ACL) bool {
	switch {
	case f.Type != ACLAnyResource && f.Type != a.Type:
		return false
	case f.Operation != ACLAny && f.Operation != a.Operation, f.Permission != ACLPermissionAny &&
		f.Permission != a.Permission:
		return false
	case f.Principal != nil && *f.Principal != a.Principal, f.Host != nil && *f.Host != a.Host:
		return false
	}
	switch f.Pattern {
	case ACLPatternMatch:
		return f.Name == nil || a.Covers(*f.Name)
	case ACLLiteral, ACLPrefixed:
		return f.Pattern == a.Pattern && (f.Name == nil || *f.Name == a.Name)
	case ACLPatternAny:
	}
	return f.Name == nil || *f.Name == a.Name
}

// Covers reports whether the ACL's resource pattern matches name.
func (a ACL) Covers(name string) bool {
	if a.Pattern == ACLPrefixed {
		return strings.HasPrefix(name, a.Name)
	}
	return a.Name == name || a.Name == ACLWildcard
}

// CoveredIn returns the part of a sorted list of names that the ACL's resource pattern matches.
func (a ACL) CoveredIn(sorted []string) []string {
	if a.Pattern == ACLLiteral && a.Name == ACLWildcard {
		return sorted
	}
	from, _ := slices.BinarySearch(sorted, a.Name)
	rest := sorted[from:]
	return rest[:sort.Search(len(rest), func(i int) bool { return !a.Covers(rest[i]) })]
}

// AllowsUse reports whether the ACL allows reading or writing.
func (a ACL) AllowsUse() bool {
	return a.Permission == ACLAllow && (a.Includes(ACLRead) || a.Includes(ACLWrite))
}

// Includes reports whether the ACL names op or all operations. Implied operations do not count.
func (a ACL) Includes(op ACLOperation) bool { return a.Operation == op || a.Operation == ACLAll }

// LocksEveryoneOut reports whether the ACL keeps all users from reading or writing its topics, or from using any group
// or any transactional ID.
func (a ACL) LocksEveryoneOut() bool {
	if a.Permission != ACLDeny || a.Principal != ACLUserPrefix+ACLWildcard || a.Host != ACLWildcard {
		return false
	}
	all := a.Pattern == ACLLiteral && a.Name == ACLWildcard
	onTopics := a.Type == ACLTopic
	onAllGroups := a.Type == ACLGroup && all
	onAllTransactions := a.Type == ACLTransactionalID && all
	reads := a.Includes(ACLRead) && (onTopics || onAllGroups)
	writes := a.Includes(ACLWrite) && (onTopics || onAllTransactions)
	describes := a.Includes(ACLDescribe) && (onTopics || onAllGroups || onAllTransactions)
	return reads || writes || describes
}

// CreateACLs creates ACLs on behalf of an operator. An existing ACL is not an error. The outcome
// has one item per ACL.
type CreateACLs struct{ Entries []ACL }

// DeleteACLs deletes the ACLs that match the filters. The outcome has one item per filter, which
// lists the deleted ACLs.
type DeleteACLs struct{ Filters []ACLFilter }

// FollowACLs is the command that copies ACL changes from a mirror's source cluster, in order. It
// never changes ACLs that an operator created, and never creates ACLs on cluster mirror resources.
// The outcome has one item per change.
type FollowACLs struct {
	Mirror  string
	Changes []ACLChange
	// Expect holds the mirror's connection settings at the time the ACLs were read from the
	// source. The command is rejected if the settings have changed since.
	Expect map[string]string
	// FailedOver is a digest of the topics that had failed over when the changes were planned. The
	// command is rejected if they differ now, so that a sync that races with a stop cannot take access
	// to the topic away.
	FailedOver uint64
	// Deletions, if set, replaces the mirror's record of deletions together with the changes.
	Deletions *AccessDeletions `json:",omitempty"`
}

// AccessDeletions is what a mirror stores to notice and report that its source has deleted many users or ACLs.
type AccessDeletions struct {
	Recent []AccessDeletion // those that are not part of Mass
	Mass   MassDeletion     // the latest one; zero if there was none
}

// AccessDeletion says that a principal has lost its last copied credential or, unless Credential is set, its last
// copied ACL on topics.
type AccessDeletion struct {
	NameHash   int64 // bounds the size of the record, whatever names the source has
	Credential bool
	At         int64 // Unix milliseconds
}

// MassDeletion says when a mirror copied a deletion that was not routine, and what it removed.
type MassDeletion struct {
	At          int64 // Unix milliseconds
	ACLs, Users bool
}

// ACLReview says why an operator should look at a copied ACL. The zero value means no reason.
type ACLReview int8

// The reasons for a review. They are stored in the metadata log.
const (
	ACLKept             ACLReview = 1 // the source lacks the grant, but applications here may need it
	ACLGrantedAfterStop ACLReview = 2 // the grant reached a topic that had already failed over
	ACLOrphaned         ACLReview = 3 // the mirror that copied the ACL has been deleted
)

// ACLChange is an ACL that a mirror copies or keeps or, if Gone is set, that the source has deleted.
type ACLChange struct {
	ACL
	Gone   bool
	Review ACLReview
	Via    Route // as the source reports it
}

func (CreateACLs) command() {}
func (DeleteACLs) command() {}
func (FollowACLs) command() {}
