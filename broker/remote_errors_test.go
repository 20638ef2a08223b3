package broker

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	pb "kagami/messages/proto"
)

// Nodes identify a sentinel by its text, so this fails if two sentinels with different codes share one.
func TestErrorsFromOtherNodesKeepTheirCode(t *testing.T) {
	for _, c := range codes {
		local := fmt.Errorf("topic t: %w", c.is)
		remote := pb.NewStatus(local).Err()
		require.Equal(t, errorCode(local), errorCode(remote), local)
		require.Equal(t, errorText(local), errorText(remote))
	}
}
