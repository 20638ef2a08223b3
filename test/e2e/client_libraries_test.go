//go:build integration

package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
)

// clientDir returns the absolute path of a directory in test/clients.
func clientDir(t *testing.T, name string) string {
	t.Helper()
	dir, err := filepath.Abs(filepath.Join("..", "clients", name))
	require.NoError(t, err)
	return dir
}

var allCodecs = []string{"none", "gzip", "snappy", "lz4", "zstd"}

// classicOnly is the text in the compatibility table for clients that lack the KIP-848 group
// protocol.
const classicOnly = "the client has the classic protocol only"

// goClientsBuild keeps two tests from compiling the Go clients at once, so that the second test
// hits the build cache.
var goClientsBuild sync.Mutex

// goClients builds the Go clients, which are a separate module.
func goClients(t *testing.T, dir string) []matrixClient {
	t.Helper()
	goClientsBuild.Lock()
	defer goClientsBuild.Unlock()
	ctx, cancel := context.WithTimeout(t.Context(), 2*testTimeout)
	defer cancel()
	file := filepath.Join(dir, "clients")
	runIn(ctx, t, clientDir(t, "golang"), "go", "build", "-ldflags=-s -w", "-o", file, ".")
	versions := map[string]string{}
	for _, line := range lines(runIn(ctx, t, ".", file, "versions")) {
		name, version, _ := strings.Cut(line, " ")
		versions[name] = version
	}
	newClients := func(name, shown string, survives []int16, lacks map[string]string) matrixClient {
		require.NotEmpty(t, versions[name], name)
		return matrixClient{
			name: shown, version: versions[name], codecs: allCodecs, lacks: lacks, retriedKeys: survives,
			job: jobRunner(file, name),
			members: func(t *testing.T, args ...string) *membership {
				t.Helper()
				return startMemberProcess(t, append([]string{file, name, "members"}, args...)...)
			},
		}
	}
	franz := newClients("franz-go", "franz-go", transactKeys, nil)
	franz.retryNote = "the client does not retry after a lost InitProducerId response"
	return []matrixClient{
		franz,
		newClients("sarama", "sarama", transactAllKeys, map[string]string{featConsumer: classicOnly}),
		newClients("segmentio", "segmentio/kafka-go", nil, map[string]string{
			featIdempotent: "its Writer has no idempotence",
			featTransact:   "its Writer has no transactions (only single requests)",
			featConsumer:   classicOnly,
		}),
	}
}

// nodeClients copies the Node.js client to dir and installs kafkajs there.
func nodeClients(t *testing.T, dir string) []matrixClient {
	t.Helper()
	kafka.RequireProgram(t, "node")
	kafka.RequireProgram(t, "npm")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for _, name := range []string{"package.json", "package-lock.json", "main.js"} {
		b, err := os.ReadFile(filepath.Join(clientDir(t, "js"), name))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
	runIn(ctx, t, dir, "npm", "ci", "--no-audit", "--no-fund")
	file := filepath.Join(dir, "main.js")
	_, version, _ := strings.Cut(strings.TrimSpace(runIn(ctx, t, ".", "node", file, "versions")), " ")
	return []matrixClient{{
		name: "kafkajs", version: version, codecs: []string{"none", "gzip"},
		lacks:       map[string]string{featConsumer: classicOnly},
		retriedKeys: []int16{produceKey}, retryNote: "the client retries only lost Produce responses",
		job: jobRunner("node", file),
		members: func(t *testing.T, args ...string) *membership {
			t.Helper()
			return startMemberProcess(t, append([]string{"node", file, "members"}, args...)...)
		},
	}}
}

// pythonClients installs versions of kafka-python below dir. They can only consume.
func pythonClients(t *testing.T, dir string, versions ...string) (clients []matrixClient) {
	t.Helper()
	kafka.RequireProgram(t, "python3")
	kafka.RequireProgram(t, "pip3")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for _, version := range versions {
		installed := filepath.Join(dir, version)
		runIn(ctx, t, dir, "pip3", "install", "--quiet", "--no-deps", "--target", installed,
			"kafka-python=="+version, "six==1.17.0")
		command := []string{
			"env", "PYTHONPATH=" + installed, "python3", filepath.Join(clientDir(t, "python"), "main.py"),
		}
		clients = append(clients, matrixClient{name: "kafka-python", version: version, job: jobRunner(command...),
			members: func(t *testing.T, args ...string) *membership {
				t.Helper()
				return startMemberProcess(t, slices.Concat(command, []string{"members"}, args)...)
			}})
	}
	return clients
}

// javaClients returns the Java clients of Kafka 4.4 and 3.9.
func javaClients(t *testing.T, _ string) []matrixClient {
	t.Helper()
	kafka.RequireProgram(t, "javac")
	kafka.Require(t, kafka.V44, kafka.V39)
	var out []matrixClient
	for _, v := range []kafka.Version{kafka.V44, kafka.V39} {
		host := startToolHost(t, v)
		out = append(out, matrixClient{
			name: "Java kafka-clients", version: string(v), codecs: allCodecs, host: host, throttled: true,
			retriedKeys: transactAllKeys,
			job: func(ctx context.Context, t *testing.T, job string, args ...string) []string {
				t.Helper()
				res, err := host.Run(ctx, "", kafka.Matrix, append([]string{job}, args...)...)
				require.NoError(t, err)
				require.Zero(t, res.Code, "%s %v: %s%s", job, args, res.Stdout, res.Stderr)
				return res.Lines()
			},
			members: func(t *testing.T, args ...string) *membership {
				t.Helper()
				command, err := kafka.MatrixCommand(t.Context(), v, append([]string{"members"}, args...)...)
				require.NoError(t, err)
				return startMemberProcess(t, command...)
			},
		})
	}
	return out
}

// startToolHost starts a dedicated JVM for a test that inspects the tools' log output. The
// JVM outlives the calling subtest and exits with the test process.
func startToolHost(t *testing.T, v kafka.Version) *kafka.Host {
	t.Helper()
	h, err := kafka.StartHost(t.Context(), v)
	require.NoError(t, err)
	return h
}

// kcatClients returns kcat as the client that represents librdkafka in the compatibility table.
func kcatClients(t *testing.T, _ string) []matrixClient {
	t.Helper()
	res, err := kafka.Kcat(t.Context(), nil, "-V")
	require.NoError(t, err)
	_, version, _ := strings.Cut(res.Stdout, "Version ")
	version, rest, _ := strings.Cut(version, " ")
	_, library, _ := strings.Cut(rest, "librdkafka ")
	library, _, _ = strings.Cut(library, " ")
	codecs := allCodecs
	return []matrixClient{{
		name: "kcat", version: fmt.Sprintf("%s (librdkafka %s)", version, library), codecs: codecs,
		lacks: map[string]string{
			featTransact: "kcat has no transactional producer (librdkafka has)",
			featConsumer: "classic protocol before librdkafka 2.4",
			featAdmin:    "kcat shows metadata and offsets only",
		},
		job: kcatJob, members: kcatMembers,
	}}
}

// kcatHeader is the header of all records, because kcat cannot set headers per record.
const kcatHeader = "n=all"

// kcatJob implements the produce and peek jobs with kcat.
func kcatJob(ctx context.Context, t *testing.T, job string, args ...string) []string {
	t.Helper()
	s := settings(args...)
	if job == "peek" {
		res, err := kafka.Kcat(ctx, nil, "-b", s["bootstrap"], "-q", "-c", "1", "-f", `read %p %o\n`,
			"-G", s["group"], s["topic"])
		require.NoError(t, err)
		return res.Lines()
	}
	require.Equal(t, "produce", job)
	from := 0
	count := 0
	_, err := fmt.Sscan(s["count"], &count)
	require.NoError(t, err)
	_, _ = fmt.Sscan(s["from"], &from) // If the "from" setting is missing, the records start at index 0.
	var in strings.Builder
	for i := from; i < from+count; i++ {
		fmt.Fprintf(&in, "k%d:v%d\n", i%7, i)
	}
	// Without -E, kcat exits as soon as all broker connections are down.
	_, err = kafka.Kcat(ctx, strings.NewReader(in.String()), "-P", "-E", "-b", s["bootstrap"], "-t", s["topic"],
		"-K", ":", "-H", kcatHeader, "-z", s["codec"],
		"-X", "client.id="+s["name"], "-X", fmt.Sprintf("enable.idempotence=%v", s["mode"] == "idempotent"),
		"-X", "partitioner=murmur2")
	require.NoError(t, err)
	return nil
}

// kcatMembers runs one kcat process per member. kcat commits periodically and on exit.
func kcatMembers(t *testing.T, args ...string) *membership {
	t.Helper()
	s := settings(args...)
	m := &membership{left: map[string]bool{}}
	running := map[string]*exec.Cmd{}
	var all sync.WaitGroup
	m.join = func(name string) error {
		cmd := exec.Command("kcat", "-b", s["bootstrap"], "-q", "-u", "-f", "record "+name+` %p %o %s\n`,
			"-X", "client.id="+s["name"]+"-"+name,
			"-X", "auto.offset.reset=earliest", "-X", "heartbeat.interval.ms=200", "-G", s["group"], s["topic"])
		if s["roles"] != "" {
			cmd = kcatRole(s, name)
		}
		cmd.Stdout = &lineWriter{each: m.parseLine}
		if err := cmd.Start(); err != nil {
			return err
		}
		running[name] = cmd
		all.Go(func() {
			_ = cmd.Wait() // The exit code after a signal is meaningless.
			m.parseLine("left " + name)
		})
		return nil
	}
	m.leave = func(name string) error { return running[name].Process.Signal(syscall.SIGTERM) }
	m.close = func() error {
		for _, cmd := range running {
			_ = cmd.Process.Kill() // A member that has left has already exited.
		}
		all.Wait()
		return nil
	}
	t.Cleanup(func() { _ = m.close() })
	return m
}

// kcatRole returns the command for a long-lived producer or consumer.
func kcatRole(s map[string]string, role string) *exec.Cmd {
	id := s["topic"] + "-" + role
	if role != "producer" {
		return exec.Command("kcat", "-E", "-b", s["bootstrap"], "-q", "-u", "-f", "record "+role+` %p %o %s\n`,
			"-X", "auto.offset.reset=earliest", "-G", id, s["topic"])
	}
	// The lines are long, because kcat reads its input in blocks.
	const script = `exec kcat -P -E -b "$0" -t "$1" -X enable.idempotence=true < <(while printf '%01024d\n' $((i++)); do sleep 0.5; done)`
	return exec.Command("bash", "-c", script, s["bootstrap"], id)
}
