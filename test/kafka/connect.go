package kafka

import (
	"bytes"
	_ "embed" // for go:embed
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka/proc"
)

var (
	//go:embed java/Rows.java
	rowsSource []byte
	//go:embed java/History.java
	historySource []byte
)

// connectArgs returns the arguments with which java runs mainClass with the given properties file. The
// class path has Kafka Connect, Debezium, the programs in java/ that use them, and dir.
func connectArgs(tb testing.TB, dir, mainClass string, properties map[string]string) []string {
	tb.Helper()
	Require(tb, connect)
	RequireProgram(tb, "javac")
	jars, err := ClassPath(tb.Context(), connect)
	require.NoError(tb, err)
	classes, err := compileJava(tb.Context(), connect, map[string][]byte{"Rows": rowsSource, "History": historySource})
	require.NoError(tb, err)
	file := filepath.Join(dir, "main.properties")
	require.NoError(tb, os.WriteFile(file, renderProperties(properties), 0o600))
	return jvmFlags(jars, "-Xmx256m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp",
		jars+":"+classes+":"+dir, mainClass, file)
}

// ConnectWorker runs a distributed Kafka Connect worker for the duration of a test, and returns the URL
// of its REST API, which may not respond yet. It has the connectors in java/Rows.java. Its group, its
// connectors' groups and its three topics have their usual names, which start with "connect-". client
// has the security configs of all its clients, and configs are further worker configs, as key=value.
func ConnectWorker(
	tb testing.TB, bootstrap string, client map[string]string, configs ...string,
) (worker *proc.Process, url string) {
	tb.Helper()
	dir := tb.TempDir()
	services := filepath.Join(dir, "META-INF", "services")
	require.NoError(tb, os.MkdirAll(services, 0o755))
	for service, class := range map[string]string{
		"source.SourceConnector": "Rows$Source",
		"sink.SinkConnector":     "Rows$Sink",
	} {
		require.NoError(tb, os.WriteFile(filepath.Join(services, "org.apache.kafka.connect."+service),
			[]byte(class), 0o600))
	}
	ports, err := proc.Ports(1)
	require.NoError(tb, err)
	url = "http://" + proc.Addr(ports[0])
	all := map[string]string{
		"bootstrap.servers": bootstrap, "listeners": url, "group.id": "connect-cluster",
		"plugin.discovery":     "service_load",
		"key.converter":        "org.apache.kafka.connect.storage.StringConverter",
		"value.converter":      "org.apache.kafka.connect.storage.StringConverter",
		"config.storage.topic": "connect-configs", "config.storage.replication.factor": "-1",
		"status.storage.topic": "connect-status", "status.storage.replication.factor": "-1",
		"offset.storage.topic": "connect-offsets", "offset.storage.replication.factor": "-1",
		"offset.flush.interval.ms": "200",
		// By default, a killed sink stays in its group for 45 s, and a worker that has briefly lost its
		// coordinator waits five minutes before it runs its tasks again.
		"consumer.session.timeout.ms": "15000", "scheduled.rebalance.max.delay.ms": "0",
	}
	addWithPrefixes(all, client, "", "producer.", "consumer.", "admin.")
	for _, config := range configs {
		key, value, _ := strings.Cut(config, "=")
		all[key] = value
	}
	worker, err = proc.Start(proc.Spec{
		Name: "connect", Path: "java", Log: filepath.Join(dir, "connect.log"),
		Args: connectArgs(tb, dir, "org.apache.kafka.connect.cli.ConnectDistributed", all),
	})
	require.NoError(tb, err)
	tb.Cleanup(func() {
		if tb.Failed() {
			tb.Logf("--- connect:\n%s", worker.Tail(40))
		}
		require.NoError(tb, worker.Kill())
	})
	return worker, url
}

// SchemaHistory recovers Debezium's schema history from a topic, adds statements to it, and returns the
// recovered ones. client has the security configs of its clients.
func SchemaHistory(tb testing.TB, bootstrap, topic string, client map[string]string, statements ...string) []string {
	tb.Helper()
	const prefix = "schema.history.internal."
	all := map[string]string{
		prefix + "name": topic, prefix + "kafka.bootstrap.servers": bootstrap, prefix + "kafka.topic": topic,
		// The defaults allow only 10 s for the recovery, which a busy machine can exceed.
		prefix + "kafka.recovery.attempts": "600", prefix + "kafka.query.timeout.ms": "60000",
	}

	addWithPrefixes(all, client, prefix+"producer.", prefix+"consumer.")
	cmd := exec.CommandContext(tb.Context(), "java",
		append(connectArgs(tb, tb.TempDir(), "History", all), statements...)...)
	var log bytes.Buffer
	cmd.Stderr = &log
	out, err := cmd.Output()
	require.NoError(tb, err, log.String())
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
}

func addWithPrefixes(all, configs map[string]string, prefixes ...string) {
	for _, prefix := range prefixes {
		for key, value := range configs {
			all[prefix+key] = value
		}
	}
}
