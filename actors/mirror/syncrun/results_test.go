package syncrun

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
)

func TestCheckThatKeepsFailingNeverPasses(t *testing.T) {
	var r Results
	began := time.Unix(1000, 0)
	broken := errors.New("broken")
	record := func(after time.Duration, err error) {
		for task := range Task(taskCount) {
			r.Record(task, err, began.Add(after))
		}
	}
	require.Contains(t, r.Pending(), protection.CheckUsers)
	record(0, broken)
	require.Contains(t, r.Pending(), protection.CheckACLs)
	require.Contains(t, r.Pending(), protection.CheckUsers)
	require.Empty(t, r.Findings())

	record(failingAfter, broken)
	acls, _ := protection.Find(r.Findings(), "acl-unsynced")
	users, found := protection.Find(r.Findings(), "users-unchecked")
	require.True(t, acls.Risk && found && !users.Risk, "a managed cluster may never list its users")
	require.Empty(t, r.Pending())

	record(time.Hour, nil)
	record(time.Hour+time.Minute, broken)
	require.Empty(t, r.Pending(), "a broker's restart keeps the last result")
	require.Empty(t, r.Findings())
	r.Reset()
	require.Contains(t, r.Pending(), protection.CheckACLs)
}
