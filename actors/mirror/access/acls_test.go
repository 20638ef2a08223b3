package access

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"kagami/actors/actortest"
	"kagami/actors/mirror/mirrortest"
	"kagami/actors/mirror/syncrun"
	"kagami/internal/config"
	"kagami/messages"
	pb "kagami/messages/proto"
	"kagami/persistence/metadata"
	"kagami/test/sample"
)

// aclModel is an independent model of ACL ownership. It maps each ACL to its owners. An ACL is
// owned either by the mirrors that copied it or by the operator alone, whose name is "".
type aclModel map[messages.ACL]map[string]bool

func (m aclModel) syncFromSource(mirror string, match func(messages.ACL) bool, source map[messages.ACL]bool) {
	for a := range source {
		switch {
		case a.Type == messages.ACLClusterMirror || !match(a):
		case m[a] == nil:
			m[a] = map[string]bool{mirror: true}
		case !m[a][""]:
			m[a][mirror] = true
		}
	}
	for a, of := range m {
		if !source[a] && match(a) && of[mirror] {
			delete(of, mirror)
			if len(of) == 0 {
				delete(m, a)
			}
		}
	}
}

func (m aclModel) checkMatches(image *metadata.Image) error {
	local := image.ACLs()
	if len(local) != len(m) {
		return fmt.Errorf("%d entries, want %d", len(local), len(m))
	}
	for _, s := range local {
		of, ok := m[s.ACL]
		if !ok {
			return fmt.Errorf("unexpected ACL %s", s.ACL)
		}
		if of[""] != (len(s.Mirrors) == 0) {
			return fmt.Errorf("%s is owned by %v, want %v", s.ACL, s.Mirrors, of)
		}
		for _, name := range s.Mirrors {
			if !of[name] || len(of) != len(s.Mirrors) {
				return fmt.Errorf("%s is owned by %v, want %v", s.ACL, s.Mirrors, of)
			}
		}
	}
	return nil
}

// aclUniverse returns the ACLs from which the test picks. The set is small, so that the mirrors and
// the operator often pick the same ACL.
func aclUniverse() []messages.ACL {
	var out []messages.ACL
	for _, kind := range []messages.ACLResourceType{messages.ACLTopic, messages.ACLGroup, messages.ACLClusterMirror} {
		for _, name := range []string{"a", "b"} {
			for _, pattern := range []messages.ACLPattern{messages.ACLLiteral, messages.ACLPrefixed} {
				for _, permission := range []messages.ACLPermission{messages.ACLAllow, messages.ACLDeny} {
					a := actortest.ReadACL(name)
					a.Type = kind
					a.Pattern = pattern
					a.Permission = permission
					if kind == messages.ACLClusterMirror {
						a.Operation = messages.ACLAlter
					}
					out = append(out, a)
				}
			}
		}
	}
	return out
}

// Random ACL changes by two mirrors and an operator must give the same result as aclModel. Each
// sync must apply restrictions before grants, be idempotent and leave no difference for the next
// sync.
func TestACLSyncMatchesModel(t *testing.T) {
	universe := aclUniverse()
	ruleTexts := []string{"*", "TOPIC", "TOPIC;a", "GROUP;*;*;DENY", "*;b;READ"}
	for seed := range sample.Count[uint64](60) {
		r := rand.New(rand.NewPCG(seed, 1))
		w := mirrortest.NewCluster(t, "m1", "m2")
		model := aclModel{}
		sources := map[string]map[messages.ACL]bool{"m1": {}, "m2": {}}
		pick := func() messages.ACL { return universe[r.IntN(len(universe))] }
		for step := range 60 {
			what := ""
			switch r.IntN(4) {
			case 0:
				a := pick()
				what = "the operator adds " + a.String()
				w.MustSubmit(messages.CreateACLs{Entries: []messages.ACL{a}})
				model[a] = map[string]bool{"": true}
			case 1:
				a := pick()
				what = "the operator removes " + a.String()
				w.MustSubmit(messages.DeleteACLs{
					Filters: []messages.ACLFilter{{
						Type: a.Type, Pattern: a.Pattern, Name: &a.Name, Principal: &a.Principal, Host: &a.Host,
						Operation: a.Operation, Permission: a.Permission,
					}},
				})
				delete(model, a)
			default:
				name := []string{"m1", "m2"}[r.IntN(2)]
				source := sources[name]
				for range r.IntN(4) {
					if a := pick(); source[a] {
						delete(source, a)
					} else {
						source[a] = true
					}
				}
				text := ruleTexts[r.IntN(len(ruleTexts))]
				what = name + " syncs with rules " + text
				rules, err := config.CompileACLRules(messages.ParseList(text))
				require.NoError(t, err)
				var read []messages.ACL
				for a := range source {
					read = append(read, a)
				}
				plan := planACLs(name, rules, w.Image().ACLs(), read)
				require.True(t, slices.IsSortedFunc(plan.changes, func(a, b messages.ACLChange) int {
					return grantsAccess(a) - grantsAccess(b)
				}))
				// Sometimes send the command twice, as after a lost response.
				for range 1 + r.IntN(2) {
					w.MustSubmit(messages.FollowACLs{Mirror: name, Changes: plan.changes})
				}
				model.syncFromSource(name, rules.Match, source)
				require.Empty(t, planACLs(name, rules, w.Image().ACLs(), read).changes, "seed %d, step %d", seed, step)
			}
			require.NoError(t, model.checkMatches(w.Image()), "seed %d, step %d: %s", seed, step, what)
		}
	}
}

// Commands and their responses fit into a bus message even with maximum-length strings in which
// every character is escaped.
func TestACLCommandsFitTheBus(t *testing.T) {
	long := strings.Repeat("\x01", 4096)
	changes := make([]messages.ACLChange, sample.Count(2000))
	for i := range changes {
		changes[i].ACL = actortest.ReadACL(long)
		changes[i].Principal, changes[i].Host = "User:"+long[5:], fmt.Sprintf("%04d", i)+long[4:]
	}
	sum := 0
	for part := range syncrun.Chunks(changes, aclChunkSize, aclWeight) {
		require.NoError(t, part[0].Check())
		sum += len(part)
		b, err := messages.ForwardedCommand{Command: messages.FollowACLs{Mirror: "m", Changes: part}}.MarshalJSON()
		require.NoError(t, err)
		require.Less(t, len(b), 10<<20)
		type item struct { // as the controller sends it
			messages.Item
			Err *pb.Status
		}
		items := make([]item, len(part))
		for i := range items {
			items[i] = item{messages.Item{Name: part[i].Name}, pb.NewStatus(errors.New(long))}
		}
		b, err = json.Marshal(items)
		require.NoError(t, err)
		require.Less(t, len(b), 20<<20)
	}
	require.Equal(t, len(changes), sum)
}

func TestACLPlanRespectsOwnershipAndRules(t *testing.T) {
	of := func(a messages.ACL, mirrors ...string) metadata.StoredACL {
		return metadata.StoredACL{ACL: a, Mirrors: mirrors}
	}
	odd := actortest.ReadACL("odd")
	group := actortest.ReadACL("g")
	odd.Operation = 99
	group.Type = messages.ACLGroup
	for _, tc := range []struct {
		name   string
		rules  string // the mirror's ACL include rules; "*" if empty
		local  []metadata.StoredACL
		source []messages.ACL
		want   []string // "+name" for an addition, "-name" for a removal
		notes  int
	}{
		{name: "nothing"},
		{name: "missing", source: []messages.ACL{actortest.ReadACL("t"), actortest.ReadACL("t")}, want: []string{"+t"}},
		{
			name: "already copied", local: []metadata.StoredACL{of(actortest.ReadACL("t"), "m")},
			source: []messages.ACL{actortest.ReadACL("t")},
		},
		{
			name: "owned by the operator", local: []metadata.StoredACL{of(actortest.ReadACL("t"))},
			source: []messages.ACL{actortest.ReadACL("t")},
		},
		{
			name: "owned by another mirror", local: []metadata.StoredACL{of(actortest.ReadACL("t"), "m0")},
			source: []messages.ACL{actortest.ReadACL("t")}, want: []string{"+t"},
		},
		{name: "only copied ACLs are removed", want: []string{"-m", "-two"}, local: []metadata.StoredACL{
			of(actortest.ReadACL("m"), "m"), of(actortest.ReadACL("op")), of(actortest.ReadACL("other"), "m0"),
			of(actortest.ReadACL("two"), "m0", "m"),
		}},
		{
			name: "cluster mirror ACLs are ignored", source: []messages.ACL{actortest.MirrorACL("there")},
			local: []metadata.StoredACL{of(actortest.MirrorACL("here")), of(actortest.MirrorACL("odd"), "m")},
		},
		{
			name: "rules", rules: "topic;a.*;read, GROUP;*;*;deny",
			source: []messages.ACL{actortest.ReadACL("ab"), actortest.ReadACL("b"), group, actortest.Denied(group)},
			want:   []string{"+DENY g", "+ab"},
		},
		{
			name: "no longer selected by the rules", rules: "TOPIC;a.*",
			local: []metadata.StoredACL{of(actortest.ReadACL("a"), "m"), of(actortest.ReadACL("b"), "m")},
			want:  []string{"-a"},
		},
		{name: "another pattern or host is another entry", local: []metadata.StoredACL{of(actortest.ReadACL("t"), "m")},
			source: []messages.ACL{{
				Type: messages.ACLTopic, Pattern: messages.ACLPrefixed, Name: "t", Principal: "User:a", Host: "*",
				Operation: messages.ACLRead, Permission: messages.ACLAllow,
			}}, want: []string{"-t", "+t"}},
		{
			name: "unknown operation", source: []messages.ACL{odd, actortest.ReadACL("t")},
			want: []string{"+t"}, notes: 1,
		},
		{name: "restrictions come before grants", local: []metadata.StoredACL{
			of(actortest.ReadACL("a"), "m"), of(actortest.Denied(actortest.ReadACL("b")), "m"),
		},
			source: []messages.ACL{actortest.ReadACL("c"), actortest.Denied(actortest.ReadACL("d"))},
			want:   []string{"-a", "+DENY d", "-DENY b", "+c"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.rules == "" {
				tc.rules = "*"
			}
			rules, err := config.CompileACLRules(messages.ParseList(tc.rules))
			require.NoError(t, err)
			plan := planACLs("m", rules, tc.local, tc.source)
			var got []string
			for _, c := range plan.changes {
				text := "+"
				if c.Gone {
					text = "-"
				}
				if c.Permission == messages.ACLDeny {
					text += "DENY "
				}
				got = append(got, text+c.Name)
			}
			if d := cmp.Diff(tc.want, got); d != "" {
				t.Error(d)
			}
			require.Len(t, plan.notes, tc.notes)
		})
	}
	plan := aclPlan{changes: []messages.ACLChange{
		{ACL: actortest.ReadACL("a"), Gone: true}, {ACL: actortest.ReadACL("b"), Gone: true},
		{ACL: actortest.ReadACL("c")},
	}}
	plan.cancelRemovals([]messages.ACL{actortest.ReadACL("b"), actortest.ReadACL("c")})
	require.Equal(t, []messages.ACLChange{
		{ACL: actortest.ReadACL("a"), Gone: true}, {ACL: actortest.ReadACL("c")},
	}, plan.changes)
	s := &Pass{}
	require.ErrorIs(t, s.confirmRemovals(t.Context(), &plan), errRemovalUnconfirmed,
		"no broker has confirmed the removal")
	require.Equal(t, []messages.ACLChange{{ACL: actortest.ReadACL("c")}}, plan.changes)
	require.NoError(t, s.confirmRemovals(t.Context(), &plan))
}
