package partition

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence/metadata"
)

func TestRepeatedStopMakesOneOffsetJump(t *testing.T) {
	const size = 500
	jump, reset := batch.OffsetJump(0, size-1, 0), batch.MirrorPIDReset(0, 1, "source")
	for name, tc := range map[string]struct {
		mirrored, earlier []byte // earlier is from an interrupted attempt
		want              messages.OffsetJump
	}{
		"first attempt":      {mirrored: batch.Single(1, nil, nil), want: messages.OffsetJump{From: 1, To: 10_001}},
		"the source's jump":  {mirrored: jump, want: messages.OffsetJump{From: size, To: size + 10_000}},
		"torn append":        {mirrored: batch.Single(1, nil, nil), earlier: jump, want: messages.OffsetJump{From: 1, To: 1 + size}},
		"STOPPED not stored": {mirrored: batch.Single(1, nil, nil), earlier: slices.Concat(jump, reset), want: messages.OffsetJump{From: 1, To: 1 + size}},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t, t.TempDir(), freshImage(t, messages.DesiredActive))
			sink := n.awaitFetching().Sink
			_, err := sink.AppendMirror(t.Context(), sink.State().End, slices.Clone(tc.mirrored))
			require.NoError(t, err)
			if tc.earlier != nil {
				_, err = n.replica().SetMode(t.Context(), messages.ModeSealed)
				require.NoError(t, err)
				_, err = n.replica().AppendInternal(t.Context(), slices.Clone(tc.earlier))
				require.NoError(t, err)
			}
			n.applyRecords(metadata.TopicStopRecord(n.image.Topic("t").ID, messages.TopicStop{At: 1, OffsetJump: true}))
			n.setDesired(messages.DesiredStopped)
			n.awaitState(messages.StateStopped)
			require.Equal(t, tc.want, n.status().Progress.Jump)
			require.Equal(t, tc.want.To+1, n.replica().Log().End(), "one MIRROR_PID_RESET follows")
		})
	}
}
