package kafka

import (
	"bufio"
	"context"
	_ "embed" // for go:embed
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
)

// The Java sources that a [Host] runs.
var (
	//go:embed java/Host.java
	hostSource []byte
	//go:embed java/Matrix.java
	matrixSource []byte
)

// Matrix is the name of the Java class that tests Kafka's Java client for the client compatibility
// table. It implements the jobs described in test/clients/golang/job.go.
const Matrix = "Matrix"

// Host is a long-lived JVM that runs the command-line tools of one release, which avoids a JVM
// start per command. Concurrent calls are serialized.
type Host struct {
	version Version
	cmd     *exec.Cmd
	in      io.WriteCloser
	out     *bufio.Reader
	log     strings.Builder // the JVM's standard error

	mu sync.Mutex
}

// legacyClasses maps tools to their class names before Kafka 4.0.
var legacyClasses = map[string]string{
	ConsoleProducer: "kafka.tools.ConsoleProducer",
	Configs:         "kafka.admin.ConfigCommand",
}

// hostJars splits a release's jars into two sets. The first is the class path of the long-lived JVM
// that runs the tools. The second contains the tools themselves, which that JVM reloads for every
// call.
func hostJars(ctx context.Context, v Version) (all string, tools []string, err error) {
	jars, err := ClassPath(ctx, v)
	if err != nil {
		return "", nil, err
	}
	classes, err := compileJava(ctx, v, map[string][]byte{"Host": hostSource, "Matrix": matrixSource})
	if err != nil {
		return "", nil, err
	}
	kept := []string{classes}
	for jar := range strings.SplitSeq(jars, ":") {
		name := filepath.Base(jar)
		if strings.HasPrefix(name, "kafka-tools-"+string(v)) || strings.HasPrefix(name, "kafka_2.13-") {
			tools = append(tools, jar)
			continue
		}
		kept = append(kept, jar)
	}
	return strings.Join(kept, ":"), tools, nil
}

// log4jTools is a log4j config that sends warnings to standard error, as Kafka's scripts do.
const log4jTools = `log4j.rootLogger=WARN, err
log4j.appender.err=org.apache.log4j.ConsoleAppender
log4j.appender.err.target=System.err
log4j.appender.err.follow=true
log4j.appender.err.layout=org.apache.log4j.PatternLayout
log4j.appender.err.layout.ConversionPattern=%p %m (%c)%n
`

// javaFlags returns the JVM options for running tools.
func javaFlags() ([]string, error) {
	dir, err := cacheDir()
	if err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "log4j-tools.properties")
	if b, err := os.ReadFile(file); err != nil || string(b) != log4jTools {
		if err := os.WriteFile(file, []byte(log4jTools), 0o644); err != nil {
			return nil, fmt.Errorf("write log4j config: %w", err)
		}
	}
	return append(jvmFlags("", toolFlags...), "-Dlog4j.configuration=file:"+file), nil
}

// StartHost starts a Host for a release. The caller must close it.
func StartHost(ctx context.Context, v Version) (*Host, error) {
	jars, tools, err := hostJars(ctx, v)
	if err != nil {
		return nil, err
	}
	flags, err := javaFlags()
	if err != nil {
		return nil, err
	}
	h := &Host{version: v}
	h.cmd = exec.Command("java",
		append(append(flags, "--add-opens=java.base/java.lang=ALL-UNNAMED", "-cp", jars, "Host"), tools...)...)
	h.cmd.Stderr = &h.log
	if h.in, err = h.cmd.StdinPipe(); err != nil {
		return nil, fmt.Errorf("start tool host: %w", err)
	}
	out, err := h.cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("start tool host: %w", err)
	}
	h.out = bufio.NewReader(out)
	if err := h.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start tool host: %w", err)
	}
	return h, nil
}

// Run runs a tool or [Matrix] with the given standard input. A nonzero exit code is reported in
// the result, not as an error. If ctx ends first, Run kills the JVM.
func (h *Host) Run(ctx context.Context, in, class string, args ...string) (Result, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if old, ok := legacyClasses[class]; ok && h.version < "4" {
		class = old
	}
	stop := context.AfterFunc(ctx, func() { _ = h.cmd.Process.Kill() })
	defer stop()
	call := []string{base64.StdEncoding.EncodeToString([]byte(in)), base64.StdEncoding.EncodeToString([]byte(class))}
	for _, arg := range args {
		call = append(call, base64.StdEncoding.EncodeToString([]byte(arg)))
	}
	_, wrote := io.WriteString(h.in, strings.Join(call, " ")+"\n")
	line, err := h.out.ReadString('\n')
	if err := errors.Join(wrote, err); err != nil {
		return Result{}, fmt.Errorf("run %s in the tool host: %w", class, errors.Join(err, ctx.Err()))
	}
	parts := strings.Split(strings.TrimSuffix(line, "\n"), " ")
	if len(parts) != 3 {
		return Result{}, fmt.Errorf("run %s in the tool host: malformed response %q", class, line)
	}
	code, errCode := strconv.Atoi(parts[0])
	out, errOut := base64.StdEncoding.DecodeString(parts[1])
	output, errStderr := base64.StdEncoding.DecodeString(parts[2])
	return Result{Stdout: string(out), Stderr: string(output), Code: code}, errors.Join(errCode, errOut, errStderr)
}

// Close kills the JVM.
func (h *Host) Close() {
	_ = h.in.Close()
	_ = h.cmd.Process.Kill()
	_ = h.cmd.Wait()
}

// MatrixCommand returns a command line that runs [Matrix] in a separate JVM.
func MatrixCommand(ctx context.Context, v Version, args ...string) ([]string, error) {
	jars, tools, err := hostJars(ctx, v)
	if err != nil {
		return nil, err
	}
	flags, err := javaFlags()
	if err != nil {
		return nil, err
	}
	line := append([]string{"java"}, flags...)
	return append(append(line, "-cp", strings.Join(append([]string{jars}, tools...), ":"), Matrix), args...), nil
}
