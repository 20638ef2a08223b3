package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	feed "kagami/fsm/target"
	"kagami/messages"
)

func TestOnlyDenialsThatDoNotFollowTheSourceAreTheTargetsOwn(t *testing.T) {
	denial := messages.ACL{Permission: messages.ACLDeny}
	views := feed.AccessViews{There: feed.Grants{ACLs: []messages.ACL{denial, {Permission: messages.ACLAllow}}}}
	for state, want := range map[messages.CopyState]int{"": 1, messages.CopyKept: 1, messages.CopyPresent: 0, messages.CopyAdopted: 0} {
		copies := map[messages.TargetCopy]messages.CopyState{{ACL: denial}: state}
		require.Len(t, summarizeACLs(views, copies).Denials, want, state)
	}
}
