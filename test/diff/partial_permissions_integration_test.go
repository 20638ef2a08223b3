//go:build integration

package diff

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
)

// aclSetsEnv selects the ACL sets to test: "all", or comma-separated name prefixes.
const aclSetsEnv = "KAGAMI_DIFF_ACLS"

// aclSet is the complete set of ACLs that the test user has while all test requests are sent once.
type aclSet struct {
	name      string
	acls      []kmsg.CreateACLsRequestCreation
	byDefault bool // whether this set is tested when KAGAMI_DIFF_ACLS is not set
}

// allowAll returns a prefixed ACL that allows the test user op on all test resources of one type.
// replaceACLs fills in the prefix.
func allowAll(kind messages.ACLResourceType, op messages.ACLOperation) kmsg.CreateACLsRequestCreation {
	c := kmsg.NewCreateACLsRequestCreation()
	c.ResourceType = kmsg.ACLResourceType(kind)
	c.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
	c.Operation = kmsg.ACLOperation(op)
	if kind == messages.ACLCluster {
		c.ResourcePatternType = kmsg.ACLResourcePatternTypeLiteral
		c.ResourceName = messages.ACLClusterName
	}
	c.Principal = "User:nobody"
	c.Host = "*"
	c.PermissionType = kmsg.ACLPermissionTypeAllow
	return c
}

func asDeny(c kmsg.CreateACLsRequestCreation) kmsg.CreateACLsRequestCreation {
	c.PermissionType = kmsg.ACLPermissionTypeDeny
	return c
}

func fromHost(host string, c kmsg.CreateACLsRequestCreation) kmsg.CreateACLsRequestCreation {
	c.Host = host
	return c
}

func forUser(principal string, c kmsg.CreateACLsRequestCreation) kmsg.CreateACLsRequestCreation {
	c.Principal = principal
	return c
}

// aclSets returns one set for each single permission, plus common combinations.
func aclSets() []aclSet {
	var out []aclSet
	for _, kind := range []messages.ACLResourceType{
		messages.ACLTopic, messages.ACLGroup, messages.ACLTransactionalID, messages.ACLCluster,
	} {
		for _, op := range append(messages.ACLOperations(kind), messages.ACLAll) {
			out = append(out, aclSet{
				name: kind.String() + " " + op.String(), byDefault: kind == messages.ACLTopic &&
					op == messages.ACLDescribe, acls: []kmsg.CreateACLsRequestCreation{allowAll(kind, op)},
			})
		}
	}
	read := allowAll(messages.ACLTopic, messages.ACLRead)
	write := allowAll(messages.ACLTopic, messages.ACLWrite)
	all := allowAll(messages.ACLTopic, messages.ACLAll)
	group := allowAll(messages.ACLGroup, messages.ACLRead)
	txn := allowAll(messages.ACLTransactionalID, messages.ACLWrite)
	return append(out,
		aclSet{
			name: "denied over allowed", acls: []kmsg.CreateACLsRequestCreation{
				all, asDeny(read), asDeny(allowAll(messages.ACLTopic, messages.ACLDescribe)),
			},
		},
		aclSet{
			name: "denied to everybody",
			acls: []kmsg.CreateACLsRequestCreation{all, group, forUser("User:*", asDeny(write))},
		},
		aclSet{
			name: "from another host",
			acls: []kmsg.CreateACLsRequestCreation{fromHost("10.9.8.7", all), fromHost("127.0.0.1", group)},
		},
		aclSet{name: "consumer", acls: []kmsg.CreateACLsRequestCreation{read, group}},
		aclSet{name: "transactional producer", acls: []kmsg.CreateACLsRequestCreation{write, txn, group}},
	)
}

// TestPartialPermissionsMatchKafka sends all test requests, in the newest API versions, as a user
// with limited ACLs. Both clusters must allow, deny and hide the same things.
func TestPartialPermissionsMatchKafka(t *testing.T) {
	root, user := startWithAuthorizer(t)
	only := os.Getenv(aclSetsEnv)
	var found []difference
	runSteps(t, root, newestOnly(slices.Concat(permissionFixtures(), coordinatorSteps())))
	for i, set := range aclSets() {
		selectsSet := func(begin string) bool { return strings.HasPrefix(set.name, begin) }
		if (only == "" && !set.byDefault) ||
			(only != "" && only != "all" && !slices.ContainsFunc(strings.Split(only, ","), selectsSet)) {
			continue
		}
		t.Log(set.name)
		for n := range root {
			for _, s := range []*side{root[n], user[n]} {
				s.prefix = "p" + string(rune('a'+i/26)) + string(rune('a'+i%26)) + "-"
			}
			clear(user[n].saved)
			replaceACLs(t, root[n], set.acls)
		}
		runSteps(t, root, newestOnly(permissionFixtures()))
		// Skip the malformed requests, because ACLs do not affect their outcome.
		steps := slices.DeleteFunc(newestOnly(script()), func(st step) bool { return st.body != nil || st.kafkaSilent })
		for n := range steps {
			steps[n].until = nil // do not poll, because a denied request would never reach the expected state
		}
		for _, d := range runSteps(t, user, steps) {
			d.step = set.name + ": " + d.step
			if concernsAuthorization(d) {
				found = append(found, d)
			}
		}
	}
	var table []knownDifference
	for _, k := range append(unauthorizedDifferences(), knownDifferences()...) {
		k.step = "*" + k.step
		table = append(table, k)
	}
	checkDifferences(t, found, append(partialPermissionDifferences(), table...), false)
}

func newestOnly(steps []step) []step {
	for i := range steps {
		steps[i].once = true
	}
	return steps
}

// coordinatorSteps returns steps that poll until the group and transaction coordinators have
// loaded.
func coordinatorSteps() []step {
	found := func(kind int8) step {
		return step{name: "a coordinator", req: func(s *side, _ int16) kmsg.Request {
			req := kmsg.NewPtrFindCoordinatorRequest()
			req.CoordinatorType, req.CoordinatorKeys = kind, []string{s.scopedName("any")}
			return req
		}, until: func(resp kmsg.Response) bool {
			return resp.(*kmsg.FindCoordinatorResponse).Coordinators[0].ErrorCode == 0
		}}
	}
	ready := func(code int16) bool { return code != 14 && code != 15 && code != 16 }
	return []step{
		found(0), found(1),
		{name: "group coordinator loaded", req: func(s *side, _ int16) kmsg.Request {
			req := kmsg.NewPtrDescribeGroupsRequest()
			req.Groups = []string{s.scopedName("any"), s.scopedName("g"), s.scopedName("group"), s.scopedName("x")}
			return req
		}, until: func(resp kmsg.Response) bool {
			return !slices.ContainsFunc(resp.(*kmsg.DescribeGroupsResponse).Groups,
				func(g kmsg.DescribeGroupsResponseGroup) bool { return !ready(g.ErrorCode) })
		}},
		{name: "transaction coordinator loaded", req: func(s *side, _ int16) kmsg.Request {
			req := kmsg.NewPtrDescribeTransactionsRequest()
			req.TransactionalIDs = []string{
				s.scopedName("any"), s.scopedName("a"), s.scopedName("tx"), s.scopedName("x"),
			}
			return req
		}, until: func(resp kmsg.Response) bool {
			return !slices.ContainsFunc(resp.(*kmsg.DescribeTransactionsResponse).TransactionStates,
				func(x kmsg.DescribeTransactionsResponseTransactionState) bool { return !ready(x.ErrorCode) })
		}},
	}
}

// concernsAuthorization reports whether a difference is about permissions: only one cluster denies
// access, only one cluster shows a resource, or the authorized operations differ.
// TestResponsesMatchKafka covers all other differences.
func concernsAuthorization(d difference) bool {
	refused := func(value string) bool { return strings.Contains(value, "AUTHORIZATION_FAILED") }
	shows := d.kafka == "absent" || d.kagami == "absent"
	return refused(d.kafka) != refused(d.kagami) || shows || strings.HasSuffix(d.path, "AuthorizedOperations")
}

// replaceACLs deletes all ACLs and creates the given ones.
func replaceACLs(t *testing.T, root *side, acls []kmsg.CreateACLsRequestCreation) {
	t.Helper()
	del := kmsg.NewPtrDeleteACLsRequest()
	del.Version = 3
	del.Filters = []kmsg.DeleteACLsRequestFilter{{
		ResourceType: 1, ResourcePatternType: 1, Operation: 1, PermissionType: 1,
	}}
	o, err := root.call(del, nil)
	require.NoError(t, err)
	require.Zero(t, o.resp.(*kmsg.DeleteACLsResponse).Results[0].ErrorCode)
	req := kmsg.NewPtrCreateACLsRequest()
	req.Version = 3
	for _, c := range acls {
		if c.ResourceName == "" {
			c.ResourceName = root.prefix
		}
		req.Creations = append(req.Creations, c)
	}
	o, err = root.call(req, nil)
	require.NoError(t, err)
	for _, r := range o.resp.(*kmsg.CreateACLsResponse).Results {
		require.Zero(t, r.ErrorCode, "%s: %v", root.name, r.ErrorMessage)
	}
	require.NoError(t, root.barrier.wait())
}

// partialPermissionDifferences returns the known differences that only a user with some, but not
// all, permissions can observe.
func partialPermissionDifferences() []knownDifference {
	const order = "The request is both invalid and unauthorized, and the clusters check in a different order."
	return []knownDifference{
		{
			key: 1, step: "*as a replica*", path: "Topics[*].Partitions[*].ErrorCode", kafka: "29 *", kagami: "6 *",
			reason: "Kagami rejects follower fetches regardless of ACLs.",
		},
		{
			key: 75, path: "Topics[*].AuthorizedOperations", kagami: "-2147483648",
			reason: "Kagami reports no authorized operations for a topic that does not exist.",
		},
		{
			key: 23, path: "Topics[*].Partitions[*].ErrorCode", kagami: "29 *",
			reason: "Kafka accepts CLUSTER_ACTION for its followers. Kagami's followers do not use this API.",
		},
		{
			key: 1, step: "*as a replica*", path: "Topics[*].Partitions[*].ErrorCode", kafka: "6 *", kagami: "29 *",
			reason: "Kagami rejects follower fetches regardless of ACLs.",
		},
		{
			key: 32, step: "*after: *", path: "Resources[*].Configs[*]*",
			reason: "Runs with earlier ACL sets leave configs behind. TestResponsesMatchKafka compares these.",
		},
		{key: 68, step: "*an empty instance", path: "ErrorCode", kafka: "29 *", kagami: "42 *", reason: order},
		{key: 8, step: "*in an old version", path: "Topics[*].Partitions[*].ErrorCode", kafka: "29 *", reason: order},
		{
			key: 20, step: "*an id", path: "Topics[*]",
			reason: "Kagami returns the topic name to any user who may describe the topic.",
		},
		{
			key: 3, step: "*of transactions", path: "Topics[*]",
			reason: "This test does not learn the topic's ID, so it cannot be normalized.",
		},
		{
			key: 1, step: "*transaction", path: "Topics[*]",
			reason: "This test does not learn the topic's ID, so it cannot be normalized.",
		},
		{key: 8, path: "Topics[*]*", reason: "Topics with unknown IDs are listed in a different order."},
	}
}
