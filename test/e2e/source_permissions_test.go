//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// permissionsFixture mirrors a Kafka cluster as a user whose ACLs can be revoked individually.
type permissionsFixture struct {
	*fixture
	value  int64 // counter that makes each source change unique
	shares bool  // whether the source supports share groups
}

const (
	permissionsTopic      = "sr-t"
	permissionsGroup      = "sr-g"
	permissionsShareGroup = "sr-s"
)

// mirrorACL returns an ALLOW binding for user "mirror". Topic names are treated as prefixes.
func mirrorACL(kind kmsg.ACLResourceType, name string, op kmsg.ACLOperation) aclBinding {
	b := aclBinding{kind, kmsg.ACLResourcePatternTypeLiteral, name, "User:mirror", "*", op, kmsg.ACLPermissionTypeAllow}
	if kind == kmsg.ACLResourceTypeTopic {
		b.pattern = kmsg.ACLResourcePatternTypePrefixed
	}
	return b
}

func newPermissionsFixture(t *testing.T, version kafka.Version) *permissionsFixture {
	t.Helper()
	kafka.Require(t, version)
	ports, err := proc.Ports(1)
	require.NoError(t, err)
	address := proc.Addr(ports[0])
	authorizer := standardAuthorizer
	if version == kafka.V28 {
		authorizer = "kafka.security.authorizer.AclAuthorizer"
	}
	set := map[string]string{
		"listener.security.protocol.map":              "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT",
		"listener.name.users.sasl.enabled.mechanisms": "PLAIN",
		"listener.name.users.plain.sasl.jaas.config":  `org.apache.kafka.common.security.plain.PlainLoginModule required user_mirror="mirror-4711";`,
		"authorizer.class.name":                       authorizer,
		"super.users":                                 "User:ANONYMOUS",
	}
	source := kafka.Start(t, kafka.Options{
		Version: version, Listeners: []string{"USERS://" + address}, Properties: set,
	})
	w := &permissionsFixture{fixture: newFixtureFor(t, source,
		NodeOptions{Properties: fastRebalanceProperties(map[string]string{
			"mirror.metadata.refresh.interval.ms": "1000", "authorizer.class.name": standardAuthorizer,
			"super.users": "User:ANONYMOUS",
		})}), shares: version == kafka.V44}
	w.createTopic(permissionsTopic, 1, 1)
	w.createTopic("sr-gone", 1, 1)
	w.produceToSource("sr-gone", Records{Count: 10})
	// Write enough records that every offset that the test commits later lies within the log.
	w.produceToSource(permissionsTopic, Records{Count: 200})
	w.createMirror(
		"m",
		"bootstrap.servers="+address,
		"security.protocol=SASL_PLAINTEXT",
		"mirror.topics.include=sr-.*",
		`sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="mirror" password="mirror-4711";`,
	)
	return w
}

func (pf *permissionsFixture) grant(bindings ...aclBinding) {
	pf.t.Helper()
	require.NoError(pf.t, addACLs(pf.ctx, pf.a, bindings...))
}

func (pf *permissionsFixture) revoke(bindings ...aclBinding) {
	pf.t.Helper()
	for _, r := range bindings {
		require.NoError(pf.t, deleteACL(pf.ctx, pf.a, r))
	}
	testkit.Await(pf.t, "ACL deletion on the source", func() error {
		now, err := listACLs(pf.ctx, pf.a)
		for _, r := range bindings {
			if err == nil && slices.Contains(now, r.String()) {
				err = fmt.Errorf("%s is still there", r)
			}
		}
		return err
	})
}

// sourceChanges returns one function for each kind of data that a mirror syncs. Each function
// changes that data on the source and returns a check that succeeds once the destination has the
// change.
func (pf *permissionsFixture) sourceChanges() map[string]func() func() error {
	out := map[string]func() func() error{
		"data": pf.appendRecords, "configs": pf.changeTopicConfig, "group": pf.changeGroupOffset, "ACLs": pf.changeACLs,
		"discovery": pf.createDiscoverableTopic,
	}
	if pf.shares {
		out["share group"] = pf.changeShareOffset
	}
	return out
}

func (pf *permissionsFixture) appendRecords() func() error {
	pf.t.Helper()
	pf.produceToSource(permissionsTopic, Records{Count: 5})
	return func() error {
		want, err := pf.a.TopicEnds(pf.ctx, permissionsTopic)
		if err != nil {
			return err
		}
		got, err := pf.b.TopicEnds(pf.ctx, permissionsTopic)
		if err == nil && got[0] != want[0] {
			err = fmt.Errorf("%v, want %v", got[0], want[0])
		}
		return err
	}
}

func (pf *permissionsFixture) changeTopicConfig() func() error {
	pf.t.Helper()
	pf.value++
	want := strconv.FormatInt(3_600_000_000+pf.value, 10)
	pf.alterTopic(pf.a, permissionsTopic, map[string]*string{"retention.ms": &want})
	return func() error {
		got, err := topicOverrides(pf.ctx, pf.b, permissionsTopic)
		if err == nil && got["retention.ms"] != want {
			err = fmt.Errorf("%v, want %s", got, want)
		}
		return err
	}
}

func (pf *permissionsFixture) changeGroupOffset() func() error {
	pf.t.Helper()
	pf.value++
	want := pf.value
	var offsets kadm.Offsets
	offsets.AddOffset(permissionsTopic, 0, want, -1)
	require.NoError(pf.t, testkit.Poll(pf.ctx, func() error {
		return pf.a.Admin.CommitAllOffsets(pf.ctx, permissionsGroup, offsets)
	}))
	return func() error {
		got, err := fetchCommittedOffsets(pf.ctx, pf.b, permissionsGroup)
		if err == nil && got[permissionsTopic+"-0"].At != want {
			err = fmt.Errorf("%v, want %d", got, want)
		}
		return err
	}
}

func (pf *permissionsFixture) changeShareOffset() func() error {
	pf.t.Helper()
	pf.value++
	want := pf.value
	pf.setShareOffsets(pf.a, permissionsShareGroup, permissionsTopic, want)
	return func() error {
		got, err := shareStartOffsets(pf.ctx, pf.b, permissionsShareGroup)
		if err == nil && got[permissionsTopic+"-0"] != want {
			err = fmt.Errorf("%v, want %d", got, want)
		}
		return err
	}
}

// changeACLs adds an unrelated ACL on the source, and on some calls deletes it again. It returns a
// check that both clusters have the same ACLs.
func (pf *permissionsFixture) changeACLs() func() error {
	pf.t.Helper()
	pf.value++
	other := aclBinding{
		kmsg.ACLResourceTypeTopic, kmsg.ACLResourcePatternTypeLiteral, "others", "User:other",
		fmt.Sprint("10.0.0.", pf.value), kmsg.ACLOperationRead, kmsg.ACLPermissionTypeDeny,
	}
	pf.grant(other)
	if pf.value%2 == 0 {
		pf.revoke(other)
	}
	return func() error { return compareACLs(pf.ctx, pf.a, pf.b) }
}

func (pf *permissionsFixture) createDiscoverableTopic() func() error {
	pf.t.Helper()
	pf.value++
	name := fmt.Sprint("sr-new-", pf.value)
	pf.createTopic(name, 1, 1)
	return func() error {
		_, err := pf.b.Topic(pf.ctx, name)
		return err
	}
}

// changeAllExcept changes every kind of data that a mirror copies (the keys of sourceChanges) on
// the source, except the named kinds. It returns a function that waits until the destination has
// the changes.
func (pf *permissionsFixture) changeAllExcept(except ...string) (awaitSynced func()) {
	pf.t.Helper()
	waits := map[string]func() error{}
	for name, change := range pf.sourceChanges() {
		if !slices.Contains(except, name) {
			waits[name] = change()
		}
	}
	return func() {
		pf.t.Helper()
		for name, f := range waits {
			testkit.Await(pf.t, name, f)
		}
	}
}

// awaitError waits until a topic's partition is not STOPPED and reports an error that contains
// want. If want is empty, it waits until the partition reports no error.
func (pf *permissionsFixture) awaitError(topic, want string) {
	pf.t.Helper()
	testkit.Await(pf.t, topic+" reports "+want, func() error {
		ps, err := Partitions(pf.ctx, pf.adm, "m")
		if err != nil {
			return err
		}
		for _, p := range ps {
			if p.Topic != topic {
				continue
			}
			if p.State == "STOPPED" || (want == "" && p.ErrorText != "") || !strings.Contains(p.ErrorText, want) {
				return fmt.Errorf("%s: %q", p.State, p.ErrorText)
			}
			return nil
		}
		return errors.New("the topic is not in the mirror")
	})
}

// syncErrorCount returns, from the node's metrics, how often it failed to copy one kind of metadata
// from the source, such as "acl".
func (pf *permissionsFixture) syncErrorCount(of string) (int64, error) {
	text, err := pf.node.Get(pf.ctx, "/metrics")
	if err != nil {
		return 0, err
	}
	_, rest, ok := strings.Cut(string(text), "\nkafka_server_mirror_metadata_manager_"+of+"_sync_error_total ")
	if !ok {
		return 0, errors.New("no such counter: " + of)
	}
	first, _, _ := strings.Cut(rest, "\n")
	return strconv.ParseInt(first, 10, 64)
}

// awaitSyncError waits until the node counts another failure to copy one kind of metadata from the
// source, such as "acl".
func (pf *permissionsFixture) awaitSyncError(of string) {
	pf.t.Helper()
	before, err := pf.syncErrorCount(of)
	require.NoError(pf.t, err)
	testkit.Await(pf.t, of, func() error {
		now, err := pf.syncErrorCount(of)
		if err == nil && now == before {
			err = fmt.Errorf("%d after %d", now, before)
		}
		return err
	})
}

// awaitRefreshes waits for two more successful metadata refreshes.
func (pf *permissionsFixture) awaitRefreshes() {
	pf.t.Helper()
	seen := map[string]struct{}{}
	testkit.Await(pf.t, "refreshes", func() error {
		rows, err := pf.node.Query(pf.ctx, "mirrors")
		if err != nil {
			return err
		}
		for _, r := range rows {
			seen[fmt.Sprint(r["lastRefresh"])] = struct{}{}
		}
		if len(seen) < 3 {
			return fmt.Errorf("saw %d refresh times: %v", len(seen), rows)
		}
		return nil
	})
}

// Revoking one of the mirror user's ACLs on the source interrupts only the kind of copying that
// needs that ACL, and the node reports the error. Nothing is truncated, stopped or deleted, and the
// mirror catches up when the ACL is restored. KAGAMI_SOURCE_PERMISSIONS=old adds Kafka 3.9 and 2.8.
func TestRevokedSourcePermissionInterruptsOnlyItsSync(t *testing.T) {
	t.Parallel()
	versions := []kafka.Version{kafka.V44}
	if os.Getenv("KAGAMI_SOURCE_PERMISSIONS") != "" {
		versions = append(versions, kafka.V39, kafka.V28)
	}
	for _, v := range versions {
		t.Run(string(v), func(t *testing.T) { revokeEachPermission(t, newPermissionsFixture(t, v)) })
	}
}

func revokeEachPermission(t *testing.T, w *permissionsFixture) {
	t.Helper()
	read := mirrorACL(kmsg.ACLResourceTypeTopic, "sr-", kmsg.ACLOperationRead)
	describe := mirrorACL(kmsg.ACLResourceTypeTopic, "sr-", kmsg.ACLOperationDescribe)
	configs := mirrorACL(kmsg.ACLResourceTypeTopic, "sr-", kmsg.ACLOperationDescribeConfigs)
	group := mirrorACL(kmsg.ACLResourceTypeGroup, permissionsGroup, kmsg.ACLOperationDescribe)
	shares := mirrorACL(kmsg.ACLResourceTypeGroup, permissionsShareGroup, kmsg.ACLOperationDescribe)
	cluster := mirrorACL(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationDescribe)
	w.grant(read, configs, group, shares, cluster)
	testkit.Await(w.t, "discovered", func() error {
		_, err := w.b.Topic(w.ctx, "sr-gone")
		return err
	})
	w.changeAllExcept()()

	// Without READ, fetching stops, but configs, offsets and ACLs are still copied.
	w.grant(describe)
	w.revoke(read)
	others := w.changeAllExcept("data")
	// Wait for the error before producing, because a fetch in flight could still return new records.
	w.awaitError(permissionsTopic, "TOPIC_AUTHORIZATION_FAILED")
	// first, because records that cannot be copied hold the offsets back.
	others()
	missed := w.appendRecords()
	w.changeAllExcept("data", "group", "share group")()
	require.Error(t, missed(), "no data without READ")
	w.grant(read)
	testkit.Await(w.t, "data again", missed)
	w.awaitError(permissionsTopic, "")

	// Revoke the other permissions one at a time. Each revocation must increase the sync error
	// counter named in its row. The group rows cause errors because the mirror can still list the
	// groups but can no longer read their offsets.
	for _, row := range []struct {
		part, counter string
		right         aclBinding
	}{
		{"configs", "topic_config", configs}, {"group", "consumer_group_offset", group},
		{"share group", "share_group_offset", shares},
	} {
		change := w.sourceChanges()[row.part]
		if change == nil {
			continue
		}
		w.revoke(row.right)
		missed := change()
		others := w.changeAllExcept(row.part)
		w.awaitSyncError(row.counter)
		others()
		require.Error(t, missed(), row.part)
		w.grant(row.right)
		testkit.Await(w.t, row.part+" again", missed)
	}

	// Without DESCRIBE on the cluster, ACL sync stops. The source also stops listing the groups
	// that the mirror may not describe, so those groups do not count as sync errors.
	w.revoke(cluster, group)
	missed = w.changeACLs()
	missedGroup := w.changeGroupOffset()
	others = w.changeAllExcept("ACLs", "group")
	before, err := listACLs(w.ctx, w.b)
	require.NoError(t, err)
	w.awaitACLsUnreadable()
	failed, err := w.syncErrorCount("consumer_group_offset")
	require.NoError(t, err)
	others()
	w.awaitRefreshes()
	now, err := listACLs(w.ctx, w.b)
	require.NoError(t, err)
	require.Equal(t, before, now, "nothing is removed")
	require.Contains(t, now, cluster.String())
	require.Error(t, missedGroup())
	after, err := w.syncErrorCount("consumer_group_offset")
	require.NoError(t, err)
	require.Equal(t, failed, after, "invisible groups must not count as errors")
	w.grant(cluster, group)
	testkit.Await(w.t, "ACLs again", missed)
	testkit.Await(w.t, "offsets again", missedGroup)

	// Without any permission, the mirror cannot see the source's topics, but it must not treat them
	// as deleted. A topic that really was deleted becomes FAILED once the permissions are restored.
	had, err := w.b.TopicEnds(w.ctx, permissionsTopic)
	require.NoError(t, err)
	w.revoke(cluster) // first, because the mirror would otherwise copy the other revocations
	w.awaitACLsUnreadable()
	w.revoke(read, describe, configs, group, shares)
	w.awaitError(permissionsTopic, "TOPIC_AUTHORIZATION_FAILED")
	_, err = w.a.Admin.DeleteTopic(w.ctx, "sr-gone")
	require.NoError(t, err)
	missed = w.appendRecords()
	w.awaitRefreshes()
	for _, topic := range []string{permissionsTopic, "sr-gone"} {
		w.awaitError(topic, "failed on the remote cluster with")
	}
	got, err := w.b.TopicEnds(w.ctx, permissionsTopic)
	require.NoError(t, err)
	require.Equal(t, had, got)
	now, err = listACLs(w.ctx, w.b)
	require.NoError(t, err)
	require.Contains(t, now, read.String(), "the copied ACL must be kept")
	w.grant(read, configs, group, shares, cluster)
	testkit.Await(w.t, "data again", missed)
	w.awaitState("m", "FAILED", "sr-gone")
	ends, err := w.b.TopicEnds(w.ctx, "sr-gone")
	require.NoError(t, err)
	require.Zero(t, ends[0].Start)
	require.GreaterOrEqual(t, ends[0].End, int64(10), "the data is kept")
	w.changeAllExcept()()
	require.NotContains(t, w.node.Process().Log(), "-4711")
}

func (pf *permissionsFixture) awaitACLsUnreadable() {
	pf.t.Helper()
	testkit.Await(pf.t, "the note about the ACLs", func() error {
		res, err := Run(pf.ctx, "kagami", "status", "-b", pf.bootstrap())
		if err == nil && !strings.Contains(res.Stdout, "ACLs cannot be copied") {
			err = fmt.Errorf("the status is %s%s", res.Stdout, res.Stderr)
		}
		return err
	})
}
