package mirroring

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
	"kagami/actors/mirror"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/kafka/stub"
)

// setACLs is what the source has from here on.
func setACLs(src *stub.Cluster, acls ...messages.ACL) {
	src.Update(func(s *stub.State) {
		s.ACLs = nil
		for _, a := range acls {
			r := kmsg.NewDescribeACLsResponseResource()
			r.ResourceType, r.ResourceName, r.ResourcePatternType = kmsg.ACLResourceType(a.Type), a.Name, kmsg.ACLResourcePatternType(a.Pattern)
			e := kmsg.NewDescribeACLsResponseResourceACL()
			e.Principal, e.Host, e.Operation, e.PermissionType = a.Principal, a.Host, kmsg.ACLOperation(a.Operation), kmsg.ACLPermissionType(a.Permission)
			r.ACLs = append(r.ACLs, e)
			s.ACLs = append(s.ACLs, r)
		}
	})
}

// acls is nil if the node has these entries and no others.
func (n *mirrorNode) acls(want ...messages.ACL) func() error {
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

// K6, D30, D53: ACLs follow the source, with what it has; the operator's own stay; a
// source that can't be read, or not be asked, takes nothing away.
func TestK6D30D53ACLs(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 2, 1)
	dir := t.TempDir()
	n := startMirrorNode(t, dir, withAuthorizer)
	own, copied, later := actortest.ReadACL("own"), actortest.ReadACL("copied"), actortest.Denied(actortest.ReadACL("later"))
	n.submit(messages.CreateACLs{Entries: []messages.ACL{own, actortest.MirrorACL("m")}})
	setACLs(src, copied, actortest.MirrorACL("of the source"))
	n.create(src)
	n.begin(src, "t")
	n.await("copied", n.acls(own, actortest.MirrorACL("m"), copied))
	require.Equal(t, []string{"m"}, n.store.Image().ACL(copied).Mirrors)
	setACLs(src, copied, later, own)
	n.await("copied as well", n.acls(own, actortest.MirrorACL("m"), copied, later))

	// Whose they are is known over a restart; the source can't be read now.
	require.NoError(t, n.stop())
	setACLs(src, own)
	var code atomic.Int32
	code.Store(31) // CLUSTER_AUTHORIZATION_FAILED
	src.Edit(29, func(_ *stub.Request, resp kmsg.Response) {
		if c := int16(code.Load()); c != 0 {
			resp.(*kmsg.DescribeACLsResponse).ErrorCode, resp.(*kmsg.DescribeACLsResponse).Resources = c, nil
		}
	})
	n = startMirrorNode(t, dir, withAuthorizer)
	n.await("counted", func() error {
		if n.Mirrors.SyncErrors(mirror.SyncACLs) == 0 {
			return fmt.Errorf("no error is counted")
		}
		return nil
	})
	require.NoError(t, n.acls(own, actortest.MirrorACL("m"), copied, later)())
	code.Store(54) // SECURITY_DISABLED
	n.refreshTwice()
	failed := n.Mirrors.SyncErrors(mirror.SyncACLs)
	n.refreshTwice()
	require.Equal(t, failed, n.Mirrors.SyncErrors(mirror.SyncACLs), "that is no error")
	require.NoError(t, n.acls(own, actortest.MirrorACL("m"), copied, later)())

	// Out of the rules nothing goes, nor with the topics paused.
	n.alter(messages.ResourceClusterMirror, "m", config.MirrorACLInclude, "TOPIC;copied")
	n.submit(messages.PauseMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}}})
	n.awaitIn(messages.StatePaused, actortest.TP("t", 0))
	require.NoError(t, n.refresh())
	code.Store(0)
	require.NoError(t, n.refresh())
	require.NoError(t, n.refresh())
	require.NoError(t, n.acls(own, actortest.MirrorACL("m"), copied, later)())
	n.submit(messages.ResumeMirrorTopics{Mirror: "m", Topics: []messages.MirrorTopic{{Name: "t"}}})
	n.await("removed", n.acls(own, actortest.MirrorACL("m"), later))
	n.alter(messages.ResourceClusterMirror, "m", config.MirrorACLInclude, "")
	n.refreshTwice()
	require.NoError(t, n.acls(own, actortest.MirrorACL("m"), later)())
	n.alter(messages.ResourceClusterMirror, "m", config.MirrorACLInclude, "*")
	n.await("removed as well", n.acls(own, actortest.MirrorACL("m")))
	var told []string
	for _, e := range n.logs.FilterMessage("ACLs follow the source").All() {
		told = append(told, fmt.Sprint(slices.Collect(maps.Values(e.ContextMap()))))
	}
	require.Contains(t, strings.Join(told, "\n"), copied.String())
}

// A broker of the source that lags doesn't know an entry yet, or doesn't answer: nothing
// goes until all of them say so. What is new is copied meanwhile.
func TestACLsOfALaggingBroker(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 2, 1)
	n := startMirrorNode(t, t.TempDir(), withAuthorizer)
	first, second := actortest.Denied(actortest.ReadACL("t")), actortest.Denied(actortest.ReadACL("u"))
	setACLs(src, first)
	n.create(src)
	n.begin(src, "t")
	n.await("copied", n.acls(first))
	before := n.store.Image().ACL(first).ID
	var mode atomic.Int32
	src.Edit(29, func(r *stub.Request, resp kmsg.Response) {
		a := resp.(*kmsg.DescribeACLsResponse)
		switch {
		case mode.Load() == 0 && r.Broker == 0:
			a.Resources = nil
		case mode.Load() == 1 && r.Broker == 1:
			a.ErrorCode, a.Resources = 41, nil
		}
	})
	asked := func(broker int32, more int) func() error {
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
			if is := count(); is < at {
				return fmt.Errorf("%d of %d", is, at)
			}
			return nil
		}
	}
	n.await("the lagging one was asked", asked(0, 3))
	n.refreshTwice()
	require.NotNil(t, n.store.Image().ACL(first))
	require.Equal(t, before, n.store.Image().ACL(first).ID, "it never went")
	require.Zero(t, n.Mirrors.SyncErrors(mirror.SyncACLs))

	mode.Store(1)
	setACLs(src, second)
	n.await("what is new", n.acls(first, second))
	n.await("the other one was asked", asked(1, 3))
	n.refreshTwice()
	require.NoError(t, n.acls(first, second)())
	require.Positive(t, n.Mirrors.SyncErrors(mirror.SyncACLs))
	mode.Store(2)
	n.await("gone", n.acls(second))
}

// Without an authorizer here ACLs mean nothing, and the source isn't even asked.
func TestACLsWithoutAuthorizer(t *testing.T) {
	t.Parallel()
	src := stubSource(t, 1, 1)
	n := startMirrorNode(t, t.TempDir())
	setACLs(src, actortest.ReadACL("t"))
	src.Edit(29, func(_ *stub.Request, _ kmsg.Response) { t.Error("the source was asked for its ACLs") })
	n.create(src)
	n.begin(src, "t")
	n.refreshTwice()
	require.NoError(t, n.acls()())
	require.Zero(t, n.Mirrors.SyncErrors(mirror.SyncACLs))
}
