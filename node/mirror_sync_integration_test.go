//go:build integration

package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

// sourceACLCount returns how many ACLs the source gets: enough that one sync needs several
// controller commands. KAGAMI_SYNC_ACLS overrides it.
func sourceACLCount(t *testing.T) int {
	t.Helper()
	text := os.Getenv("KAGAMI_SYNC_ACLS")
	if text == "" {
		return 6000
	}
	n, err := strconv.Atoi(text)
	require.NoError(t, err)
	return n
}

// numberedACL returns a distinct ACL for each i, with a mix of topics and groups, and of allow and
// deny.
func numberedACL(i int) messages.ACL {
	a := messages.ACL{
		Type: messages.ACLTopic, Pattern: messages.ACLLiteral, Name: fmt.Sprintf("of-the-source-%06d", i),
		Principal: fmt.Sprintf("User:CN=user-%d,OU=service", i%97),
		Host:      "*", Operation: messages.ACLRead, Permission: messages.ACLAllow,
	}
	if i%2 == 1 {
		a.Type = messages.ACLGroup
	}
	if i%3 == 0 {
		a.Pattern = messages.ACLPrefixed
		a.Permission = messages.ACLDeny
	}
	return a
}

func numberedACLs(from, to int) []messages.ACL {
	var out []messages.ACL
	for i := from; i < to; i++ {
		out = append(out, numberedACL(i))
	}
	return out
}

func aclCreations(acls []messages.ACL) []kmsg.CreateACLsRequestCreation {
	var out []kmsg.CreateACLsRequestCreation
	for _, a := range acls {
		out = append(out, kmsg.CreateACLsRequestCreation{
			ResourceType: kmsg.ACLResourceType(a.Type), ResourceName: a.Name,
			ResourcePatternType: kmsg.ACLResourcePatternType(a.Pattern),
			Principal:           a.Principal, Host: a.Host, Operation: kmsg.ACLOperation(a.Operation),
			PermissionType: kmsg.ACLPermissionType(a.Permission),
		})
	}
	return out
}

// aclGuard checks that certain ACLs are present in every metadata image of every node.
type aclGuard struct {
	mu   sync.Mutex
	kept map[messages.ACL]keptACL
	bad  []string
}

type keptACL struct {
	owners []string // mirrors that must be recorded as having copied the ACL; nil skips this check
	from   int64    // first metadata offset that must contain the ACL
}

func (g *aclGuard) watch(n *nodetest.Node) {
	n.Store.Subscribe(func(d metadata.Delta) {
		g.mu.Lock()
		defer g.mu.Unlock()
		for a, kept := range g.kept {
			now := d.New.ACL(a)
			if d.New.Offset() >= kept.from && len(g.bad) < 10 &&
				(now == nil || (kept.owners != nil && !slices.Equal(now.Mirrors, kept.owners))) {
				g.bad = append(g.bad, fmt.Sprintf("node %d at %d: %s is %v", n.Config.NodeID, d.New.Offset(), a, now))
			}
		}
	})
}

// expectAlwaysPresent requires the ACLs to be present in the given image and all later ones.
func (g *aclGuard) expectAlwaysPresent(acls []messages.ACL, owners []string, in *metadata.Image) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, a := range acls {
		g.kept[a] = keptACL{owners, in.Offset()}
	}
}

// Two mirrors with overlapping rules copy thousands of ACLs to a three-node cluster. First the
// controller and then a mirror coordinator stops in the middle of a sync. The operator's ACLs, and
// those that never change on the source, must not disappear from the destination at any point.
func TestACLSyncSurvivesNodeRestarts(t *testing.T) {
	t.Parallel()
	count := sourceACLCount(t)
	src := nodetest.Start(t, t.TempDir(), nodetest.EnableACLs, "super.users=User:ANONYMOUS")
	// A client repeats a request after 10 s, and a repeated deletion of ACLs would match nothing.
	srcCl := testkit.Client(t, src.Kafka(), kgo.RequestTimeoutOverhead(testkit.Timeout))
	nodetest.CreateTopic(t, srcCl, "t", 1, 5, nil)
	nodetest.CreateTopic(t, srcCl, "u", 1, 5, nil)
	c := nodetest.StartCluster(t, nodetest.EnableACLs, "super.users=User:ANONYMOUS",
		"mirror.metadata.refresh.interval.ms=1000")
	adm, dstCl, _ := c.Connect(1)

	stay := numberedACLs(0, count/2)
	first := numberedACLs(count/2, count)
	second := numberedACLs(count, count+count/2)
	own := []messages.ACL{
		numberedACL(0), first[1], {
			Type: messages.ACLTopic, Pattern: messages.ACLLiteral, Name: "here", Principal: "User:op", Host: "*",
			Operation: messages.ACLWrite, Permission: messages.ACLDeny,
		},
	}
	nodetest.CreateACLs(t, dstCl, aclCreations(own)...)
	guard := &aclGuard{kept: map[messages.ACL]keptACL{}}
	testkit.Await(t, "the operator's ACLs on node 1", func() error {
		if n := len(c.Nodes[1].Store.Image().ACLs()); n < len(own) {
			return fmt.Errorf("%d entries", n)
		}
		return nil
	})
	guard.expectAlwaysPresent(own, []string{}, c.Nodes[1].Store.Image())
	for id := range c.Nodes {
		guard.watch(c.Nodes[id])
	}
	createAll := func(acls []messages.ACL) {
		for part := range slices.Chunk(acls, 2000) {
			nodetest.CreateACLs(t, srcCl, aclCreations(part)...)
		}
	}
	deleteAll := func(acls []messages.ACL) {
		for part := range slices.Chunk(acls, 500) {
			nodetest.DeleteACLs(t, srcCl, aclCreations(part)...)
		}
	}
	createAll(append(slices.Clone(stay), first...))
	want := func(sets ...[]messages.ACL) []messages.ACL {
		out := slices.Concat(append(sets, own)...)
		slices.SortFunc(out, messages.ACL.Compare)
		return slices.Compact(out)
	}
	converge := func(what string, want []messages.ACL) {
		t.Helper()
		began := time.Now()
		for id, n := range c.Nodes {
			testkit.Await(t, fmt.Sprintf("%s on node %d", what, id), func() error {
				got := n.Store.Image().ACLs()
				if !slices.EqualFunc(got, want, func(s metadata.StoredACL, a messages.ACL) bool { return s.ACL == a }) {
					return fmt.Errorf("%d entries, want %d", len(got), len(want))
				}
				return nil
			})
		}
		t.Logf("%s: after %s", what, time.Since(began).Round(time.Millisecond))
	}

	bootstrap := src.Kafka()
	mirror := func(name, topic, rules string) {
		nodetest.CreateMirror(t, adm, name, map[string]*string{
			"bootstrap.servers": &bootstrap, "mirror.acl.include": &rules,
		})
		nodetest.StartTopics(t, adm, src, name, topic)
	}
	mirror("some", "t", "TOPIC")
	// Pick a name for the second mirror that puts its coordinator on a node other than the
	// controller.
	all := ""
	testkit.Await(t, "a mirror whose coordinator is not the controller", func() error {
		image := c.Nodes[1].Store.Image()
		for i := range 100 {
			all = fmt.Sprint("all-", i)
			if id, _ := image.Coordinator(messages.MirrorStateTopic, all); id != messages.NoNode &&
				id != image.Controller() {
				return nil
			}
		}
		return fmt.Errorf("there is none")
	})
	mirror(all, "u", "*")
	converge("copied", want(stay, first))
	guard.expectAlwaysPresent(stay[1:], nil, c.Nodes[1].Store.Image())

	// Replace half of the ACLs, and stop a node as soon as the first change arrives.
	begun := func(set []messages.ACL) func() error {
		return func() error {
			for id := range c.Nodes {
				image := c.Nodes[id].Store.Image()
				isForeign := func(a messages.ACL) bool { return !slices.Contains(own, a) && image.ACL(a) != nil }
				if slices.ContainsFunc(set, isForeign) {
					return nil
				}
			}
			return fmt.Errorf("nothing has changed")
		}
	}
	change := func(what string, victim func() messages.NodeID, from, to []messages.ACL) {
		t.Helper()
		createAll(to[:len(to)/2])
		testkit.Await(t, "the sync has begun", begun(to))
		id := victim()
		var ending sync.WaitGroup
		ending.Go(func() { c.Stop(id) })
		createAll(to[len(to)/2:])
		deleteAll(from)
		ending.Wait()
		converge(what, want(stay, to))
		c.Start(id)
		guard.watch(c.Nodes[id])
		converge(what+" and restarted", want(stay, to))
	}
	change("the controller stopped", func() messages.NodeID {
		return c.Nodes[1].Store.Image().Controller()
	}, first, second)
	coordinator := func() messages.NodeID {
		for id := range c.Nodes {
			at, _ := c.Nodes[id].Store.Image().Coordinator(messages.MirrorStateTopic, all)
			return at
		}
		return messages.NoNode
	}
	change("the coordinator's node stopped", coordinator, second, first)

	// An ACL that matches the rules of both mirrors must be recorded as copied by both.
	for id := range c.Nodes {
		testkit.Await(t, "owners", func() error {
			for _, s := range c.Nodes[id].Store.Image().ACLs() {
				want := []string{all}
				switch {
				case slices.Contains(own, s.ACL):
					want = nil
				case s.Type == messages.ACLTopic:
					want = []string{all, "some"}
				}
				got := slices.Sorted(slices.Values(s.Mirrors))
				if !slices.Equal(got, want) {
					return fmt.Errorf("%s is owned by %v, want %v", s.ACL, got, want)
				}
			}
			return nil
		})
	}
	guard.mu.Lock()
	defer guard.mu.Unlock()
	require.Empty(t, guard.bad)
	require.Empty(t, c.Logs.FilterMessage("actor panicked").All())
}

// commitGroups commits an offset in every partition of topic t, for the named groups and one share
// group.
func commitGroups(ctx context.Context, adm *kadm.Client, names []string, partitions int32, offset int64) error {
	var all kadm.Offsets
	for p := range partitions {
		all.AddOffset("t", p, offset, -1)
	}
	for _, name := range names {
		if err := adm.CommitAllOffsets(ctx, name, all); err != nil {
			return err
		}
	}
	res, err := adm.AlterShareGroupOffsets(ctx, "shares", all)
	return errors.Join(err, res.Error())
}

// clampedOffset returns the offset that the destination should store when a group commits offset on
// the source. Mirrored offsets are capped at the log end, which is 0 for every partition except
// partition 0.
func clampedOffset(partition int32, offset int64) int64 {
	if partition == 0 {
		return offset
	}
	return 0
}

// checkGroupOffsets returns nil if all groups have the expected offset in every partition.
func checkGroupOffsets(ctx context.Context, adm *kadm.Client, names []string, partitions int32, offset int64) error {
	for _, name := range names {
		got, err := adm.FetchOffsets(ctx, name)
		if err != nil {
			return err
		}
		for p := range partitions {
			if o, ok := got.Lookup("t", p); !ok || o.At != clampedOffset(p, offset) || o.Err != nil {
				return fmt.Errorf("group %s is at %v of partition %d, want %d", name, o.At, p, clampedOffset(p, offset))
			}
		}
	}
	described, err := adm.DescribeShareGroupOffsets(ctx, "shares")
	if err != nil {
		return err
	}
	for p := range partitions {
		if o, ok := described["shares"].Offsets.Lookup("t", p); !ok || o.StartOffset != clampedOffset(p, offset) {
			return fmt.Errorf("the share group begins at %v of partition %d, want %d",
				o.StartOffset, p, clampedOffset(p, offset))
		}
	}
	return nil
}

// Group offsets are synced when partition leaders and the group, share and mirror coordinators are
// on different nodes, and after the mirror coordinator's node stops.
func TestOffsetSyncSurvivesCoordinatorShutdown(t *testing.T) {
	t.Parallel()
	const partitions = 6
	c, src := startMirroringCluster(t, partitions, "mirror.metadata.refresh.interval.ms=1000",
		"offsets.topic.num.partitions=6", "share.coordinator.state.topic.num.partitions=6")
	_, _, source := nodetest.Connect(t, src.Kafka())
	var names []string
	for i := range 12 {
		names = append(names, fmt.Sprint("g", i))
	}
	testkit.Await(t, "commits on the source", func() error {
		return commitGroups(t.Context(), source, names, partitions, 7)
	})
	_, _, adm := c.Connect(1)
	testkit.Await(t, "offsets are synced", func() error {
		return checkGroupOffsets(t.Context(), adm, names, partitions, 7)
	})
	leaders := map[messages.NodeID]bool{}
	for _, topic := range []string{"t", messages.ConsumerOffsetsTopic, messages.ShareGroupStateTopic} {
		for _, p := range c.Nodes[1].Store.Image().Topic(topic).Partitions {
			leaders[p.Leader] = true
		}
	}
	require.Len(t, leaders, 3)

	coordinator, _ := c.Nodes[1].Store.Image().Coordinator(messages.MirrorStateTopic, "m")
	c.Stop(coordinator)
	_, _, adm = nodetest.Connect(t, c.Addrs()[0])
	require.NoError(t, commitGroups(t.Context(), source, names, partitions, 9))
	testkit.Await(t, "the new coordinator syncs offsets", func() error {
		return checkGroupOffsets(t.Context(), adm, names, partitions, 9)
	})
}
