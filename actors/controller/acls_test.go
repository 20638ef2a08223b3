package controller

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func filterByResourceType(kind messages.ACLResourceType) messages.ACLFilter {
	return messages.ACLFilter{
		Type: kind, Pattern: messages.ACLPatternAny, Operation: messages.ACLAny, Permission: messages.ACLPermissionAny,
	}
}

func TestCreateAndDeleteACLs(t *testing.T) {
	w := newFixture(t)
	bad := actortest.ReadACL("t")
	bad.Principal = "a"
	out := w.mustRun(messages.CreateACLs{Entries: []messages.ACL{
		actortest.ReadACL("t"), actortest.ReadACL("u"), actortest.ReadACL("t"),
	}})
	require.Len(t, out.Items, 3)
	require.Len(t, w.img.ACLs(), 2)
	id := w.img.ACL(actortest.ReadACL("t")).ID
	before := w.img.Offset()
	w.mustRun(messages.CreateACLs{Entries: []messages.ACL{actortest.ReadACL("t")}})
	require.Equal(t, before, w.img.Offset(), "an existing ACL must not be rewritten")
	require.Equal(t, id, w.img.ACL(actortest.ReadACL("t")).ID)
	require.ErrorIs(t, w.run(messages.CreateACLs{Entries: []messages.ACL{bad}}).Items[0].Err,
		messages.ErrInvalidRequest)
	require.ErrorIs(t,
		w.run(messages.CreateACLs{Entries: []messages.ACL{actortest.ReadACL("no \xff text")}}).Items[0].Err,
		messages.ErrInvalidRequest)

	mirror := actortest.MirrorACL("x")
	w.mustRun(messages.CreateACLs{Entries: []messages.ACL{mirror, actortest.ReadACL("m")}})
	out = w.run(messages.DeleteACLs{Filters: []messages.ACLFilter{
		filterByResourceType(messages.ACLAnyResource), filterByResourceType(messages.ACLTopic), {},
	}})
	require.Len(t, out.Items[0].ACLs, 4)
	require.Len(t, out.Items[1].ACLs, 3, "an ACL that matches two filters must appear in both results")
	require.ErrorIs(t, out.Items[2].Err, messages.ErrInvalidRequest)
	require.Empty(t, w.img.ACLs())
}

// An ACL that several mirrors have copied remains until the last of them removes it.
func TestMirrorRemovesOnlyACLsThatItCopied(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m1")
	w.createMirror("m2")
	follow := func(mirror string, changes ...messages.ACLChange) messages.Outcome {
		return w.run(messages.FollowACLs{Mirror: mirror, Changes: changes})
	}
	has := func(name string) messages.ACLChange { return messages.ACLChange{ACL: actortest.ReadACL(name)} }
	removed := func(name string) messages.ACLChange {
		return messages.ACLChange{ACL: actortest.ReadACL(name), Gone: true}
	}
	owners := func(name string) []string {
		t.Helper()
		require.NotNil(t, w.img.ACL(actortest.ReadACL(name)), name)
		return w.img.ACL(actortest.ReadACL(name)).Mirrors
	}
	w.mustRun(messages.CreateACLs{Entries: []messages.ACL{actortest.ReadACL("op"), actortest.MirrorACL("op")}})

	require.NoError(t, follow("m1", has("op"), has("both"), has("both"), has("one")).Err)
	require.NoError(t, follow("m2", has("both"), has("two")).Err)
	require.Empty(t, owners("op"), "the operator must keep ownership")
	require.Equal(t, []string{"m1", "m2"}, owners("both"))
	before := w.img.Offset()
	require.NoError(t, follow("m2", has("both"), removed("op"), removed("one"), removed("nowhere"), messages.ACLChange{
		ACL: actortest.MirrorACL("op"), Gone: true,
	}).Err)
	require.Equal(t, before, w.img.Offset(), "ACLs of the operator and of other mirrors must not change")
	require.NotNil(t, w.img.ACL(actortest.MirrorACL("op")))

	out := follow("m1", messages.ACLChange{ACL: actortest.MirrorACL("m1")}, messages.ACLChange{},
		removed("both"), removed("one"))
	require.ErrorIs(t, out.Items[0].Err, messages.ErrInvalidRequest)
	require.ErrorIs(t, out.Items[1].Err, messages.ErrInvalidRequest)
	require.NoError(t, messages.Outcome{Items: out.Items[2:]}.Failure())
	require.Equal(t, []string{"m2"}, owners("both"), "the other mirror must still own the ACL")
	require.Nil(t, w.img.ACL(actortest.ReadACL("one")))
	require.Nil(t, w.img.ACL(actortest.MirrorACL("m1")))

	w.mustRun(messages.CreateACLs{Entries: []messages.ACL{actortest.ReadACL("both")}})
	require.Empty(t, owners("both"), "creating the ACL must transfer it to the operator")
	require.NoError(t, follow("m2", removed("both")).Err)
	require.Empty(t, owners("both"))

	// Changes are rejected if the connection settings have changed or the mirror was deleted.
	old := messages.FollowACLs{
		Mirror: "m2", Changes: []messages.ACLChange{removed("two")},
		Expect: map[string]string{"bootstrap.servers": "elsewhere:1"},
	}
	require.ErrorIs(t, w.run(old).Err, messages.ErrSettingsChanged)
	old.Expect = map[string]string{"bootstrap.servers": "h:9092"}
	require.NoError(t, follow("m1", has("two")).Err)
	w.mustRun(messages.DeleteMirror{Name: "m2"})
	require.ErrorIs(t, w.run(old).Err, messages.ErrUnknownMirror)
	require.Equal(t, []string{"m1"}, owners("two"))
	w.mustRun(messages.DeleteMirror{Name: "m1"})
	require.Empty(t, owners("two"), "a deleted mirror must own no ACLs")
	require.True(t, w.img.ACL(actortest.ReadACL("two")).IsCopied())
	w.createMirror("m1")
	require.NoError(t, follow("m1", removed("two")).Err)
	require.Empty(t, owners("two"), "a new mirror with the same name must not own them")
}

func TestAlterScramValidatesCredentials(t *testing.T) {
	w := newFixture(t)
	set := func(user string, m messages.ScramMechanism, iterations int32) messages.ScramChange {
		return messages.ScramChange{
			User: user, Mechanism: m, Set: messages.ScramCredential{
				Salt: []byte{1}, StoredKey: make([]byte, m.KeySize()), ServerKey: make([]byte, m.KeySize()),
				Iterations: iterations,
			},
		}
	}
	out := w.mustRun(messages.AlterScram{
		OnlyFirst: true, Changes: []messages.ScramChange{set("first", messages.ScramSHA256, 4096)},
	})
	require.NoError(t, out.Items[0].Err)
	w.mustRun(messages.AlterScram{
		OnlyFirst: true, Changes: []messages.ScramChange{set("second", messages.ScramSHA256, 4096)},
	})
	require.Equal(t, []metadata.ScramUser{{Name: "first", Mechanism: messages.ScramSHA256}}, w.img.ScramUsers())
	out = w.run(messages.AlterScram{Changes: []messages.ScramChange{
		set("a", messages.ScramSHA512, 4095), set("a", messages.ScramSHA256, 16385),
		set("", messages.ScramSHA256, 4096), set("a", 7, 4096),
		set("twice", messages.ScramSHA256, 4096), {User: "twice", Mechanism: messages.ScramSHA256, Delete: true},
		{User: "first", Mechanism: messages.ScramSHA512, Delete: true},
	}})
	for i, want := range []error{
		messages.ErrUnacceptableCredential, messages.ErrUnacceptableCredential, messages.ErrUnacceptableCredential,
		messages.ErrUnsupportedSASL,
		messages.ErrDuplicateResource, messages.ErrDuplicateResource, messages.ErrResourceNotFound,
	} {
		require.ErrorIs(t, out.Items[i].Err, want, "change %d", i)
	}
	w.mustRun(messages.AlterScram{
		Changes: []messages.ScramChange{{User: "first", Mechanism: messages.ScramSHA256, Delete: true}},
	})
	require.Empty(t, w.img.ScramUsers())
}

func TestLocalPasswordRemovesTheImportedCredentialOfTheOtherMechanism(t *testing.T) {
	w := newFixture(t)
	set := func(user string, m messages.ScramMechanism) messages.ScramChange {
		return messages.ScramChange{
			User: user, Mechanism: m, Set: messages.ScramCredential{
				Salt: []byte{1}, StoredKey: make([]byte, m.KeySize()),
				ServerKey: make([]byte, m.KeySize()), Iterations: 4096,
			},
		}
	}
	for user, owners := range map[string][]string{"both": {"m"}, "imported": {"m"}, "local": nil} {
		w.mustRun(messages.AlterScram{Changes: []messages.ScramChange{set(user, messages.ScramSHA512)}})
		w.apply([]metadata.Record{
			metadata.OwnersRecord(messages.CredentialSetting(user, messages.ScramSHA512),
				metadata.Ownership{Mirrors: owners}),
		})
	}
	w.mustRun(messages.AlterScram{Changes: []messages.ScramChange{
		set("both", messages.ScramSHA256), set("both", messages.ScramSHA512), set("imported", messages.ScramSHA256),
		set("local", messages.ScramSHA256),
	}})
	require.Len(t, w.img.ScramUsers(), 5)
	require.NotContains(t, w.img.ScramUsers(), metadata.ScramUser{Name: "imported", Mechanism: messages.ScramSHA512})
	require.Empty(t, w.img.SettingsOf("m"))
}

func TestMirrorRemembersTheCopiesThatAnOperatorDeletes(t *testing.T) {
	w := newFixture(t)
	w.createMirror("m")
	follow := messages.FollowACLs{Mirror: "m"}
	for _, name := range []string{"a", "b", "gone"} {
		follow.Changes = append(follow.Changes, messages.ACLChange{ACL: actortest.ReadACL(name)})
	}
	w.mustRun(follow)
	w.mustRun(messages.FollowACLs{Mirror: "m", Changes: []messages.ACLChange{{ACL: follow.Changes[2].ACL, Gone: true}}})
	w.mustRun(messages.CreateACLs{Entries: []messages.ACL{actortest.ReadACL("local")}})
	quota := messages.QuotaSetting(namedUser("u"), messages.QuotaProduceRate)
	w.mustRun(messages.FollowSettings{
		Mirror: "m", Changes: []messages.SettingChange{{Setting: quota, Value: messages.SettingValue{Limit: 1}}},
	})
	require.Nil(t, w.img.Mirror("m").State.Revoked)

	w.mustRun(messages.DeleteACLs{Filters: []messages.ACLFilter{filterByResourceType(messages.ACLTopic)}})
	w.mustRun(messages.AlterClientQuotas{
		Entries: []messages.QuotaEntry{{Entity: quota.Entity, Values: []messages.QuotaValue{{Key: quota.Key}}}},
	})
	require.Equal(t, &[]int64{
		messages.TargetCopy{
			ACL: actortest.ReadACL("a"),
		}.Hash(),
		messages.TargetCopy{ACL: actortest.ReadACL("b")}.Hash(),
		messages.TargetCopy{Setting: quota}.Hash(),
	}, w.img.Mirror("m").State.Revoked)
}
