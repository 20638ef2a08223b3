package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestOnlyGroupsThatUsedALockedTopicAreNamed(t *testing.T) {
	var e earlyGroups
	stages := map[string]messages.TargetStage{"t": messages.TargetFed, "u": messages.TargetFed}
	search := func(complete bool, groups ...string) {
		e.update(map[string][]string{"t": groups, "u": {"stays"}, "own": {"unrelated"}}, complete, stages)
	}
	search(true, "early", "stopped")
	search(true, "early")
	search(false)
	topics := []messages.TargetTopic{{Name: "t"}, {Name: "u"}}
	found := e.findings(topics)
	require.Len(t, found, 2)
	require.Equal(t, [2][]string{{"early"}, {"t"}}, [2][]string{found[0].Groups, found[0].For})
	require.Empty(t, e.ofHandedOver(topics))

	stages["t"] = messages.TargetReleasing
	search(true, "just-before")
	e.beforeUnlock([]string{"t"})
	search(true, "after")
	topics[0].Stage = messages.TargetReleased
	require.Equal(t, []string{"early", "just-before"}, e.ofHandedOver(topics))
	require.Len(t, e.findings(topics), 1)
}
