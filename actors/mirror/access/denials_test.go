package access

import (
	"cmp"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/actors/mirror/mirrortest"
	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/persistence/metadata"
)

func TestOwnDenialIsARiskOnlyIfItTakesAwayWhatTheSourceAllows(t *testing.T) {
	const consumer = "allow app read topic a, "
	image := mirrortest.NewCluster(t, "m").Image()
	for name, tc := range map[string]struct {
		source, standby, host string // a source without ACLs has no authorizer
		operation             messages.ACLOperation
		want                  string
	}{
		"fence": {
			source: "allow app write topic *", standby: "deny app write topic a", want: "risk [a]",
		},
		"fence on each topic": {
			source: "allow app write topic *", standby: "deny app write topic a, deny app write topic b",
			want: "risk [a b]",
		},
		"fence for everyone": {
			source: "allow app write topic b+", standby: "deny * write topic *", want: "risk [b]",
		},
		"describe": {
			source: consumer, standby: "deny app write topic a", operation: messages.ACLDescribe, want: "risk [a]",
		},
		"administration":   {source: consumer, standby: "deny app read topic a", operation: messages.ACLDelete},
		"unused operation": {source: consumer, standby: "deny app write topic a"},
		"another user":     {source: consumer, standby: "deny tenant read topic *"},
		"another topic":    {source: "allow app write topic *", standby: "deny app write topic other"},
		"denied on both": {
			source:  "allow app write topic *, deny * write topic a+",
			standby: "deny app write topic *", want: "risk [b]",
		},
		"the mirror's user": {source: "allow mirror read topic *", standby: "deny mirror read topic *"},
		"a shared login": {
			source: "allow mirror write topic a", standby: "deny mirror write topic a", want: "risk [a]",
		},
		"open source": {standby: "deny app write topic a", want: "risk [a]"},
		"unknown user": {
			source: "allow * read topic a", standby: "deny tenant read topic *", want: "note [a]",
		},
		"banned host": {source: consumer, standby: "deny * read topic *", host: "10.0.0.1", want: "note [a]"},
		"application's host": {
			source: consumer, standby: "deny app read topic *", host: "10.0.0.1", want: "risk [a]",
		},
		"group in use": {
			source: consumer + "allow app read group *", standby: "deny app read group g", want: "risk [a]",
		},
		"another user's groups": {source: consumer + "allow app read group *", standby: "deny app read group tenant+"},
		"unmirrored consumer":   {source: "allow app read group g", standby: "deny app read group g"},
		"all of its IDs": {
			source: consumer + "allow app write txn x+", standby: "deny app write txn *", want: "risk [a]",
		},
		"one unused ID": {source: consumer + "allow app write txn x+", standby: "deny app write txn x"},
	} {
		target := &protection.Standby{Authorizes: true, Denials: parseACLs(t, tc.standby)}
		first := &target.Denials[0]
		first.Host = cmp.Or(tc.host, first.Host)
		first.Operation = cmp.Or(tc.operation, first.Operation)
		s := &Sync{FindTarget: func(*metadata.Image, string) (*protection.Standby, bool) { return target, true }}
		j := s.newJudgement(image, "m", &observation{
			own:      "mirror",
			acls:     &sourceAccess{acls: parseACLs(t, tc.source), noAuthorizer: tc.source == ""},
			users:    &sourceUsers{mechanisms: map[string][]messages.ScramMechanism{"app": nil}},
			settings: &sourceSettings{openness: closed, groups: map[string]bool{"g": true}},
		})
		j.topics = []string{"a", "b"}
		findings, _ := j.denialFindings()
		var got string
		for _, f := range findings {
			got += fmt.Sprint(map[bool]string{true: "risk ", false: "note "}[f.Risk], f.Topics)
			require.NotContains(t, f.GenericText, "User:", name)
		}
		require.Equal(t, tc.want, got, name)
	}
}
