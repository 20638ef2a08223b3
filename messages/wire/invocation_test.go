package wire

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestHostileInvocationIsSanitizedOrIgnored(t *testing.T) {
	encoded, err := json.Marshal(messages.Invocation{
		Command: "drill\n2026: X", Options: slices.Repeat([]string{"\x1b" + strings.Repeat("é", 200)}, 100),
	})
	require.NoError(t, err)
	req := NewPtrStopMirrorTopicsRequest()
	req.UnknownTags.Set(TagInvocation, encoded)
	want := messages.Invocation{
		Command: "drill", Options: slices.Repeat([]string{strings.Repeat("é", 126) + "..."}, 32),
	}
	require.Equal(t, &want, InvocationOf(req))

	req.UnknownTags.Set(TagInvocation, encoded[1:])
	require.Nil(t, InvocationOf(req))
}
