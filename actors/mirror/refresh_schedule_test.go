package mirror

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/actors"
	"kagami/fetch"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

// fixedHost is a Host whose metadata never changes.
type fixedHost struct {
	Host
	image *metadata.Image
}

func (h fixedHost) Image() *metadata.Image { return h.image }

func hostWithPartitions(t *testing.T, partitions int32) Host {
	t.Helper()
	id := messages.TopicID{1}
	records := []metadata.Record{
		&wire.TopicRecord{Name: "t", TopicID: id},
		metadata.ConfigRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, new("m")),
	}
	replicas := []messages.NodeID{1}
	for i := range partitions {
		p := metadata.Partition{Leader: 1, Replicas: replicas, ISR: replicas}
		records = append(records, metadata.PartitionRecord(id, i, p))
	}
	applied, err := metadata.EmptyImage().Apply(0, records)
	require.NoError(t, err)
	return fixedHost{image: applied.New}
}

func TestOnlyALargeMirrorPausesBetweenLookups(t *testing.T) {
	for partitions, want := range map[int32]time.Duration{100: 0, 3000: 120 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			m := &mirrorActor{
				Config: Config{Host: hostWithPartitions(t, partitions), Clock: clock.Wall{}},
				name:   "m", log: zap.NewNop(),
				conn: connection{err: fetch.ErrClosed}, // a lookup then takes no time
			}
			system := actors.NewSystem(zap.NewNop())
			defer system.Shutdown()
			pid := system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
				if _, wouldConnect := c.Message().(*actor.Started); !wouldConnect {
					m.Receive(c)
				}
			}))
			cli := Client{System: system, Mirror: func(string) *actor.PID { return pid }, Clock: m.Clock}

			began := time.Now()
			system.Root.Send(pid, sourceMirrorsDone{})
			_, err := cli.SourceMirrors(t.Context(), "m")
			require.ErrorIs(t, err, fetch.ErrClosed)
			require.Equal(t, want, time.Since(began))
		})
	}
}
