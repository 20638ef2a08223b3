package access

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/mirror/mirrortest"
	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestImportedUsersThatBecomeLocalAreReportedWithoutLeakingNames(t *testing.T) {
	c := mirrortest.NewCluster(t, "m")
	key := make([]byte, 32)
	for _, user := range []string{"alice", "bob", "carol"} {
		c.MustSubmit(messages.FollowSettings{Mirror: "m", Changes: []messages.SettingChange{{
			Setting: messages.CredentialSetting(user, messages.ScramSHA256),
			Value: messages.SettingValue{Credential: messages.ScramCredential{
				Salt: key, StoredKey: key, ServerKey: key, Iterations: 4096,
			}},
		}}})
	}
	require.Empty(t, sharedUsers(c.Image(), "m", nil))

	acls := parseACLs(t, "allow bob read topic t")
	c.MustSubmit(messages.CreateACLs{Entries: acls})
	found := sharedUsers(c.Image(), "m", map[string]string{config.SuperUsers: "User:alice"})
	require.Len(t, found, 2)
	require.Equal(t, []bool{true, false}, []bool{found[0].Risk, found[1].Risk})
	require.Contains(t, found[0].Text, "(alice)")
	require.Contains(t, found[1].Text, "(bob)")

	skipped := map[messages.Setting]error{messages.CredentialSetting("bob", messages.ScramSHA256): errors.New("local")}
	for _, f := range slices.Concat(found, aclNotes(acls, []string{"t"}, "is kept"), settingNotes(skipped)) {
		require.NotEmpty(t, f.GenericText, f.Text)
		require.NotRegexp(t, "alice|bob", f.GenericText)
	}
}

func TestGuestsUserRaisesNoNoteAboutItsACLs(t *testing.T) {
	c := mirrortest.NewCluster(t, "m")
	for _, acl := range slices.Concat(roles.Guest().ACLs("User:guest"), roles.Guest().ACLs("User:ops")) {
		c.MustSubmit(messages.FollowACLs{Mirror: "m", Changes: []messages.ACLChange{{ACL: acl}}})
	}
	s := &Sync{FindTarget: func(*metadata.Image, string) (*protection.Standby, bool) {
		return &protection.Standby{Privileged: []string{"guest"}}, true
	}}
	found := s.newJudgement(c.Image(), "m", &observation{own: "mirror"}).withheldGrants()
	require.Len(t, found, 1)
	require.Contains(t, found[0].Text, "(User:ops)")
}

func TestOnlyTheTopicsOfOthersRevealASuperUser(t *testing.T) {
	for name, tc := range map[string]struct {
		acls, own string
		want      []string
	}{
		"no ACLs":               {own: "mirror"},
		"another user's":        {acls: "allow app read topic a+", own: "mirror", want: []string{"a"}},
		"another user's all":    {acls: "allow app read topic *", own: "mirror", want: []string{probeTopic}},
		"only a denial":         {acls: "deny app read topic a", own: "mirror", want: []string{"a"}},
		"granted to the mirror": {acls: "allow app read topic a, allow mirror read topic *", own: "mirror"},
		"granted to everyone":   {acls: "allow * read topic a", own: "mirror"},
		"may be the mirror's":   {acls: "allow app read topic a, allow app read topic b"},
		"cannot both be":        {acls: "allow app read topic a, allow other read topic b", want: []string{"a", "b"}},
	} {
		require.Equal(t, tc.want, topicsOfOthers(parseACLs(t, tc.acls), tc.own), name)
	}
}
