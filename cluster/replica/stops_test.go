package replica

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/testkit"
)

func TestStopOvertakesTheCreationAndDeletionOfLogs(t *testing.T) {
	for name, slow := range map[string]func(*metadata.Image) []metadata.Record{
		"create": func(*metadata.Image) []metadata.Record { return topicRecords("new", 3, 2) },
		"delete": func(img *metadata.Image) []metadata.Record {
			return []metadata.Record{removeTopic(img.Topic("old").ID)}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newReplicasFixture(t)
			var mu sync.Mutex
			var seen []*metadata.Image
			w.rs.Subscribe(func(a AppliedImage) {
				mu.Lock()
				defer mu.Unlock()
				seen = append(seen, a.Image)
			})
			takeImages := func() []*metadata.Image {
				mu.Lock()
				defer mu.Unlock()
				out := seen
				seen = nil
				return out
			}
			w.apply(append(topicRecords("t", 1, 1, "mirror.name", "m"), topicRecords("old", 2, 1)...)...)
			takeImages()
			before := w.img

			w.store.busy.Lock()
			release := sync.OnceFunc(w.store.busy.Unlock)
			defer release()
			changes := w.store.changes.Load()
			w.applyAsync(slow(w.img)...)
			// Wait for the work on this image, in which t is still active, to begin.
			testkit.Eventually(t, func() bool { return w.store.changes.Load() > changes })
			bumped := w.img.Topic("t").Partitions[0]
			bumped.LeaderEpoch = 7
			w.applyAsync(topicConfig("t", "mirror.name", "m.stopped"),
				metadata.PartitionRecord(w.img.Topic("t").ID, 0, bumped))
			ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
			defer cancel()
			require.NoError(t, w.rs.WaitStopsApplied(ctx, w.img.Offset()))
			require.EqualValues(t, 7, w.get("t", 0).State().LeaderEpoch)
			early := takeImages()
			require.Len(t, early, 1)
			require.Equal(t, messages.DesiredStopped, early[0].Topic("t").Desired)
			require.Equal(t, before.Offset(), early[0].Offset())
			require.Equal(t, []*metadata.Topic{before.Topic("old"), w.img.Topic("t")}, early[0].Topics())
			cancel()
			require.Error(t, w.rs.WaitApplied(ctx, before.Offset()+1), "the logs are not ready")

			release()
			require.NoError(t, w.rs.WaitApplied(t.Context(), w.img.Offset()))
			for _, img := range takeImages() {
				require.Equal(t, messages.DesiredStopped, img.Topic("t").Desired,
					"an older image must not undo the stop")
			}
			w.apply(topicConfig("t", "mirror.name", "m"))
			require.Equal(t, []*metadata.Image{w.img}, takeImages(), "a later start must undo it")
		})
	}
}
