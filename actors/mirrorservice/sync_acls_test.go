package mirrorservice

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/actors/actortest"
	"kagami/actors/mirror/syncrun"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// setACLs replaces the source's ACLs.
func setACLs(src *stub.Cluster, acls ...messages.ACL) {
	src.Update(func(s *stub.State) {
		s.ACLs = nil
		for _, a := range acls {
			r := kmsg.NewDescribeACLsResponseResource()
			r.ResourceType = kmsg.ACLResourceType(a.Type)
			r.ResourceName = a.Name
			r.ResourcePatternType = kmsg.ACLResourcePatternType(a.Pattern)
			e := kmsg.NewDescribeACLsResponseResourceACL()
			e.Principal = a.Principal
			e.Host = a.Host
			e.Operation = kmsg.ACLOperation(a.Operation)
			e.PermissionType = kmsg.ACLPermissionType(a.Permission)
			r.ACLs = append(r.ACLs, e)
			s.ACLs = append(s.ACLs, r)
		}
	})
}

// hasACLs returns a check that the node has exactly the given ACLs.
func (n *testNode) hasACLs(want ...messages.ACL) func() error {
	slices.SortFunc(want, messages.ACL.Compare)
	return func() error {
		var got []messages.ACL
		for _, s := range n.store.Image().ACLs() {
			got = append(got, s.ACL)
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("%v, want %v", got, want)
		}
		return nil
	}
}

const withAuthorizer = config.AuthorizerClass + "=" + config.StandardAuthorizer

// The mirror adds and removes ACLs to match the source, but keeps the ACLs that the operator
// created locally. Nothing is removed while the source's ACLs cannot be read.
func TestACLSyncKeepsLocalACLs(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 1)
		dir := t.TempDir()
		n := startNode(t, dir, withAuthorizer)
		own := actortest.ReadACL("own")
		copied := actortest.ReadACL("copied")
		later := actortest.Denied(actortest.ReadACL("later"))
		n.submit(messages.CreateACLs{Entries: []messages.ACL{own, actortest.MirrorACL("m")}})
		setACLs(src, copied, actortest.MirrorACL("of the source"))
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Await(t, "copied", n.hasACLs(own, actortest.MirrorACL("m"), copied))
		require.Equal(t, []string{"m"}, n.store.Image().ACL(copied).Mirrors)
		setACLs(src, copied, later, own)
		testkit.Await(t, "copied as well", n.hasACLs(own, actortest.MirrorACL("m"), copied, later))

		// Make the source's ACLs unreadable, and restart the node to check that it remembers which
		// ACLs the mirror copied.
		require.NoError(t, n.stop())
		setACLs(src, own)
		var code atomic.Int32
		code.Store(31) // DescribeAcls on the source fails with CLUSTER_AUTHORIZATION_FAILED
		src.Edit(29, func(_ *stub.Request, resp kmsg.Response) {
			if c := int16(code.Load()); c != 0 {
				resp.(*kmsg.DescribeACLsResponse).ErrorCode, resp.(*kmsg.DescribeACLsResponse).Resources = c, nil
			}
		})
		n = startNode(t, dir, withAuthorizer)
		testkit.Eventually(t, func() bool {
			return strings.Contains(fmt.Sprint(n.Mirrors.Findings("m")), "ACLs cannot be copied")
		})
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.ACLs), "a denial is a result")
		require.NoError(t, n.hasACLs(own, actortest.MirrorACL("m"), copied, later)())
		code.Store(54) // DescribeAcls on the source now fails with SECURITY_DISABLED
		n.awaitSync()
		failed := n.Mirrors.SyncErrors(syncrun.ACLs)
		n.awaitSync()
		require.Equal(t, failed, n.Mirrors.SyncErrors(syncrun.ACLs), "SECURITY_DISABLED must not count as an error")
		require.NoError(t, n.hasACLs(own, actortest.MirrorACL("m"), copied, later)())

		// An ACL is not removed while all topics are paused or the mirror's ACL include rules do not
		// select it.
		n.alter(messages.ResourceClusterMirror, "m", config.MirrorACLInclude, "TOPIC;copied")
		n.submit(messages.PauseMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}}})
		n.awaitState(messages.StatePaused, actortest.TP("t", 0))
		n.awaitSync() // a sync that began earlier still includes the topic
		code.Store(0)
		require.NoError(t, n.refresh())
		require.NoError(t, n.refresh())
		require.NoError(t, n.hasACLs(own, actortest.MirrorACL("m"), copied, later)())
		n.submit(messages.ResumeMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}}})
		testkit.Await(t, "removed", n.hasACLs(own, actortest.MirrorACL("m"), later))
		n.alter(messages.ResourceClusterMirror, "m", config.MirrorACLInclude, "")
		n.awaitSync()
		require.NoError(t, n.hasACLs(own, actortest.MirrorACL("m"), later)())
		n.alter(messages.ResourceClusterMirror, "m", config.MirrorACLInclude, "*")
		testkit.Await(t, "removed as well", n.hasACLs(own, actortest.MirrorACL("m")))
		var logged []string
		for _, e := range n.logs.FilterMessage("synced ACLs from the source").All() {
			logged = append(logged, fmt.Sprint(slices.Collect(maps.Values(e.ContextMap()))))
		}
		require.Contains(t, strings.Join(logged, "\n"), copied.String())
	})
}

// A copied ACL is not removed while any source broker still has it or returns an error. New ACLs
// are copied regardless.
func TestACLRemovalNeedsAllSourceBrokers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 2, 1)
		// A sync may ask either broker first, so the test needs many of them.
		n := startNode(t, t.TempDir(), withAuthorizer, config.MirrorRefreshInterval+"=1000")
		first := actortest.Denied(actortest.ReadACL("t"))
		second := actortest.Denied(actortest.ReadACL("u"))
		setACLs(src, first)
		n.createMirror(src)
		n.startTopics(src, "t")
		testkit.Await(t, "copied", n.hasACLs(first))
		before := n.store.Image().ACL(first).ID
		var mode atomic.Int32
		src.Edit(29, func(r *stub.Request, resp kmsg.Response) {
			a := resp.(*kmsg.DescribeACLsResponse)
			switch {
			case mode.Load() == 0 && r.Broker == 0:
				a.Resources = nil
			case mode.Load() == 1 && r.Broker == 1:
				a.ErrorCode = 41
				a.Resources = nil
			}
		})
		requested := func(broker int32, more int) func() error {
			count := func() (c int) {
				for _, s := range src.Seen(29) {
					if s.Broker == broker {
						c++
					}
				}
				return c
			}
			at := count() + more
			return func() error {
				if current := count(); current < at {
					return fmt.Errorf("%d of %d", current, at)
				}
				return nil
			}
		}
		testkit.Await(t, "requests to the lagging broker", requested(0, 3))
		n.awaitSync()
		require.NotNil(t, n.store.Image().ACL(first))
		require.Equal(t, before, n.store.Image().ACL(first).ID, "the ACL must never have been removed")
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.ACLs))

		mode.Store(1)
		setACLs(src, second)
		testkit.Await(t, "new ACL copied", n.hasACLs(first, second))
		testkit.Await(t, "requests to the failing broker", requested(1, 3))
		n.awaitSync()
		require.NoError(t, n.hasACLs(first, second)())
		require.Positive(t, n.Mirrors.SyncErrors(syncrun.ACLs))
		mode.Store(2)
		testkit.Await(t, "gone", n.hasACLs(second))
	})
}

func TestSourceACLsAreNotedButNotCopiedWithoutLocalAuthorizer(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		src := stubSource(t, 1, 1)
		n := startNode(t, t.TempDir())
		setACLs(src, actortest.ReadACL("t"))
		n.createMirror(src)
		n.startTopics(src, "t")
		n.awaitSync()
		require.NoError(t, n.hasACLs()())
		require.Zero(t, n.Mirrors.SyncErrors(syncrun.ACLs))
		require.Contains(t, fmt.Sprint(n.Mirrors.Findings("m")), "this cluster has no authorizer")

		// A failure that says nothing about the source's ACLs leaves the note in place.
		src.Edit(29, func(_ *stub.Request, resp kmsg.Response) {
			resp.(*kmsg.DescribeACLsResponse).ErrorCode, resp.(*kmsg.DescribeACLsResponse).Resources = 41, nil
		})
		testkit.Eventually(t, func() bool { return n.Mirrors.SyncErrors(syncrun.ACLs) > 0 })
		require.Contains(t, fmt.Sprint(n.Mirrors.Findings("m")), "this cluster has no authorizer")
	})
}
