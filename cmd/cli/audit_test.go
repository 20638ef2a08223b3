package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

// auditRow holds the partition fields that audit --at --json, DescribeClusterMirrors and
// ReadMirrorStates have in common.
type auditRow struct {
	Topic           string `json:"topic"`
	Partition       int32  `json:"partition"`
	State           string `json:"state"`
	LastMirrorEpoch int32  `json:"lastMirrorEpoch"`
	Retry           int16  `json:"retry"`
	Error           string `json:"error"`
	CutRecords      int64  `json:"cutRecords"`
	CutBytes        int64  `json:"cutBytes"`
	GapFrom         *int64 `json:"gapFrom"`
}

func auditRows(t *testing.T, more ...string) ([]auditRow, error) {
	t.Helper()
	at := fmt.Sprint(time.Now().UnixMilli())
	code, out, errs := runKagami(t, append([]string{"audit", "--mirror", "m", "--at", at, "--json"}, more...)...)
	if code != exitOK {
		// The caller retries, because the audit fails until a state has been written.
		return nil, fmt.Errorf("exit code %d: %s", code, errs)
	}
	var rows []auditRow
	for dec := json.NewDecoder(strings.NewReader(out)); dec.More(); {
		var r auditRow
		require.NoError(t, dec.Decode(&r))
		rows = append(rows, r)
	}
	return rows, nil
}

func describedRows(t *testing.T, adm *client.Client) []auditRow {
	t.Helper()
	d, err := adm.DescribeClusterMirrors(t.Context(), []string{"m"}, client.DescribeOptions{})
	require.NoError(t, err)
	var rows []auditRow
	for _, d := range d.Mirrors["m"].Partitions {
		r := auditRow{
			Topic: d.Topic, Partition: d.Partition, State: d.State, LastMirrorEpoch: d.LastMirrorEpoch,
			Retry: d.RetryAttempt, Error: d.ErrorText, CutRecords: d.TruncatedRecords, CutBytes: d.TruncatedBytes,
		}
		if d.GapFrom >= 0 {
			r.GapFrom = &d.GapFrom
		}
		rows = append(rows, r)
	}
	return rows
}

// coordinatorRows reads the states directly from the coordinator. It fails while the coordinator
// is loading.
func coordinatorRows(t *testing.T, n *nodetest.Node, like []auditRow) ([]auditRow, error) {
	t.Helper()
	req := wire.NewPtrReadMirrorStatesRequest()
	req.MirrorName = "m"
	for _, r := range like {
		rt := wire.NewReadMirrorStatesRequestTopicStates()
		rt.Name = r.Topic
		rp := wire.NewReadMirrorStatesRequestPartitionRef()
		rp.PartitionIndex = r.Partition
		rt.Partitions = append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
	}
	states := n.Store.Image().Topic(messages.MirrorStateTopic)
	shard := messages.CoordinatorShard("m", int32(len(states.Partitions)))
	body, err := n.Bus.Request(t.Context(), n.Bus.MirrorRead(shard, states.Partitions[shard].LeaderEpoch),
		req.AppendTo(nil))
	if err != nil {
		return nil, err
	}
	resp := wire.NewPtrReadMirrorStatesResponse()
	require.NoError(t, resp.ReadFrom(body))
	var rows []auditRow
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			if err := kerr.ErrorForCode(rp.ErrorCode); err != nil {
				return nil, err
			}
			r := auditRow{
				Topic: rt.Name, Partition: rp.PartitionIndex, State: messages.State(rp.State).String(),
				LastMirrorEpoch: rp.LastMirrorEpoch,
				Retry:           rp.RetryAttempt, Error: rp.ErrorText, CutRecords: rp.CutRecords, CutBytes: rp.CutBytes,
			}
			if rp.GapFrom >= 0 {
				r.GapFrom = &rp.GapFrom
			}
			rows = append(rows, r)
		}
	}
	return rows, nil
}

// requireAuditMatchesLiveState requires that "kagami audit" reports the same partition states as
// the running node, both with --bootstrap-server and with --data. It polls, because retries keep
// changing the state of failed partitions.
func requireAuditMatchesLiveState(t *testing.T, p *nodetest.Pair, adm *client.Client, wantStates ...string) {
	t.Helper()
	testkit.Await(t, "audit equals the live state", func() error {
		live := describedRows(t, adm)
		stored, err := coordinatorRows(t, p.Dst, live)
		if err != nil {
			return err
		}
		byProtocol, err1 := auditRows(t, "--bootstrap-server", p.Dst.Kafka())
		byFiles, err2 := auditRows(t, "--data", p.Dst.Config.DataDir)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		var states []string
		for _, r := range live {
			states = append(states, r.State)
		}
		if !slices.Equal(states, wantStates) {
			return fmt.Errorf("states are %v, want %v", states, wantStates)
		}
		return errors.Join(
			diffRows("describe", live, "protocol", byProtocol), diffRows("read", stored, "protocol", byProtocol),
			diffRows("describe", live, "files", byFiles),
		)
	})
}

// requireSameAuditFromFilesAndCluster requires that "kagami audit" prints the same history and
// state with --data as with --bootstrap-server.
func requireSameAuditFromFilesAndCluster(t *testing.T, p *nodetest.Pair) {
	t.Helper()
	for _, more := range [][]string{nil, {"--events", "--json"}, {"--at", fmt.Sprint(time.Now().UnixMilli())}} {
		testkit.Await(t, fmt.Sprintf("the same output %v", more), func() error {
			// Retry, because the state may change between the two audits.
			args := append([]string{"audit", "--mirror", "m"}, more...)
			code1, files, notes1 := runKagami(t, append(args, "--data", p.Dst.Config.DataDir)...)
			code2, protocol, notes2 := runKagami(t, append(args, "--bootstrap-server", p.Dst.Kafka())...)
			if code1 != exitOK || code2 != exitOK {
				return fmt.Errorf("exit codes %d and %d: %s%s", code1, code2, notes1, notes2)
			}
			if d := cmp.Diff(strings.Split(files, "\n"), strings.Split(protocol, "\n")); d != "" || notes1 != notes2 {
				return fmt.Errorf("notes %q and %q, files against protocol: %s", notes1, notes2, d)
			}
			return nil
		})
	}
}

func diffRows(what string, a []auditRow, with string, b []auditRow) error {
	if d := cmp.Diff(a, b); d != "" {
		return fmt.Errorf("%s against %s: %s", what, with, d)
	}
	return nil
}

func changeTopics(
	t *testing.T, f func(context.Context, string, []string) (client.TopicResults, error), topics ...string,
) {
	t.Helper()
	res, err := f(t.Context(), "m", topics)
	require.NoError(t, errors.Join(err, res.Err()))
}

// "kagami audit" replays the stored state records. The result must equal the node's live partition
// states at every step of a mirror's life, and after a restart.
func TestAuditMatchesLiveState(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		adm := p.Mirrors
		requireAuditMatchesLiveState(t, p, adm, "MIRRORING", "MIRRORING", "MIRRORING")
		changeTopics(t, adm.PauseMirrorTopics, "t")
		requireAuditMatchesLiveState(t, p, adm, "MIRRORING", "PAUSED", "PAUSED")
		paused := time.Now().UnixMilli()
		// So that the resume gets a later timestamp.
		testkit.Eventually(t, func() bool { return time.Now().UnixMilli() != paused })
		changeTopics(t, adm.ResumeMirrorTopics, "t")
		requireAuditMatchesLiveState(t, p, adm, "MIRRORING", "MIRRORING", "MIRRORING")
		addr := p.Src.Kafka()
		nodetest.Stop(t, p.Src)
		// Start a different cluster at the source's address, which makes the mirror's partitions fail.
		other := nodetest.Start(t, t.TempDir(), "listeners=PLAINTEXT://"+addr)
		requireAuditMatchesLiveState(t, p, adm, "FAILED", "FAILED", "FAILED")
		nodetest.Stop(t, other)
		nodetest.StopTopics(t, adm, "t")
		requireAuditMatchesLiveState(t, p, adm, "FAILED", "STOPPED", "STOPPED")
		requireSameAuditFromFilesAndCluster(t, p)

		dir := p.Dst.Config.DataDir
		nodetest.Stop(t, p.Dst)
		code, out, errs := runKagami(t, "audit", "--mirror", "m", "--data", dir, "--events")
		require.Equal(t, exitOK, code, errs)
		require.Empty(t, errs, "the history is complete")
		for _, want := range []string{
			"mirror m                  created                           bootstrap.servers=127.0.0.1:",
			"start requested", "pause requested", "resume requested", "stop requested",
			"topic created, id ", "partitions: 2",
			"UNKNOWN -> LOG_TRUNCATION", "LOG_TRUNCATION -> MIRRORING", "MIRRORING -> PAUSING", "PAUSING -> PAUSED",
			"PAUSED -> MIRRORING",
			"MIRRORING -> FAILED", "attempt=1", "FAILED -> STOPPING", "last mirror epoch", "STOPPING -> STOPPED",
			`cause="desired stopped (stop-after-failure)"`, "for=User:ANONYMOUS",
		} {
			require.Contains(t, out, want)
		}
		code, out, errs = runKagami(t, "audit", "--mirror", "m", "--data", dir, "--at", fmt.Sprint(paused))
		require.Equal(t, exitOK, code, errs)
		require.Equal(t, 2, strings.Count(out, "PAUSED"), out)
		require.Equal(t, 1, strings.Count(out, "MIRRORING"), out)

		p.Dst = nodetest.Start(t, dir)
		adm, _, _ = nodetest.Connect(t, p.Dst.Kafka())
		requireAuditMatchesLiveState(t, p, adm, "FAILED", "STOPPED", "STOPPED")
	})
}

func TestAuditRejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	dir := p.Dst.Config.DataDir
	future := fmt.Sprint(time.Now().Add(time.Hour).UnixMilli())
	for _, tc := range []struct {
		name string
		args []string
		want string
	}{
		{"no mirror", []string{"--data", dir}, "--mirror must be specified"},
		{
			"unknown mirror", []string{"--mirror", "x", "--bootstrap-server", p.Dst.Kafka()},
			"no history found for x (known mirrors: m)",
		},
		{
			"unknown mirror in files", []string{"--mirror", "x", "--data", dir},
			"no history found for x (known mirrors: m)",
		},
		{
			"both --data and --bootstrap-server",
			[]string{"--mirror", "m", "--data", dir, "--bootstrap-server", p.Dst.Kafka()}, "exactly one of",
		},
		{
			"not a data directory", []string{"--mirror", "m", "--data", t.TempDir()},
			"is not the data directory of a node",
		},
		{"unreachable cluster", []string{"--mirror", "m", "--bootstrap-server", "127.0.0.1:1"}, "127.0.0.1:1"},
		{"invalid time", []string{"--mirror", "m", "--data", dir, "--at", "yesterday"}, "is not a time such as 14:05"},
		{"too early", []string{"--mirror", "m", "--data", dir, "--at", "20h"}, "the history of mirror m begins at"},
		{
			"too early by protocol", []string{
				"--mirror", "m", "--bootstrap-server", p.Dst.Kafka(), "--at", "1970-01-01T00:00:00Z",
			}, "begins at",
		},
		{"future", []string{"--mirror", "m", "--data", dir, "--at", future}, "is in the future"},
		{"at and follow", []string{"--mirror", "m", "--data", dir, "--at", "1000", "--follow"}, "mutually exclusive"},
		{"at and events", []string{"--mirror", "m", "--data", dir, "--at", "1000", "--events"}, "mutually exclusive"},
		{
			"--command-config with --data", []string{"--mirror", "m", "--data", dir, "--command-config", "x"},
			"only valid with",
		},
		{"unknown option", []string{"--x"}, "unknown option"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, out, errs := runKagami(t, append([]string{"audit"}, tc.args...)...)
			require.Equal(t, exitFailed, code)
			require.Empty(t, out)
			require.Contains(t, errs, tc.want)
		})
	}
}

func TestAuditShowsNoSecrets(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.Start(t, t.TempDir())
		adm, _, _ := nodetest.Connect(t, n.Kafka())
		bootstrap := "127.0.0.1:1"
		jaas := `org.apache.kafka.common.security.plain.PlainLoginModule required username="u" password="s3cret";`
		require.NoError(t, adm.CreateClusterMirror(t.Context(), "m", map[string]*string{
			"bootstrap.servers": &bootstrap, "sasl.jaas.config": &jaas,
		}))
		for _, more := range [][]string{nil, {"--json"}, {"--events"}, {"--events", "--json"}} {
			var out, errs bytes.Buffer
			require.Equal(t, exitOK,
				run(t.Context(), append([]string{"audit", "--mirror", "m", "--data", n.Config.DataDir}, more...), &out,
					&errs), errs.String())
			require.Contains(t, out.String(), "127.0.0.1:1")
			require.Contains(t, out.String(), "(hidden)")
			require.NotContains(t, out.String()+errs.String(), "s3cret")
		}
	})
}

// lineWriter sends each write to a channel.
type lineWriter chan string

func (w lineWriter) Write(b []byte) (int, error) {
	w <- string(b)
	return len(b), nil
}

// awaitLine discards lines until one contains text.
func (w lineWriter) awaitLine(t *testing.T, text string) {
	t.Helper()
	for end := time.After(testkit.Timeout); ; {
		select {
		case line := <-w:
			if strings.Contains(line, text) {
				return
			}
		case <-end:
			t.Fatalf("no line with %s", text)
		}
	}
}

func TestAuditFollowPrintsNewTransitions(t *testing.T) {
	t.Parallel()
	p := nodetest.StartPair(t)
	for _, place := range [][]string{{"--bootstrap-server", p.Dst.Kafka()}, {"--data", p.Dst.Config.DataDir}} {
		t.Run(place[0], func(t *testing.T) {
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			lines := make(lineWriter, 1000)
			ended := make(chan int, 1)
			go func() {
				ended <- run(ctx, append([]string{"audit", "--mirror", "m", "--follow"}, place...),
					lines, &bytes.Buffer{})
			}()
			lines.awaitLine(t, "LOG_TRUNCATION -> MIRRORING")
			changeTopics(t, p.Mirrors.PauseMirrorTopics, "c")
			lines.awaitLine(t, "PAUSING -> PAUSED")
			changeTopics(t, p.Mirrors.ResumeMirrorTopics, "c")
			lines.awaitLine(t, "PAUSED -> MIRRORING")
			interrupt()
			require.Equal(t, exitOK, <-ended, "an interrupt is a normal exit")
		})
	}
}

func TestAuditShowsTruncations(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		nodetest.StopTopics(t, p.Mirrors, "t")
		requireAuditMatchesLiveState(t, p, p.Mirrors, "MIRRORING", "STOPPED", "STOPPED")
		nodetest.Produce(t, p.SrcClient, "t", 7) // these records are not mirrored, so the failback must truncate them

		back, _, _ := nodetest.Connect(t, p.Src.Kafka())
		q := &nodetest.Pair{T: t, Src: p.Dst, Dst: p.Src}
		bootstrap := p.Dst.Kafka()
		require.NoError(t,
			back.CreateClusterMirror(t.Context(), "m", map[string]*string{"bootstrap.servers": &bootstrap}))
		res, err := back.StartMirrorTopics(t.Context(), "m", []string{"t"}, client.StartOptions{})
		require.NoError(t, errors.Join(err, res.Err()))
		requireAuditMatchesLiveState(t, q, back, "MIRRORING", "MIRRORING")
		// Poll, because the truncation may come after the partition reaches MIRRORING: logs that
		// diverge within one leader epoch are truncated only after the first fetch.
		testkit.Await(t, "the truncation is recorded", func() error {
			rows, err := auditRows(t, "--data", p.Src.Config.DataDir)
			if slices.ContainsFunc(rows, func(r auditRow) bool { return r.CutRecords == 7 }) {
				return nil
			}
			return errors.Join(err, errors.New("no truncation of 7 records"))
		})
		requireAuditMatchesLiveState(t, q, back, "MIRRORING", "MIRRORING")
		_, out, _ := runKagami(t, "audit", "--mirror", "m", "--bootstrap-server", p.Src.Kafka())
		require.Regexp(t, `start by User:ANONYMOUS \(1 topic, 2 partitions, 7 records removed`, out)
		_, out, _ = runKagami(t, "audit", "--mirror", "m", "--bootstrap-server", p.Src.Kafka(), "--events")
		require.Contains(t, out, `truncated="7 records, `)
	})
}

func TestAuditFollowsAcrossRestart(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		addr := p.Dst.Kafka()
		dir := p.Dst.Config.DataDir
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		lines := make(lineWriter, 1000)
		notes := make(lineWriter, 1000)
		ended := make(chan int, 1)
		go func() {
			ended <- run(ctx, []string{"audit", "--mirror", "m", "--follow", "--bootstrap-server", addr}, lines, notes)
		}()
		lines.awaitLine(t, "LOG_TRUNCATION -> MIRRORING")
		// audit --follow reconnects after an outage only once it has printed the existing history.
		// Pause and resume a topic and wait until both are printed, which proves that the history has
		// been printed. Only then stop the node.
		changeTopics(t, p.Mirrors.PauseMirrorTopics, "c")
		lines.awaitLine(t, "PAUSING -> PAUSED")
		changeTopics(t, p.Mirrors.ResumeMirrorTopics, "c")
		lines.awaitLine(t, "resume requested")
		requireAuditMatchesLiveState(t, p, p.Mirrors, "MIRRORING", "MIRRORING", "MIRRORING")
		nodetest.Stop(t, p.Dst)
		notes.awaitLine(t, "waiting for the cluster")
		p.Dst = nodetest.Start(t, dir, "listeners=PLAINTEXT://"+addr)
		adm, _, _ := nodetest.Connect(t, addr)
		changeTopics(t, adm.PauseMirrorTopics, "c")
		lines.awaitLine(t, "PAUSING -> PAUSED")
		interrupt()
		require.Equal(t, exitOK, <-ended)
	})
}

func TestAuditShowsLagAndOffsetAtFailover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := nodetest.StartPair(t)
		failOver(t, p.Mirrors)
		end := endOffsets(t, p.DstClient)["t-0"]
		nodetest.Produce(t, p.DstClient, "t", 3)
		for want, args := range map[string][]string{
			`t-0 +STOPPING -> STOPPED .*last known lag 0 .*local writes begin at offset ` + end +
				`"`: {"--events"},
			`stop by User:ANONYMOUS .*\n.*t-\[0-1\]: STOPPED\n +lost: .*known to be missing`:                                nil,
			`"incident":"stop".*"by":{"principal":"User:ANONYMOUS".*"loss":{"partitions":\d,"stoppedAtMs":\d+,"records":0,`: {"--json"},
			`"to":"STOPPED".*"stop":{"lag":0,"lagAgeMs":\d+,"localWritesFrom":` + end +
				`}`: {"--events", "--json"},
			`"state":"STOPPED".*"localWritesFrom":` + end +
				`}`: {"--json", "--at", fmt.Sprint(time.Now().UnixMilli())},
		} {
			code, out, errs := runKagami(t,
				append([]string{"audit", "--mirror", "m", "--bootstrap-server", p.Dst.Kafka()}, args...)...)
			require.Equal(t, exitOK, code, errs)
			require.Regexp(t, want, out)
		}
	})
}

func TestAuditNamesMissingPermission(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		n := nodetest.StartWithUsers(t, t.TempDir())
		admin := n.DialAs(t, "admin")
		adm := client.Wrap(admin)
		require.NoError(t,
			adm.CreateClusterMirror(t.Context(), "m", map[string]*string{"bootstrap.servers": new("127.0.0.1:1")}))
		credentials := nodetest.WriteFile(t, filepath.Join(t.TempDir(), "app.properties"),
			`security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username="bob" password="bob-4711";
`)
		requireOutput := func(code int, text string) {
			t.Helper()
			testkit.Await(t, "audit prints "+text, func() error {
				got, _, errs := runKagami(t, "audit", "--mirror", "m", "--bootstrap-server", n.Addr("SASL_PLAINTEXT"),
					"--command-config", credentials)
				if got != code || !strings.Contains(errs, text) {
					return fmt.Errorf("exit code %d: %s", got, errs)
				}
				return nil
			})
		}
		requireOutput(exitFailed, "READ on the topic __mirror_state is needed")
		nodetest.CreateACLs(t, admin,
			nodetest.Allow("bob", messages.ACLTopic, messages.MirrorStateTopic, messages.ACLRead))
		for _, missing := range []messages.ACLOperation{messages.ACLDescribe, messages.ACLDescribeConfigs} {
			requireOutput(exitFailed, "DESCRIBE and DESCRIBE_CONFIGS on the cluster")
			awaitEventsCopied(t, n)
			_, out, errs := runKagami(t, "kafka-dump-log", "--mirror-state-decoder",
				"--bootstrap-server", n.Addr("SASL_PLAINTEXT"), "--command-config", credentials)
			require.NotContains(t, out, "User:admin")
			require.Contains(t, errs, "DESCRIBE and DESCRIBE_CONFIGS on the cluster")
			nodetest.CreateACLs(t, admin, nodetest.Allow("bob", messages.ACLCluster, messages.ACLClusterName, missing))
		}
		requireOutput(exitOK, "")
	})
}
