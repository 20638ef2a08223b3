package target

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/fetch/kraft"
	"kagami/fsm/feed"
	"kagami/internal/roles"
	"kagami/messages"
)

func TestOnlyDenialsThatDoNotFollowTheSourceAreTheTargetsOwn(t *testing.T) {
	denial := messages.ACL{Permission: messages.ACLDeny}
	views := feed.AccessViews{There: feed.Grants{ACLs: []messages.ACL{denial, {Permission: messages.ACLAllow}}}}
	for state, want := range map[messages.CopyState]int{
		"": 1, messages.CopyKept: 1, messages.CopyPresent: 0, messages.CopyAdopted: 0,
	} {
		copies := map[messages.TargetCopy]messages.CopyState{{ACL: denial}: state}
		require.Len(t, summarizeACLs(views, copies).Denials, want, state)
	}
}

func TestUnreachableSourceRaisesNoRiskAboutUsers(t *testing.T) {
	source, err := kraft.NewCluster(t.Context(), map[string]string{"bootstrap.servers": "127.0.0.1:1"}, zap.NewNop())
	require.NoError(t, err)
	defer source.Close()
	ctx, cancel := context.WithTimeoutCause(t.Context(), 20*time.Millisecond, messages.ErrTimedOut)
	defer cancel()
	_, err = source.ScramUsers(ctx)
	require.False(t, describeUncompared(err).Risk, err)
	require.True(t, describeUncompared(messages.ErrClusterNotAuthorized).Risk)
}

func TestGrantsOfOperatorsOnTheTargetAreNotTheApplications(t *testing.T) {
	views := feed.AccessViews{There: feed.Grants{ACLs: roles.Guest().ACLs("User:another-guest")}}
	summary := summarizeACLs(views, nil)
	require.Empty(t, summary.Granted)
	require.NotEmpty(t, summary.Guarded)
}
