package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"kagami/client/failover"
	"kagami/fsm/cycle"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/virtual"
)

const unreachableTarget = "127.0.0.1:1"

var (
	// neverRefused has the flags that every operation of a verb has, those that choose the operation, and consent.
	neverRefused = strings.Fields("bootstrap-server command-config mirror json show-all timeout dry-run help " +
		"undo quarantine yes accept-risks accept-data-loss replace lock-out-writers allow-under-min-isr")
	// flagSamples has valid arguments for all other flags.
	flagSamples = map[string]string{
		"topics": "--topics t,c", "to": "--to kagami", "latest": "--latest", "at": "--at 1s", "keep": "--keep t",
		"quiet-period": "--quiet-period 1s", "source-config": "--source-config FILE", "reverse": "--reverse",
		"reverse-config": "--reverse --reverse-config FILE", "target": "--target 127.0.0.1:2",
		"target-config": "--target-config FILE", "no-target": "--no-target", "mirror-config": "--mirror-config FILE",
		"throttle": "--throttle 0", "replication-factor": "--replication-factor 1", "dedicated": "--dedicated",
		"exclude": "--exclude x", "force": "--force", "guest": "--guest 1",
	}
)

// stage is a mirror whose targets exist only in the metadata, which is enough to choose an operation.
type stage struct {
	*nodetest.Pair
	file string // connection settings that nothing has stored
}

func newStage(t *testing.T) stage {
	t.Helper()
	s := stage{nodetest.StartPair(t), filepath.Join(t.TempDir(), "other.properties")}
	require.NoError(t, os.WriteFile(s.file, []byte("bootstrap.servers=127.0.0.1:2\nrequest.timeout.ms=999\n"), 0o600))
	s.mustRun("status --wait 1m")
	return s
}

func (s stage) run(line string) (code int, output string) {
	s.T.Helper()
	args := strings.Fields(strings.ReplaceAll(line, "FILE", s.file))
	code, out, errs := runKagami(s.T, append(args, "-b", s.Dst.Kafka())...)
	return code, out + errs
}

func (s stage) mustRun(line string) string {
	s.T.Helper()
	code, out := s.run(line)
	require.Equal(s.T, exitOK, code, "%s: %s", line, out)
	return out
}

func (s stage) submit(cmd messages.Command) {
	s.T.Helper()
	require.NoError(s.T, s.Dst.Controller.Submit(s.T.Context(), messages.Requester{}, cmd).Err)
	synctest.Wait() // until the node has applied it
}

// topicsAt returns both topics as a target stores them.
func (s stage) topicsAt(at messages.TargetStage, id messages.TopicID) (topics []messages.TargetTopic) {
	for _, t := range s.Dst.Store.Image().TopicsOfMirror("m") {
		topics = append(topics, messages.TargetTopic{Name: t.Name, CreatedAt: t.CreatedAt, Stage: at, TargetID: id})
	}
	slices.SortFunc(topics, func(a, b messages.TargetTopic) int { return strings.Compare(a.Name, b.Name) })
	return topics
}

func (s stage) target(id, cluster string) messages.StartTarget {
	return messages.StartTarget{
		Target: messages.Target{
			Mirror: "m", ID: id, Address: unreachableTarget, ClusterID: cluster,
			Controllers: []string{unreachableTarget},
			Guest:       messages.Guest{BrokerID: 1000, Listener: "PLAINTEXT", Protocol: "PLAINTEXT"},
			Topics:      s.topicsAt(messages.TargetFed, messages.TopicID{}),
		},
		Settings: map[string]string{"bootstrap.servers": unreachableTarget},
	}
}

func (s stage) stop()      { nodetest.StopTopics(s.T, s.Mirrors, "t", "c") }
func (s stage) addTarget() { s.submit(s.target("1", "C")) }

func (s stage) startReturn() {
	s.stop()
	cmd := s.target("1", s.Dst.Store.Image().Mirror("m").Configs["mirror.source.cluster.id"])
	cmd.Target.Return = &messages.Return{}
	s.submit(cmd)
}

func (s stage) release() {
	s.submit(messages.ChangeTarget{
		Mirror: "m", ID: "1", Phase: messages.TargetFinished,
		Topics: s.topicsAt(messages.TargetReleased, messages.NewTopicID()),
	})
}

func (s stage) finishReturn() {
	s.startReturn()
	s.release()
}

func (s stage) relocate() {
	s.stop()
	cmd := s.target("1", "another")
	cmd.Target.Return = &messages.Return{}
	s.submit(cmd)
	s.release()
}

func (s stage) moveToTarget() {
	s.addTarget()
	s.stop()
	s.release()
}

// swap stores a reversal with "--exclude old", whose new source is down.
func (s stage) swap(next messages.StartTarget) {
	s.moveToTarget()
	s.submit(messages.ReverseMirror{
		Mirror: "m", TargetID: "1", Exclude: []string{"old"}, Next: next,
		Source:    map[string]string{"bootstrap.servers": "127.0.0.1:3"},
		SourceIDs: map[string]messages.TopicID{"t": messages.NewTopicID(), "c": messages.NewTopicID()},
	})
}

// adoptingTarget returns a target that has an earlier copy of both topics.
func (s stage) adoptingTarget() messages.StartTarget {
	id := messages.NewTopicID()
	next := s.target("2", "A")
	next.Target.Topics = s.topicsAt(messages.TargetFed, id)
	next.Target.Adopted = []messages.AdoptedTopic{{Name: "c", TargetID: id}, {Name: "t", TargetID: id}}
	return next
}

func (s stage) swapWithoutTarget() { s.swap(messages.StartTarget{}) }

// ownFlags returns the flags of a command line's verb that an operation must list.
func ownFlags(t *testing.T, root *cobra.Command, line string) (names []string) {
	t.Helper()
	verb, _, _ := strings.Cut(line, " -")
	cmd, _, err := root.Find(strings.Fields(verb))
	require.NoError(t, err)
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(neverRefused, f.Name) {
			require.Contains(t, flagSamples, f.Name, "list the new flag of %s in the operations that apply it", verb)
			names = append(names, f.Name)
		}
	})
	return names
}

func TestEveryOperationAppliesOrRefusesEveryOption(t *testing.T) {
	const feed = "target target-config throttle replication-factor "
	type row struct {
		op            *cycle.Operation
		line, accepts string // the flags that are not named must be refused
	}
	scenes := map[string]struct {
		prepare func(stage)
		rows    []row
	}{
		"mirrored": {func(stage) {}, []row{
			{cycle.FailOver, "failover --dry-run", "topics to latest at"},
			{cycle.RewindTopics, "failover --dry-run --at 1s", "topics to at keep"},
			{cycle.UndoMove, "failover --undo", "topics"},
			{
				cycle.SwitchOver, "switchover --dry-run --timeout 6s",
				"topics to quiet-period source-config reverse reverse-config",
			},
			{cycle.KeepFollowing, "reverse", "topics no-target"},
			{cycle.NewTarget, "target add --dry-run", feed + "dedicated"},
			{cycle.ShowTarget, "target status", "target topics"},
			{cycle.RemoveTarget, "target remove", "target topics force"},
			{cycle.RetireTopics, "retire --topics t", "topics"},
		}},
		"on Kagami": {stage.stop, []row{
			{cycle.ExplainFailback, "reverse", "topics target target-config"},
			{cycle.StartReturn, "reverse --dry-run --target 127.0.0.1:2", feed + "topics exclude dedicated"},
		}},
		"returning": {stage.startReturn, []row{
			{cycle.AdjustReturn, "reverse --dry-run", feed + "topics dedicated"},
			{cycle.FinishReturn, "switchover --dry-run", "topics to quiet-period"},
		}},
		"returned": {stage.finishReturn, []row{{cycle.MirrorAgain, "reverse --dry-run", "topics no-target"}}},
		"relocated": {stage.relocate, []row{
			{cycle.FollowNewCluster, "reverse --dry-run", "topics no-target mirror-config"},
		}},
		"fed": {stage.addTarget, []row{
			{cycle.AdjustTarget, "target add --dry-run", feed + "dedicated"},
			{cycle.AdjustTarget, "reverse", feed + "topics dedicated"},
			// With another address, no topic is to be replaced.
			{cycle.ReplaceTopics, "target add --dry-run --replace t", feed},
		}},
		"on the target": {stage.moveToTarget, []row{
			{cycle.Swap, "reverse --dry-run", feed + "topics dedicated exclude mirror-config no-target"},
			{cycle.SwapWithoutTarget, "reverse --dry-run --no-target", "topics exclude mirror-config no-target"},
		}},
		"swapped": {stage.swapWithoutTarget, []row{
			{cycle.FeedFormerSource, "reverse --dry-run", feed + "topics dedicated no-target"},
		}},
	}
	var tried []*cycle.Operation
	for name, scene := range scenes {
		for _, r := range scene.rows {
			tried = append(tried, r.op)
		}
		t.Run(name, func(t *testing.T) {
			virtual.Run(t, func(t *testing.T) {
				s := newStage(t)
				scene.prepare(s)
				for _, r := range scene.rows {
					for _, flag := range ownFlags(t, rootCommand(), r.line) {
						line := r.line + " " + flagSamples[flag]
						code, out := s.run(line)
						if slices.Contains(strings.Fields(r.accepts), flag) {
							require.NotContains(t, out, "does not apply", line)
							continue
						}
						option := strings.Fields(flagSamples[flag])[0]
						require.Contains(t, out, option+" does not apply when the command "+r.op.Does, line)
						require.Equal(t, exitFailed, code, line)
					}
				}
			})
		})
	}
	require.Subset(t, tried, cycle.Operations())
	require.ElementsMatch(t, []string{"target", "target-config", "guest"}, ownFlags(t, rootCommand(), "target promote"))
}

func TestCommandLineOfAReversalCanBeRepeated(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newStage(t)
		s.swapWithoutTarget()
		require.NoError(t, os.WriteFile(s.file, []byte("bootstrap.servers=127.0.0.1:3\n"), 0o600))
		const line = "reverse --yes --exclude old --mirror-config FILE --accept-data-loss --lock-out-writers"
		require.Contains(t, s.mustRun(line+" --no-target"), "Nothing was changed, because")

		s.submit(s.target("2", "A"))
		const options = " --throttle 1MiB --dedicated=false --target " + unreachableTarget
		require.Contains(t, s.mustRun(line+options), "The options are stored")
		require.EqualValues(t, 1<<20, s.Dst.Store.Image().Target("m").ThrottleBytes)
		require.Contains(t, s.mustRun(line+options), "Nothing was changed, because")
	})
}

func TestCommandThatChangesNothingSaysWhy(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newStage(t)
		requireNoChange := func(line, reason string) {
			t.Helper()
			out := s.mustRun(line)
			require.Contains(t, out, "Nothing was changed, because "+reason, line)
			require.NotContains(t, out, "Wait until", line)
		}
		requireNoChange("reverse", "the topics accept writes on "+s.Src.Kafka()+", which Kagami follows")
		s.submit(s.target("2", "C"))
		requireNoChange("reverse", "the topics accept writes on "+s.Src.Kafka()+", which "+unreachableTarget)
		for _, options := range []string{"", "--dry-run", "--throttle 0", "--target " + unreachableTarget} {
			requireNoChange("target add "+options, "the mirror has this target already")
		}
		require.Contains(t, s.mustRun("target add --json"), `"noChange":"the mirror has`)
		require.NotRegexp(t, "Wait until|Nothing was changed", s.mustRun("target add --throttle 1MiB"))
		s.mustRun("target remove --force --yes")
		requireNoChange("target remove", "the target "+unreachableTarget+" has ended already")

		s.mustRun("failover --yes --accept-data-loss --topics c")
		s.mustRun("retire --yes --topics c")
		requireNoChange("retire --topics c", "the topics are retired already")
		s.StoreStuckReturn("secret")
		requireNoChange("reverse", "the return to "+unreachableTarget+" is running already")
	})
}

func TestGoClientIsRefusedWhatWouldBeIgnored(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newStage(t)
		s.addTarget()
		throttle := messages.TargetOptions{ThrottleBytes: new(int64(5))}
		for want, req := range map[string]messages.TargetRequest{
			"--force does not":    {Action: messages.TargetAdd, Force: true},
			"--throttle does not": {Action: messages.TargetRemove, TargetOptions: throttle},
			"--topics does not":   {Action: messages.TargetRemove, Topics: []string{"t"}},
			"selects a return":    {Action: messages.TargetAdd, Return: true, TargetOptions: throttle},
			"need a plan":         {Action: messages.TargetStatus, Reverse: &messages.ReverseOptions{}},
			"unknown target":      {Action: "throttle"},
		} {
			req.Mirror = "m"
			_, err := s.Mirrors.Target(t.Context(), req)
			require.ErrorContains(t, err, want)
		}
		o := failover.Options{Topics: []string{".*"}, Latest: true}
		_, err := failover.Switchover(t.Context(), s.Mirrors, failover.SwitchoverOptions{Options: o})
		require.ErrorContains(t, err, "--latest does not apply")
		_, err = failover.Retire(t.Context(), s.Mirrors, o)
		require.ErrorIs(t, err, messages.ErrInvalidRequest)
	})
}

func TestMovesAskTheTable(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newStage(t)
		requireRefused := func(line, reason string) {
			t.Helper()
			code, out := s.run(line + " --yes")
			require.Contains(t, out, reason, line)
			require.Equal(t, exitFailed, code, line)
		}
		s.swap(s.adoptingTarget())
		requireRefused("failover --at 1s", "target has the later records already")
		s.mustRun("target remove --force --yes")
		for _, line := range []string{"switchover", "switchover --dry-run", "failover", "failover --at 1s"} {
			requireRefused(line, "the removed target has the usable copy")
		}
		_, out := s.run("switchover --yes --to kagami")
		require.Contains(t, out, "reach the source", "the refusal names this option as the way out")
	})
}

func TestSwitchoverEndsIfTheTargetWithTheUsableCopyIsRemovedDuringItsWait(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		s := newStage(t)
		source := s.Src.Store.Image()
		s.submit(s.target("1", s.Dst.Store.Image().Mirror("m").Configs["mirror.source.cluster.id"]))
		s.stop()
		s.release()
		s.submit(messages.ReverseMirror{
			Mirror: "m", TargetID: "1", Next: s.adoptingTarget(),
			Source:    map[string]string{"bootstrap.servers": s.Src.Kafka()},
			SourceIDs: map[string]messages.TopicID{"t": source.Topic("t").ID, "c": source.Topic("c").ID},
		})
		o := failover.Options{Topics: []string{".*"}, Confirm: func(failover.Plan) error {
			s.mustRun("target remove --force --yes")
			return nil
		}}
		_, err := failover.Switchover(t.Context(), s.Mirrors, failover.SwitchoverOptions{Options: o})
		require.ErrorContains(t, err, "the removed target has the usable copy")
	})
}
