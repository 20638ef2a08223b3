package kafka

import (
	"bytes"
	"context"
	"crypto/sha256"
	_ "embed" // for go:embed
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// clientSource is the Java program that runs each [JavaJob].
//
//go:embed java/Client.java
var clientSource []byte

// Values for JavaJob.Kind. See java/Client.java for their settings.
const (
	JavaProduce  = "produce"
	JavaTransact = "transact"
	JavaConsume  = "consume"
	JavaGroup    = "group"
	JavaShare    = "share"
)

// JavaJob describes one producer or consumer that uses Kafka's Java client.
type JavaJob struct {
	Kind      string
	Name      string // the client.id, which also identifies the job's events; must not contain spaces
	Bootstrap string
	Topic     string
	Settings  map[string]string // parameters of the job, such as count or rate; see java/Client.java
	Client    map[string]string // Kafka client configs
}

func (j JavaJob) args() []string {
	args := []string{j.Kind, "name=" + j.Name, "bootstrap=" + j.Bootstrap, "topic=" + j.Topic}
	for _, k := range slices.Sorted(maps.Keys(j.Settings)) {
		args = append(args, k+"="+j.Settings[k])
	}
	for _, k := range slices.Sorted(maps.Keys(j.Client)) {
		args = append(args, "set."+k+"="+j.Client[k])
	}
	return args
}

// JavaEvent is a progress report from a job.
type JavaEvent struct {
	At     time.Time
	Job    string
	Kind   string // type of the event, such as "acked", "failed", "record" or "done"
	Fields []string
}

// Int parses a field as an integer. It returns -1 if the field is missing or malformed.
func (e JavaEvent) Int(field int) int64 {
	if field >= len(e.Fields) {
		return -1
	}
	n, err := strconv.ParseInt(e.Fields[field], 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// Java is a JVM that runs jobs. It is safe for concurrent use.
type Java struct {
	*proc.Process
	out, log string

	mu     sync.Mutex
	read   int64
	events []JavaEvent
}

// RequireJava is like [Require] but also requires a Java compiler.
func RequireJava(tb testing.TB) {
	tb.Helper()
	Require(tb)
	RequireProgram(tb, "javac")
}

// StartJava runs jobs in a new JVM with the [Latest] clients. It writes logs to dir, which
// must exist and must not be shared with another JVM.
func StartJava(ctx context.Context, dir string, jobs ...JavaJob) (*Java, error) {
	classes, err := javaClasses(ctx)
	if err != nil {
		return nil, err
	}
	jars, err := ClassPath(ctx, Latest)
	if err != nil {
		return nil, err
	}
	j := &Java{out: filepath.Join(dir, "events"), log: filepath.Join(dir, "clients.log")}
	const simple = "-Dorg.slf4j.simpleLogger."
	args := []string{
		"-Xmx192m",
		simple + "logFile=" + j.log, simple + "showDateTime=true", simple + "defaultLogLevel=info",
		// Tests count metadata refreshes, which the clients log only at debug level.
		simple + "log.org.apache.kafka.clients.Metadata=debug",
		simple + "log.org.apache.kafka.common=warn", // Keep the clients from logging all their configs at startup.
		"-cp", jars + ":" + classes, "Client",
	}
	for i, job := range jobs {
		if i > 0 {
			args = append(args, "--")
		}
		args = append(args, job.args()...)
	}
	spec := proc.Spec{Name: "java clients", Path: "java", Args: jvmFlags(jars, args...), Log: j.out}
	if j.Process, err = proc.Start(spec); err != nil {
		return nil, err
	}
	return j, nil
}

func javaClasses(ctx context.Context) (string, error) {
	return compileJava(ctx, Latest, map[string][]byte{"Client": clientSource})
}

// compileJava compiles Java sources against a Kafka release and returns the class directory. It
// reuses an earlier result if the sources and jars are unchanged.
func compileJava(ctx context.Context, v Version, classes map[string][]byte) (string, error) {
	jars, err := ClassPath(ctx, v)
	if err != nil {
		return "", err
	}
	base, err := cacheDir()
	if err != nil {
		return "", err
	}
	names := slices.Sorted(maps.Keys(classes))
	sum := sha256.New()
	fmt.Fprint(sum, jars)
	for _, name := range names {
		sum.Write(classes[name])
	}
	dir := filepath.Join(base, strings.ToLower(names[0])+"-"+hex.EncodeToString(sum.Sum(nil)[:6]))
	if isFile(filepath.Join(dir, names[0]+".class")) {
		return dir, nil
	}
	tmp, err := os.MkdirTemp(base, "compile-")
	if err != nil {
		return "", fmt.Errorf("create temporary directory: %w", err)
	}
	defer os.RemoveAll(tmp)
	// The classfile lint is off because Kafka's jars use annotations that are not on the class
	// path.
	args := []string{"-Xlint:all,-classfile", "-Werror", "-proc:none", "-cp", jars, "-d", tmp}
	for _, name := range names {
		source := filepath.Join(tmp, name+".java")
		if err := os.WriteFile(source, classes[name], 0o644); err != nil {
			return "", fmt.Errorf("write program: %w", err)
		}
		args = append(args, source)
	}
	output, err := exec.CommandContext(ctx, "javac", args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("compile Java clients: %w\n%s", err, output)
	}
	// The rename fails harmlessly if another process has already cached the classes.
	if err := os.Rename(tmp, dir); err != nil && !isFile(filepath.Join(dir, names[0]+".class")) {
		return "", fmt.Errorf("cache Java clients: %w", err)
	}
	return dir, nil
}

func isFile(path string) bool {
	st, err := os.Stat(path)
	return err == nil && st.Mode().IsRegular()
}

// eventLine matches "@<milliseconds> <job> <event> <fields...>".
var eventLine = regexp.MustCompile(`^@(\d+) (\S+) (\S+) ?(.*)$`)

// Events returns a job's events so far, optionally filtered by kind.
func (j *Java) Events(job string, kinds ...string) []JavaEvent {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.readEvents()
	var out []JavaEvent
	for _, e := range j.events {
		if e.Job == job && (len(kinds) == 0 || slices.Contains(kinds, e.Kind)) {
			out = append(out, e)
		}
	}
	return out
}

// readEvents parses the complete lines written since the last call. After a read error, the
// next call retries.
func (j *Java) readEvents() {
	f, err := os.Open(j.out)
	if err != nil {
		return
	}
	defer f.Close()
	b, err := io.ReadAll(io.NewSectionReader(f, j.read, 1<<40))
	if err != nil {
		return
	}
	b = b[:bytes.LastIndexByte(b, '\n')+1]
	j.read += int64(len(b))
	for line := range strings.Lines(string(b)) {
		m := eventLine.FindStringSubmatch(strings.TrimRight(line, "\n"))
		if m == nil {
			continue // Skip other output, such as stack traces.
		}
		ms, _ := strconv.ParseInt(m[1], 10, 64)
		j.events = append(j.events, JavaEvent{
			At:     time.UnixMilli(ms),
			Job:    m[2],
			Kind:   m[3],
			Fields: strings.Fields(m[4]),
		})
	}
}

// Await waits until a job has reported count events of a kind. It returns an error as soon as
// the job fails or the JVM exits.
func (j *Java) Await(ctx context.Context, job, kind string, count int) ([]JavaEvent, error) {
	var got []JavaEvent
	over := false
	err := testkit.Poll(ctx, func() error {
		ended := !j.Running()
		got = j.Events(job, kind)
		over = len(got) < count && j.jobError(job, ended) != nil
		if over || len(got) >= count {
			return nil
		}
		return fmt.Errorf("job %s: %d of %d events %s", job, len(got), count, kind)
	})
	if over {
		err = j.jobError(job, true)
	}
	return got, err
}

func (j *Java) jobError(job string, ended bool) error {
	if broken := j.Events(job, "error"); len(broken) > 0 {
		return fmt.Errorf("job %s failed: %s", job, strings.Join(broken[0].Fields, " "))
	}
	if ended {
		return fmt.Errorf("the JVM exited: %w", errors.Join(j.Err(), errors.New(j.Tail(20))))
	}
	return nil
}

// ClientLog returns the lines of a job's Kafka client log that match a regular expression.
func (j *Java) ClientLog(job, expression string) []string {
	b, err := os.ReadFile(j.log)
	if err != nil {
		return []string{err.Error()}
	}
	re := regexp.MustCompile(expression)
	var lines []string
	for line := range strings.Lines(string(b)) {
		if strings.Contains(line, "clientId="+job+",") || strings.Contains(line, "clientId="+job+"]") {
			if re.MatchString(line) {
				lines = append(lines, strings.TrimRight(line, "\n"))
			}
		}
	}
	return lines
}
