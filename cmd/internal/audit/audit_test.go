package audit

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"kagami/admin/history"
	"kagami/internal/clock"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
	"kagami/test/testkit"
)

var update = flag.Bool("update", false, "rewrite golden files")

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// runAudit prints the events of a data directory, or its states at a time.
func runAudit(t *testing.T, dir string, o Options) (out, notes string, err error) {
	t.Helper()
	o.Events = o.At == ""
	return run(t, dir, o)
}

// run audits a data directory. The mirror defaults to "m".
func run(t *testing.T, dir string, o Options) (out, notes string, err error) {
	t.Helper()
	var o1, o2 bytes.Buffer
	if o.Mirror == "" {
		o.Mirror = "m"
	}
	o.Data = dir
	o.Out = &o1
	o.Err = &o2
	o.Clock = clock.Wall{}
	err = Run(t.Context(), o)
	return o1.String(), o2.String(), err
}

func requireGolden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got)
}

func TestOutputMatchesGoldenFiles(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	alive := f.millis
	f.writeDeletion()
	for _, tc := range []struct {
		name string
		o    Options
	}{
		{"history.txt", Options{}},
		{"history.jsonl", Options{JSON: true}},
		{"created.txt", Options{At: history.FormatTime(startMillis + 4000)}},
		{"mirroring.txt", Options{At: history.FormatTime(startMillis + 9000)}},
		{"stopped.txt", Options{At: fmt.Sprint(alive - 1)}},
		{"stopped.jsonl", Options{At: fmt.Sprint(alive - 1), JSON: true}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			out, notes, err := runAudit(t, f.dir, tc.o)
			require.NoError(t, err)
			require.Empty(t, notes)
			require.NotContains(t, out, "s3cret")
			requireGolden(t, tc.name, out)
		})
	}
	for name, asJSON := range map[string]bool{"incidents.txt": false, "incidents.jsonl": true} {
		out, _, err := run(t, f.dir, Options{JSON: asJSON})
		require.NoError(t, err)
		requireGolden(t, name, out)
	}
}

func TestUnknownMirrorOrTimeOutsideHistoryFails(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	f.writeDeletion()
	for _, tc := range []struct {
		name string
		o    Options
		is   error
		want string
	}{
		{
			"unknown mirror", Options{Mirror: "x"}, history.ErrUnknownMirror,
			"no history found for x (known mirrors: another, m)",
		},
		{"unknown mirror at a time", Options{Mirror: "x", At: fmt.Sprint(startMillis)}, history.ErrUnknownMirror, ""},
		{
			"before the mirror", Options{At: history.FormatTime(startMillis)}, history.ErrNoSuchTime,
			"begins at 2026-03-01T12:00:01.000Z",
		},
		{"after the mirror", Options{At: fmt.Sprint(f.millis)}, history.ErrNoSuchTime, "did not exist then"},
		{"future", Options{At: "9999-01-01T00:00:00Z"}, history.ErrNoSuchTime, "in the future"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			out, _, err := runAudit(t, f.dir, tc.o)
			require.ErrorIs(t, err, tc.is)
			require.ErrorContains(t, err, tc.want)
			require.Empty(t, out)
		})
	}
}

func TestOutputIsIndependentOfSegmentBoundaries(t *testing.T) {
	one := newTestDataDir(t)
	many := newTestDataDir(t)
	many.rollAlways = true
	for _, f := range []*testDataDir{one, many} {
		f.writeLifecycle()
		f.writeDeletion()
	}
	segs, err := listSegments(filepath.Join(many.dir, stateDir))
	require.NoError(t, err)
	require.Greater(t, len(segs), 15)
	for _, o := range []Options{{}, {JSON: true}, {At: history.FormatTime(startMillis + 9000)}} {
		want, _, err := runAudit(t, one.dir, o)
		require.NoError(t, err)
		got, notes, err := runAudit(t, many.dir, o)
		require.NoError(t, err)
		require.Empty(t, notes)
		require.Equal(t, want, got)
	}
}

func TestRecreatedTopicIsShownWithItsNewID(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	who := messages.Requester{Principal: "User:dave"}
	f.writeMetadata(who, removeTopicRecord(1))
	f.writeMetadata(who,
		append(topicRecords("t", 7, 1), configRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, "m"))...)
	out, _, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	require.Contains(t, out, `topic deleted                     detail="id `+messages.TopicID{15: 1}.String())
	require.Contains(t, out, `detail="topic created, id `+messages.TopicID{15: 7}.String()+`, partitions: 1"`)
}

// After compaction, the audit reports from when the history is complete and refuses to reconstruct
// earlier states.
func TestCompactedHistoryIsReportedAsIncomplete(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	f.next[stateDir] += 3
	f.writeState("m", "t", 0, messages.StateLogTruncation, messages.StateUnknown, 0)
	_, _, err := runAudit(t, f.dir, Options{At: history.FormatTime(f.millis - 2000)})
	require.NoError(t, err, "a gap after the partition's earlier states is that of consistent points")
	hole := history.FormatTime(f.millis)
	f.writeState("m", "t", 2, messages.StatePaused, messages.StatePausing, 0)
	out, notes, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	require.Contains(t, out, "STOPPED -> LOG_TRUNCATION")
	require.Equal(t, "Note: states are complete from "+hole+
		": older records were compacted (mirror.state.audit.retention.ms)\n", notes)
	_, _, err = runAudit(t, f.dir, Options{At: history.FormatTime(f.millis - 2000)})
	require.ErrorIs(t, err, history.ErrNoSuchTime)
	require.ErrorContains(t, err, "complete only from "+hole)
	out, _, err = runAudit(t, f.dir, Options{At: hole})
	require.NoError(t, err)
	require.Contains(t, out, "LOG_TRUNCATION")
}

func TestAuditWorksAfterSnapshotReplacesMetadataLog(t *testing.T) {
	f := newTestDataDir(t)
	f.writeState("m", "t", 0, messages.StateMirroring, messages.StateUnknown, 0)
	f.writeState("m", "t", 0, messages.StatePausing, messages.StateUnknown, 0)
	records := append(topicRecords(messages.MirrorStateTopic, 9, 1), topicRecords("t", 1, 1)...)
	f.writeSnapshot(100, append(records, mirrorConfig("bootstrap.servers", "a:1"),
		configRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, "m.paused"))...)
	out, notes, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	require.Equal(t, 2, strings.Count(out, "\n"))
	require.Empty(t, notes)

	known := history.FormatTime(f.millis)
	f.writeMetadata(messages.Requester{Principal: "User:eve"},
		configRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, "m"))
	out, notes, err = runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	require.Contains(t, out, "resume requested                  by=User:eve")
	require.Empty(t, notes)
	out, _, err = runAudit(t, f.dir, Options{At: known})
	require.NoError(t, err)
	require.Contains(t, out, "PAUSING")
	out, _, err = runAudit(t, f.dir, Options{At: fmt.Sprint(startMillis)})
	require.NoError(t, err)
	require.Contains(t, out, "MIRRORING")
	_, _, err = runAudit(t, f.dir, Options{Mirror: "x"})
	require.ErrorContains(t, err, "no history found for x (known mirrors: m)")
}

func TestEventsKeepLogOrderWhenClockGoesBack(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	last := f.millis
	f.millis -= 20_000
	f.writeState("m", "t", 0, messages.StateLogTruncation, messages.StateUnknown, 0)
	out, _, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	lines := strings.Split(strings.TrimSpace(out), "\n")
	require.Contains(t, lines[len(lines)-1], "STOPPED -> LOG_TRUNCATION")
	out, _, err = runAudit(t, f.dir, Options{At: fmt.Sprint(last)})
	require.NoError(t, err)
	require.Contains(t, out, "LOG_TRUNCATION")
}

func TestLogCorruptionIsReported(t *testing.T) {
	t.Run("record with an unreadable key", func(t *testing.T) {
		f := newTestDataDir(t)
		f.writeLifecycle()
		baseline, _, err := runAudit(t, f.dir, Options{})
		require.NoError(t, err)
		f.append(stateDir, batch.Record{Key: []byte{0, 2, 0}, Value: []byte{1}})
		out, notes, err := runAudit(t, f.dir, Options{})
		require.NoError(t, err)
		require.Equal(t, baseline, out)
		require.Contains(t, notes, "1 record of __mirror_state cannot be decoded, the first at offset 15")
	})
	t.Run("incomplete last batch", func(t *testing.T) {
		f := newTestDataDir(t)
		f.writeLifecycle()
		baseline, _, err := runAudit(t, f.dir, Options{})
		require.NoError(t, err)
		f.appendBytes(stateDir, batch.Single(f.millis, stateKey("m"), []byte("x"))[:70])
		f.appendBytes(metadataDir, make([]byte, 9))
		for _, at := range []string{"", fmt.Sprint(f.millis - 1)} {
			out, notes, err := runAudit(t, f.dir, Options{At: at})
			require.NoError(t, err)
			if at == "" {
				require.Equal(t, baseline, out)
			}
			require.Equal(t, 2, strings.Count(notes, "are not a complete batch"), notes)
			require.Contains(t, notes, "the last 9 bytes of "+filepath.Join(f.dir, metadataDir))
			require.Contains(t, notes, "the last 70 bytes of "+filepath.Join(f.dir, stateDir))
		}
	})
	t.Run("corrupt last batch", func(t *testing.T) {
		f := newTestDataDir(t)
		f.writeLifecycle()
		baseline, _, err := runAudit(t, f.dir, Options{})
		require.NoError(t, err)
		bad := batch.Single(f.millis, stateKey("m"), []byte("x"))
		bad[len(bad)-1]++ // Change the last byte, so that the batch is complete but fails its CRC check.
		f.appendBytes(stateDir, bad)
		out, notes, err := runAudit(t, f.dir, Options{})
		require.NoError(t, err)
		require.Equal(t, baseline, out)
		require.Contains(t, notes, fmt.Sprintf("the last %d bytes", len(bad)))
	})
	t.Run("corrupt older segment", func(t *testing.T) {
		f := newTestDataDir(t)
		f.writeLifecycle()
		segs, err := listSegments(filepath.Join(f.dir, stateDir))
		require.NoError(t, err)
		require.Len(t, segs, 2)
		b, err := os.ReadFile(segs[0].path)
		require.NoError(t, err)
		b[len(b)-3]++
		require.NoError(t, os.WriteFile(segs[0].path, b, 0o644))
		_, _, err = runAudit(t, f.dir, Options{})
		require.ErrorIs(t, err, persistence.ErrCorrupt)
		require.ErrorContains(t, err, segs[0].path)
	})
}

// lineWriter sends each complete line written to it to a channel.
type lineWriter struct {
	lines chan string
	buf   []byte
}

func (w *lineWriter) Write(b []byte) (int, error) {
	w.buf = append(w.buf, b...)
	for {
		line, rest, ok := bytes.Cut(w.buf, []byte("\n"))
		if !ok {
			return len(b), nil
		}
		w.lines <- string(line)
		w.buf = rest
	}
}

func TestFollowPrintsRecordsAppendedToDataDirectory(t *testing.T) {
	f := newTestDataDir(t)
	f.writeLifecycle()
	baseline, _, err := runAudit(t, f.dir, Options{})
	require.NoError(t, err)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	g := &lineWriter{lines: make(chan string, 100)}
	ended := make(chan error, 1)
	go func() {
		ended <- Run(ctx, Options{
			Mirror: "m", Data: f.dir, Follow: true, Out: g, Err: &bytes.Buffer{}, Clock: clock.Wall{},
		})
	}()
	next := func() string {
		t.Helper()
		select {
		case l := <-g.lines:
			return l
		case err := <-ended:
			t.Fatalf("audit ended early: %v", err)
		case <-time.After(testkit.Timeout):
			t.Fatal("timed out waiting for a line")
		}
		return ""
	}
	for range strings.Count(baseline, "\n") {
		next()
	}
	f.writeState("m", "t", 0, messages.StateLogTruncation, messages.StateUnknown, 0)
	require.Contains(t, next(), "STOPPED -> LOG_TRUNCATION")
	f.rollSegment(stateDir)
	f.writeState("m", "t", 0, messages.StateMirroring, messages.StateUnknown, 0)
	require.Contains(t, next(), "LOG_TRUNCATION -> MIRRORING")
	f.writeMetadata(messages.Requester{Principal: "User:dave"},
		configRecord(messages.ResourceTopic, "t", messages.MirrorNameConfig, "m"))
	require.Contains(t, next(), "by=User:dave")
	interrupt()
	require.NoError(t, <-ended)
}
