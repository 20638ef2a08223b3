package target

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fetch/kraft"
	"kagami/fsm/cycle"
)

func TestOnlyTheFirstReversalToASecuredSourceNeedsALogin(t *testing.T) {
	login := func(user string) map[string]string {
		return map[string]string{"security.protocol": "SASL_SSL", "sasl.jaas.config": user}
	}
	mirror := login("mirror")
	onA := login("guest-a")
	onC := login("guest-c")
	require.False(t, findMissingLogins(nil, onC, false)[cycle.Target], "without SASL")
	require.True(t, findMissingLogins(mirror, onC, false)[cycle.Target])
	require.False(t, findMissingLogins(onC, kraft.WithKept(onA, mirror, onC), false)[cycle.Target])
	require.True(t, findMissingLogins(mirror, nil, false)[cycle.Kagami])
	require.False(t, findMissingLogins(mirror, nil, true)[cycle.Kagami])
	require.True(t, findMissingLogins(onC, kraft.WithKept(mirror, mirror, onC), false)[cycle.Source], "--no-target")
	require.False(t, findMissingLogins(onC, kraft.WithKept(onA, mirror, onC), false)[cycle.Source])
}
