package plan

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFirstFailureOfANeededLoginIsADoubt(t *testing.T) {
	for role, want := range map[Role]bool{
		RunningBroker: true, ActiveController: true, StandbyController: false, Bootstrap: false,
	} {
		s := Survey{Listeners: []Listener{{Role: RunningBroker}, {Role: role, Err: "refused"}}}
		require.Equal(t, want, s.Doubt() != "", role)
	}
}
