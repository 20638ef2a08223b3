package cli

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"kagami/cmd/internal/deadline"
	"kagami/cmd/internal/drill"
	"kagami/internal/config"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/sample"
	"kagami/test/testkit"
)

// drill calls exercise with the address of a drill's copy, and returns the report.
func (s *site) drill(exercise func(address string), options ...string) (report drill.Report) {
	s.t.Helper()
	ctx, interrupt := context.WithTimeout(s.t.Context(), testkit.Timeout)
	defer interrupt()
	address := nodetest.FreeAddr(s.t)
	dir := s.t.TempDir()
	file := filepath.Join(s.t.TempDir(), "report")
	out := &triggerWriter{text: "Press Ctrl+C", f: func() { defer interrupt(); exercise(address) }}
	w := struct{ io.Writer }{out}
	code := run(ctx, append([]string{
		"drill", "-b", s.address, "--listen", address, "--dir", dir, "--report", file,
	}, options...), w, w)
	require.Equal(s.t, exitOK, code, out.String())
	left, err := os.ReadDir(dir)
	require.NoError(s.t, err)
	require.Empty(s.t, left)
	text, err := os.ReadFile(file)
	require.NoError(s.t, err)
	require.NoError(s.t, json.Unmarshal(text, &report))
	return report
}

// The last three transactions have reached "out" on the standby, but not "state".
func TestDrillCopyIsWhatAFailoverWouldLeave(t *testing.T) {
	t.Parallel()
	a, b := mirroredSites(t)
	p := startProcessor(t, a, b, map[string]*string{config.MessageTimestampType: new("LogAppendTime")})
	b.kagami(exitInconclusive, "", "drill --topics out,t", "add these to --topics: state")
	b.pauseAndWait("state")
	p.process(3)
	b.awaitEnd("out", 10)

	report := b.drill(func(address string) {
		c := &site{t: t, address: address}
		require.Equal(t, [3]int{2, 2, 18}, c.processed())
		c.kagami(exitOK, "", "topic describe state", "LogAppendTime")
		c.produce(1)
	})
	require.Equal(t, []any{drill.Ended, []string{"g"}, []string{"out", "state", "t"}}, []any{
		report.Result, report.Groups, report.Failover.Consistent,
	})
	require.Positive(t, report.RecoveryPointMillis)
	require.Equal(t, []int{20, 5}, []int{b.countRecords("t", ""), b.countRecords("out", "")})
	b.requireReadOnly()
	b.awaitStatusText("the last drill ended at")
}

func TestDrillExitsWithItsCommandAndNeedsNoSource(t *testing.T) {
	sample.Skip(t, "TestDrillPassesOnlyIfAnApplicationUsesTheCopy")
	t.Parallel()
	a, b := mirroredSites(t)
	nodetest.Stop(t, a.node)
	b.awaitStatus(exitFailed, "is at risk")
	b.kagami(exitInconclusive, "", "drill --report "+t.TempDir(), "choose another --report")
	b.kagami(exitInconclusive, "", "drill --listen "+b.address, "choose another --listen")
	file := filepath.Join(t.TempDir(), "report")
	code, out, errs := runKagami(t, "drill", "-b", b.address, "--since", "1h", "--report", file, "--", "sh",
		"-c", `echo "at $KAGAMI_BOOTSTRAP_SERVER"; exit 7`)
	require.Equal(t, 7, code, errs)
	require.Contains(t, out, "at 127.0.0.1:")
	require.NotContains(t, out, b.address)
	require.Contains(t, errs, "Warning: the standby was at risk")
	require.FileExists(t, file)
	b.awaitStatusText("the last drill failed at")
}

func TestDrillPassesOnlyIfAnApplicationUsesTheCopy(t *testing.T) {
	t.Parallel()
	_, b := mirroredSites(t)
	runDrill := func(command string) (int, string) {
		code, _, errs := runKagami(t, "drill", "-b", b.address, "--report", filepath.Join(t.TempDir(), "report"), "--",
			"sh", "-c", command, "sh", "env", childEnv+"=1", os.Args[0])
		return code, errs
	}
	code, errs := runDrill(`"$@" topic list`)
	require.Equal(t, exitInconclusive, code, errs)
	require.Contains(t, errs, "The drill tested nothing")
	b.awaitStatusText("tested nothing, because no application used its copy")
	for _, command := range []string{`"$@" topic consume t`, `echo x | "$@" topic produce t`} {
		code, errs = runDrill(command)
		require.Equal(t, exitOK, code, errs)
	}
	b.awaitStatusText("the last drill passed at")
}

func TestDrillThatCannotFailOverReplacesTheLastResult(t *testing.T) {
	t.Parallel()
	_, b := mirroredSites(t)
	ctx, end := context.WithCancelCause(t.Context())
	defer end(nil)
	w := struct{ io.Writer }{&triggerWriter{text: "Failing over the copy", f: func() { end(deadline.ErrExceeded) }}}
	require.Equal(t, exitInconclusive,
		run(ctx, []string{"drill", "-b", b.address, "--report", filepath.Join(t.TempDir(), "report")}, w, w))
	b.awaitStatusText("the last drill failed at")
}

func TestDrillLeavesNothingBehindAfterSignals(t *testing.T) {
	sample.Skip(t, "TestKilledDrillLeavesNeitherProcessesNorFiles")
	t.Parallel()
	_, b := mirroredSites(t)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	dir := t.TempDir()
	out := &testkit.Output{}
	// The script outlasts SIGTERM until its input ends, and starts a process that ignores it.
	cmd := exec.CommandContext(ctx, os.Args[0], "drill", "-b", b.address, "--dir", dir,
		"--report", filepath.Join(t.TempDir(), "report"), "--",
		"sh", "-c", `trap 'echo terminated; read line' TERM; (trap '' TERM; echo started; exec sleep 600) & wait`)
	cmd.Env = append(os.Environ(), childEnv+"=1")
	cmd.Stdout = out
	cmd.Stderr = out
	cmd.WaitDelay = testkit.Timeout
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	testkit.Eventually(t, func() bool { return strings.Contains(out.String(), "started") })
	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	testkit.Eventually(t, func() bool { return strings.Contains(out.String(), "terminated") })
	for _, s := range []os.Signal{os.Interrupt, syscall.SIGHUP, syscall.SIGPIPE} {
		require.NoError(t, cmd.Process.Signal(s))
	}
	require.NoError(t, input.Close())
	require.EqualError(t, cmd.Wait(), "exit status 2", out.String())
	require.NoError(t, ctx.Err(), "a process has kept the output open")
	left, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestDrillKeepsTheStandbysAccessRules(t *testing.T) {
	t.Parallel()
	a := newSite(t)
	b := newSecuredSite(t)
	nodetest.CreateTopic(t, a.cl, "t", 1, 5, nil)
	nodetest.CreateTopic(t, a.cl, "payroll", 1, 5, nil)
	b.createMirrorOf(a)
	b.mustRunTool("--start --topics t,payroll")
	for _, user := range []string{"ops", "app", "root"} {
		nodetest.SetSCRAM(t, b.cl, user, user+"-4711")
	}
	cluster := func(op kmsg.ACLOperation) kmsg.CreateACLsRequestCreation {
		return nodetest.Allow("ops", messages.ACLCluster, "kafka-cluster", messages.ACLOperation(op))
	}
	nodetest.CreateACLs(t, b.cl, nodetest.Allow("app", messages.ACLTopic, "t", messages.ACLWrite),
		nodetest.Allow("hr", messages.ACLTopic, "payroll", messages.ACLRead),
		nodetest.Allow("ops", messages.ACLTopic, "t", messages.ACLRead),
		nodetest.Allow("ops", messages.ACLTopic, "*", messages.ACLDescribeConfigs),
		nodetest.Allow("ops", messages.ACLTopic, "*", messages.ACLDescribe),
		nodetest.Allow("ops", messages.ACLClusterMirror, "m", messages.ACLDescribe),
		cluster(kmsg.ACLOperationDescribe), cluster(kmsg.ACLOperationDescribeConfigs),
		cluster(kmsg.ACLOperationClusterAction))
	b.awaitStatus(exitOK, "is protected")
	asOps := &site{t: t, address: b.node.Addr("SASL_PLAINTEXT")}
	login := "--command-config " + nodetest.WriteFile(t, filepath.Join(t.TempDir(), "ops"),
		`security.protocol=SASL_PLAINTEXT
sasl.mechanism=SCRAM-SHA-256
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="ops" password="ops-4711";`)
	asOps.kagami(exitInconclusive, "", "drill "+login, "cannot be copied", "payroll")
	asOps.kagami(exitInconclusive, "", "drill --listen PLAINTEXT://127.0.0.1:0 "+login, "requires a login")

	report := asOps.drill(func(address string) {
		dial := func(user, password string) *kgo.Client {
			return testkit.Client(t, address, kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism()))
		}
		nodetest.Produce(t, dial("app", "app-4711"), "t", 1)
		require.ErrorIs(t, dial("app", "wrong").Ping(t.Context()), kerr.SaslAuthenticationFailed)
		_, err := kadm.NewClient(dial("app", "app-4711")).DeleteTopic(t.Context(), "t")
		require.ErrorIs(t, err, kerr.TopicAuthorizationFailed)
		topics, err := kadm.NewClient(dial("root", "root-4711")).ListTopics(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"t"}, topics.Names())
	}, strings.Fields("--topics t "+login)...)
	require.Equal(t, []string{"User:app", "User:root"}, report.Users)
}
