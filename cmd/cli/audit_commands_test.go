package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/internal/security/secrets"
	"kagami/messages"
	"kagami/persistence/metadata"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// auditedCommands returns the title and the outcome of each command of mirror m. place says where to read them.
func auditedCommands(t *testing.T, place ...string) (commands []string) {
	t.Helper()
	code, out, errs := runKagami(t, append([]string{"audit", "--mirror", "m", "--json"}, place...)...)
	require.Equal(t, exitOK, code, errs)
	for line := range strings.Lines(out) {
		var incident struct{ Title, Outcome string }
		require.NoError(t, json.Unmarshal([]byte(line), &incident))
		if incident.Outcome != "" {
			commands = append(commands, incident.Title+": "+incident.Outcome)
		}
	}
	return commands
}

// doneCommands returns what auditedCommands has for commands that have finished.
func doneCommands(names ...string) (commands []string) {
	for _, name := range names {
		commands = append(commands, name+" by User:ANONYMOUS: done")
	}
	return commands
}

func (s *site) requireCommands(names ...string) {
	s.t.Helper()
	require.Equal(s.t, doneCommands(names...), auditedCommands(s.t, "-b", s.address))
	require.Equal(s.t, doneCommands(names...), auditedCommands(s.t, "--data", s.dir))
}

func awaitEventsCopied(t *testing.T, n *nodetest.Node) {
	t.Helper()
	testkit.Eventually(t, func() bool { return len(n.Store.Image().WaitingEvents()) == 0 })
}

// metadataLogStart returns the first offset that the node's files have.
func metadataLogStart(t *testing.T, n *nodetest.Node) int64 {
	t.Helper()
	page, err := n.Store.ReadPage(metadata.PageRequest{Snapshot: metadata.SnapshotCursor{Offset: messages.NoOffset}})
	require.NoError(t, err)
	return page.LogStart
}

// discardMetadataLog restarts the node with a secrets key, which makes it delete its metadata log.
func (s *site) discardMetadataLog() {
	s.t.Helper()
	configs := map[string]*string{"bootstrap.servers": new("127.0.0.1:1"), "ssl.key.password": new("s3cret")}
	nodetest.CreateMirror(s.t, s.mirrors, "other", configs)
	end := s.node.Store.Image().Offset()
	key, err := secrets.NewKey()
	require.NoError(s.t, err)
	file := nodetest.WriteFile(s.t, filepath.Join(s.t.TempDir(), "keys"), key)
	s.options = append(s.options, "kagami.secrets.key.file="+file)
	nodetest.Stop(s.t, s.node)
	s.start()
	testkit.Eventually(s.t, func() bool { return metadataLogStart(s.t, s.node) > end })
}

func TestAuditKeepsEachCommandOnceWithoutTheMetadataLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := mirroredSites(t)
		want := []string{"mirror create", "start"}
		states := map[string]string{}
		for _, step := range []struct{ line, name string }{
			{"mirror alter --set ssl.key.password=s3cret --set mirror.rewind.ms=3600000", "mirror alter"},
			{"mirror pause --topics t", "pause"},
			{"mirror resume --topics t", "resume"},
			{"failover --dry-run", ""},
			{"failover --yes", "failover"},
			{"failover --yes", ""},
			{"failover --undo --yes", "undo"},
			{"status --wait 1m", ""},
			{"failover --at 1s --yes", "rewind"},
			{"retire --topics t --yes", "retire"},
			{"mirror delete", "mirror delete"},
			{"mirror create --mirror m --source " + a.address, "mirror create"},
			{"mirror start --topics t --force --wait", "start"},
			{"switchover --yes", "switchover"},
			{"switchover --yes", ""},
			{"topic delete t --yes", "topic delete"},
		} {
			b.kagami(exitOK, "", step.line)
			time.Sleep(10 * time.Second)
			awaitEventsCopied(t, b.node)
			if step.name != "" {
				want = append(want, step.name)
			}
			at := fmt.Sprint("audit --mirror m --at ", time.Now().UnixMilli()-1)
			_, states[at] = b.tryKagami("", at)
		}
		b.requireCommands(want...)

		b.discardMetadataLog()
		b.requireCommands(want...)
		for at, then := range states {
			_, now := b.tryKagami("", at)
			require.Equal(t, then, now)
		}
		out := b.kagami(exitOK, "", "audit --mirror m", "options: --set\n", "accepted: force",
			"lost: nothing", "--at=20")
		require.NotContains(t, out, "s3cret")
		require.NotContains(t, out, "unknown user")
		require.Contains(t, adminPage(t, b.node, "/api/console/events?mirror=m"), "rewind by User:ANONYMOUS")
		require.Contains(t, b.dumpStates(), `{"type":"102","data":{"mirrorName":"m"`)
	})
}

func (s *site) dumpStates() string {
	s.t.Helper()
	_, out, _ := runKagami(s.t, "kafka-dump-log", "--mirror-state-decoder", "--bootstrap-server", s.address)
	return out
}

func TestCrashAroundTheCopyNeitherLosesNorDoublesAFailover(t *testing.T) {
	for name, copies := range map[string]int{"before the copy": 0, "before the release": 1} {
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				_, b := mirroredSites(t)
				time.Sleep(10 * time.Second)
				_, err := b.mirrors.StopMirrorTopicsWith(t.Context(), "m", []string{"t"},
					client.StopOptions{OffsetJump: true})
				require.NoError(t, err)
				time.Sleep(500 * time.Millisecond)
				b.produce(1)
				waiting := b.node.Store.Image().WaitingEvents()
				require.NotEmpty(t, waiting, "the topic is writable before the copy")
				for range copies {
					require.NoError(t, b.node.Mirroring.Coordinators.WriteEvents(t.Context(), "m", waiting))
				}
				synctest.Wait()
				crashed := t.TempDir()
				require.NoError(t, os.CopyFS(crashed, os.DirFS(b.dir)))
				nodetest.Stop(t, b.node)
				b.dir = crashed
				b.start()
				b.requireCommands("mirror create", "start", "failover")

				b.discardMetadataLog()
				b.requireCommands("mirror create", "start", "failover")
				awaitEventsCopied(t, b.node)
				b.requireCommands("mirror create", "start", "failover")
				require.Equal(t, 1, strings.Count(b.kagami(exitOK, "", "audit --mirror m --events"),
					"command failover"))
				require.Equal(t, copies+1, strings.Count(b.dumpStates(), `\"action\":\"failover\"`))
			})
		})
	}
}

func TestAuditFollowsAcrossTheDeletionOfTheMetadataLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := mirroredSites(t)
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		var followers []lineWriter
		ended := make(chan int, 2)
		for _, place := range []string{"--bootstrap-server=" + b.address, "--data=" + b.dir} {
			lines := make(lineWriter) // holds the follower up while the log is replaced
			go func() { ended <- run(ctx, []string{"audit", "--mirror", "m", "--follow", place}, lines, io.Discard) }()
			lines.awaitLine(t, "command mirror create")
			followers = append(followers, lines)
		}
		b.kagami(exitOK, "", "mirror pause --topics t")
		awaitEventsCopied(t, b.node)
		b.discardMetadataLog()
		for _, lines := range followers {
			lines.awaitLine(t, "command pause")
		}
		interrupt()
		for running := len(followers); running > 0; {
			select {
			case <-followers[0]:
			case <-followers[1]:
			case code := <-ended:
				require.Equal(t, exitOK, code)
				running--
			}
		}
	})
}

func TestAuditHasTheStatesOfTheWholeRetentionAfterCompaction(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t, "mirror.state.audit.retention.ms=60000", "log.segment.bytes=1000",
			"log.cleaner.min.cleanable.ratio=0.01")
		b := &site{t: t, address: p.Dst.Kafka()}
		time.Sleep(2 * time.Minute)
		b.kagami(exitOK, "", "failover --yes")
		time.Sleep(40 * time.Second)
		require.NotContains(t, b.dumpStates(), "mirror create", "it has expired")
		require.Contains(t, b.dumpStates(), `\"action\":\"failover\"`)
		require.Equal(t, 3, strings.Count(b.kagami(exitOK, "", "audit --at 59s"), "MIRRORING"))
	})
}

func TestAuditShowsWhichSwitchoverFinishedAnInterruptedOne(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		_, b := mirroredSites(t)
		_, err := b.mirrors.StopMirrorTopicsWith(t.Context(), "m", []string{"t"}, client.StopOptions{Switchover: true})
		require.NoError(t, err)
		time.Sleep(time.Second)
		require.NotContains(t, b.kagami(exitOK, "", "audit", "outcome: unfinished"), "lost: nothing")
		b.kagami(exitOK, "", "switchover --yes")
		b.kagami(exitOK, "", "audit", "lost: nothing", "outcome: finished by the switchover of")
		want := []string{"switchover by User:ANONYMOUS: continued", "switchover by User:ANONYMOUS: done"}
		require.Equal(t, want, auditedCommands(t, "-b", b.address)[2:])
	})
}
