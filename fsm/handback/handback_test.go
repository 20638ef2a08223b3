package handback

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestTransitions(t *testing.T) {
	var accepted []string
	for _, from := range []messages.HandbackPhase{"PREPARING", "COPYING", "VERIFYING", "DRAINING", "RELEASING", "ABORTING", "FINISHED", "ABORTED"} {
		line := string(from) + ":"
		for _, on := range []messages.HandbackEvent{Start, Prepared, Finish, FenceWrites, Release, Restored, Abort, Abandon} {
			if to, err := Next(from, on); err == nil {
				line += fmt.Sprintf(" %s>%s", on, to)
			} else {
				require.ErrorIs(t, err, ErrRefused)
			}
		}
		accepted = append(accepted, line)
	}
	require.Equal(t, []string{
		"PREPARING: prepared>COPYING abort>ABORTING abandon>ABORTED",
		"COPYING: finish>VERIFYING abort>ABORTING abandon>ABORTED",
		"VERIFYING: fence>DRAINING abort>ABORTING abandon>ABORTED",
		"DRAINING: release>RELEASING abort>ABORTING abandon>ABORTED",
		"RELEASING: restored>FINISHED abort>ABORTING abandon>ABORTED",
		"ABORTING: restored>ABORTED abandon>ABORTED",
		"FINISHED:",
		"ABORTED:",
	}, accepted)
}
