package kafka

import (
	_ "embed" // for go:embed
	"path/filepath"
	"testing"

	"kagami/test/kafka/proc"
)

//go:embed java/WordCount.java
var wordCountSource []byte

// WordCount runs the Kafka Streams application in java/WordCount.java for the duration of a test,
// with an empty state directory. configs are Kafka Streams configs, as key=value.
func WordCount(tb testing.TB, configs ...string) *proc.Process {
	tb.Helper()
	Require(tb, streams)
	RequireProgram(tb, "javac")
	jars, err := ClassPath(tb.Context(), streams)
	if err != nil {
		tb.Fatal(err)
	}
	classes, err := compileJava(tb.Context(), streams, map[string][]byte{"WordCount": wordCountSource})
	if err != nil {
		tb.Fatal(err)
	}
	dir := tb.TempDir()
	args := jvmFlags(jars, "-Xmx256m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", jars+":"+classes, "WordCount", "state.dir="+filepath.Join(dir, "state"))
	p, err := proc.Start(proc.Spec{
		Name: "word count",
		Path: "java",
		Args: append(args, configs...),
		Log:  filepath.Join(dir, "streams.log"),
	})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Logf("--- word count:\n%s", p.Tail(40))
		}
		if err := p.Kill(); err != nil {
			tb.Error(err)
		}
	})
	return p
}
