package kafka

import (
	"context"
	_ "embed" // for go:embed
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

var (
	//go:embed java/Commands.java
	commandsSource []byte
	//go:embed java/Flink.java
	flinkSource []byte
	//go:embed java/Spark.java
	sparkSource []byte
)

// Engine is a JVM with Apache Flink or Apache Spark that runs jobs on command. A job reports the value of
// every record that it reads as a "record" event.
type Engine struct {
	*Java
	commands *os.File
}

// Flink runs java/Flink.java for the duration of a test.
func Flink(tb testing.TB) *Engine {
	tb.Helper()
	return startEngine(tb, flink, "Flink", flinkSource, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"--add-opens=java.base/java.util=ALL-UNNAMED", "--add-opens=java.base/java.lang=ALL-UNNAMED")
}

// Spark runs java/Spark.java for the duration of a test.
func Spark(tb testing.TB) *Engine {
	tb.Helper()
	return startEngine(tb, spark, "Spark", sparkSource,
		"--add-opens=java.base/sun.nio.ch=ALL-UNNAMED", "--add-opens=java.base/java.nio=ALL-UNNAMED")
}

func startEngine(tb testing.TB, v Version, class string, source []byte, flags ...string) *Engine {
	tb.Helper()
	Require(tb, v)
	RequireProgram(tb, "javac")
	jars, err := ClassPath(tb.Context(), v)
	if err != nil {
		tb.Fatal(err)
	}
	classes, err := compileJava(tb.Context(), v, map[string][]byte{class: source, "Commands": commandsSource})
	if err != nil {
		tb.Fatal(err)
	}
	dir := tb.TempDir()
	e := &Engine{Java: &Java{out: filepath.Join(dir, "events")}}
	if e.commands, err = os.Create(filepath.Join(dir, "commands")); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = e.commands.Close() })
	// Spark refuses to start with less than 450 MiB of heap.
	flags = append(flags, "-Xmx640m", "-Djava.io.tmpdir="+dir, "-cp", jars+":"+classes, class, e.commands.Name())
	spec := proc.Spec{Name: class, Path: "java", Args: jvmFlags(jars, flags...), Dir: dir, Log: e.out}
	if e.Process, err = proc.Start(spec); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Logf("--- %s:\n%s", class, e.Tail(40))
		}
		if err := e.Kill(); err != nil {
			tb.Error(err)
		}
	})
	return e
}

// Do runs a command for a job and waits until it has finished or the job has failed. The commands are:
//
//	start       starts the job, under a new name, with the key=value settings that the Java program describes
//	checkpoint  returns a checkpoint that covers all reported records
//	savepoint   stops a Flink job and returns its savepoint
//	cancel      stops the job and retains its checkpoints
func (e *Engine) Do(ctx context.Context, command, job string, settings ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, testkit.Timeout)
	defer cancel()
	earlier := len(e.Events(job, command))
	if _, err := fmt.Fprintln(e.commands, command, job, strings.Join(settings, " ")); err != nil {
		return "", fmt.Errorf("send command %s: %w", command, err)
	}
	events, err := e.Await(ctx, job, command, earlier+1)
	if err != nil {
		return "", err
	}
	return strings.Join(events[earlier].Fields, " "), nil
}
