package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/internal/config"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func (s *site) commit(group, topic string, offset int64) {
	s.t.Helper()
	testkit.Await(s.t, "a commit", func() error {
		return s.adm.CommitAllOffsets(s.t.Context(), group,
			kadm.OffsetsList{{Topic: topic, At: offset, LeaderEpoch: -1}}.Offsets())
	})
}

// "t" has 20 old records. "state" is compacted, and "later" is created after the first start.
func TestStartPositionLeavesOutOldRecords(t *testing.T) {
	t.Parallel()
	for name, position := range sample.Rows(map[string]struct {
		value   string
		include string
		leftOut int
	}{
		"latest":     {config.StartLatest, "", 23},
		"time":       {time.Now().Add(-time.Minute).UTC().Format(time.RFC3339), "", 20},
		"discovered": {config.StartLatest, ".*", 23},
	}) {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				a := newSite(t)
				b := newSite(t)
				nodetest.CreateTopic(t, a.cl, "t", 1, 0, nil)
				for range 20 {
					require.NoError(t, a.cl.ProduceSync(t.Context(), &kgo.Record{
						Topic: "t", Timestamp: time.Now().Add(-time.Hour),
					}).FirstErr())
				}
				a.produce(3)
				nodetest.CreateTopic(t, a.cl, "state", 1, 5, map[string]*string{"cleanup.policy": new("compact")})
				a.commit("g", "t", 10)
				nodetest.CreateMirror(t, b.mirrors, "m", map[string]*string{
					config.BootstrapServers: &a.address, config.MirrorStartPosition: &position.value,
					config.MirrorTopicsInclude: &position.include,
				})
				if position.include == "" {
					b.mustRunTool("--start --topics .*")
				}
				b.awaitStatus(exitFailed, "group g: an offset lies below the start of the copy")
				a.produce(2)
				a.commit("g", "t", 24)
				nodetest.CreateTopic(t, a.cl, "later", 1, 4, nil)
				b.awaitStatus(exitOK, "later")
				b.awaitStatus(exitOK, "topic t: the start position has left out up to")
				b.kagami(exitOK, "", "verify --mirror m")
				require.Equal(t, []int{25 - position.leftOut, 5, 4}, []int{
					b.countRecords("t", ""), b.countRecords("state", ""), b.countRecords("later", ""),
				})

				// The failback must not take the records from a that b never had.
				nodetest.Stop(t, a.node)
				nodetest.Stop(t, b.node)
				b.start()
				b.awaitStatus(exitFailed, "topic t: the start position has left out up to")
				b.kagami(exitOK, "", "failover --yes", "Also lost: topic t: the start position")
				a.start()
				b.produce(1)
				a.createMirrorOf(b)
				a.mustRunTool("--start --topics t")
				a.awaitEnd("t", nodetest.EndOffset(t, b.adm, "t"))
				a.awaitStatus(exitOK, "is protected")
				require.Equal(t, 26, a.countRecords("t", ""))
			})
		})
	}
}
