package mirrorfile

import (
	"context"
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/messages"
)

var update = flag.Bool("update", false, "rewrite the published schema")

func TestPublishedSchemaIsUpToDate(t *testing.T) {
	const chartSchema, definitionsKey = "../../deploy/helm/kagami/values.schema.json", "\n  \"definitions\": "
	schema, err := json.MarshalIndent(Schema(), "", "  ")
	require.NoError(t, err)
	requireGenerated(t, "../../deploy/mirrors.schema.json", string(schema)+"\n")

	// The schema of the chart's values ends with the same definitions, and one for the key mirrors.
	var parts struct{ Definitions, Properties map[string]any }
	require.NoError(t, json.Unmarshal(schema, &parts))
	parts.Definitions["mirrors"] = parts.Properties["mirrors"]
	definitions, err := json.MarshalIndent(parts.Definitions, "  ", "  ")
	require.NoError(t, err)
	chart, err := os.ReadFile(chartSchema)
	require.NoError(t, err)
	handWritten, _, _ := strings.Cut(string(chart), definitionsKey)
	requireGenerated(t, chartSchema, handWritten+definitionsKey+string(definitions)+"\n}\n")
}

func requireGenerated(t *testing.T, path, want string) {
	t.Helper()
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(want), 0o600))
	}
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, want, string(got), "run make generate")
}

func TestErrorsNameTheirLineAndNoSecret(t *testing.T) {
	const valid = "mirrors:\n  dr:\n    topics: [t]\n    config:\n      bootstrap.servers: a:1\n"
	for text, want := range map[string]string{
		"":                           "f is empty",
		"mirror: {}":                 `f:1: unknown key "mirror" in the file; did you mean mirrors?`,
		"mirrors: [dr]":              "f:1: mirrors must be a mapping",
		"mirrors:\n  dr: {}":         "f:2: mirror dr needs topics",
		valid + "---\n" + valid:      "several YAML documents",
		valid + "  dr: {}":           `f:6: mirrors has the key "dr" twice`,
		valid + "    exlude: [a]":    `f:6: unknown key "exlude" in mirror dr; did you mean exclude?`,
		valid + "    exclude: '('":   "f:6: invalid config: mirror.topics.exclude",
		valid + "    exclude:":       "f:6: mirror.topics.exclude needs a value",
		valid + "      sasl.mech: [": "f: yaml: line 6",

		valid + "    exclude: ['a{1,2}']": "f:6: an item of mirror.topics.exclude must be " +
			"a string without commas",
		valid +
			"      sasl.mechanisms: PLAIN": `f:6: invalid config: unknown cluster mirror config "sasl.mechanisms"; did you mean sasl.mechanism?`,
		valid + "      mirror.topics.include: t": "f:6: declare mirror.topics.include with the " +
			"mirror's key topics",
		valid + "      mirror.source.cluster.id: x":               "cannot be declared",
		valid + "      sasl.jaas.config: hunter2":                 "f:6: sasl.jaas.config is a secret",
		valid + "      sasl.jaas.config: {hunter2}":               "f:6: sasl.jaas.config is a secret",
		valid + "      sasl.jaas.config: {env: password=hunter2}": "f:6: sasl.jaas.config is a secret",
		valid +
			"      sasl.jaas.config=hunter2: x": `f:6: the key that begins with "sasl.jaas.config"`,
		valid + "      ssl.truststore.location: {file: keys}\n---\n": "f:6: write the value of " +
			"ssl.truststore.location here",
		valid + "      sasl.jaas.config: {env: NONE}": "f:6: sasl.jaas.config: " +
			"the environment variable NONE is not set",
		valid + "      sasl.jaas.config: {file: nil}": "f:6: sasl.jaas.config: open nil",

		valid + "    target: {}":                                     "f:6: a target needs config: {file: PATH}",
		valid + "    target: {config: {sasl.jaas.config: hunter2}}":  "f:6: a target needs config: {file: PATH}",
		valid + "    target: {config: {file: t}, acceptRisks: true}": "f:6: acceptRisks must list the kinds",
		valid + "    target: {config: {file: t}, acceptRisks: [x]}":  `f:6: acceptRisks: "x" is not a kind of risk`,
		valid +
			"    target: {config: {file: t}, replicationFactor: 0}": "f:6: replicationFactor must be a positive number",
	} {
		mirrors, err := Parse("f", []byte(text))
		if err == nil {
			_, err = mirrors[0].Resolve()
		}
		require.ErrorContains(t, err, want, text)
		require.NotContains(t, err.Error(), "hunter2")
	}
}

func TestWatcherAppliesEachSettledVersionOnce(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	var secrets []string
	var failure error
	core, logs := observer.New(zap.ErrorLevel)
	w := &Watcher{Path: filepath.Join(dir, "mirrors.yaml"), Log: zap.New(core),
		Submit: func(_ context.Context, cmd messages.Command) messages.Outcome {
			secrets = append(secrets, *cmd.(messages.ApplyMirror).Configs["sasl.jaas.config"])
			return messages.Outcome{Err: failure, Items: []messages.Item{{Applied: &messages.AppliedMirror{}}}}
		}}
	poll := func(times int) {
		for range times {
			w.poll(t.Context())
		}
	}
	poll(3)
	require.Equal(t, 1, logs.Len(), "the missing file is logged once")

	t.Setenv("KEY", "k")
	write("jaas", "one\n")
	write("mirrors.yaml", `mirrors:
  broken: {topics: [t], config: {bootstrap.servers: "a:1", sasl.jaas.config: {file: missing}}}
  dr: {topics: [t], config: {bootstrap.servers: "a:1", ssl.key.password: {env: KEY}, sasl.jaas.config: {file: jaas}}}`)
	poll(4)
	write("jaas", "tw")
	poll(1)
	write("jaas", "two")
	failure = messages.ErrTimedOut
	poll(2)
	failure = nil
	poll(3)
	require.Equal(t, []string{"one", "two", "two"}, secrets)
	require.Equal(t, 3, logs.Len())
}

func TestTargetIsNotAddedAgainOnceItHasEnded(t *testing.T) {
	for phase, want := range map[messages.TargetPhase]TargetOutcome{
		"": TargetAdded, messages.TargetFeeding: TargetUnchanged, messages.TargetRemoving: TargetEnded,
		messages.TargetFinished: TargetEnded,
	} {
		handle := func(_ context.Context, r messages.TargetRequest) (report messages.TargetReport, err error) {
			report.Phase = phase
			if r.Action == messages.TargetStatus && phase == "" {
				err = messages.ErrResourceNotFound
			}
			return report, err
		}
		got, err := ApplyTarget(t.Context(), handle, messages.TargetRequest{Mirror: "m"}, false)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}
