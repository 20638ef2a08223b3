//go:build integration

package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client/failover"
	"kagami/internal/protection"
	"kagami/messages"
	"kagami/test/testkit"
)

const (
	// commandLimit is the time limit of a command that the operator does not interrupt.
	commandLimit = testkit.Timeout
	// killed is the exit code of a command that has reached its limit.
	killed = -1
)

// commandLine is a kagami command for a shell. None of its arguments has a space.
type commandLine string

// verb returns the words between "kagami" and the first option.
func (l commandLine) verb() string {
	verb, _, _ := strings.Cut(strings.TrimPrefix(string(l), "kagami "), " -")
	return verb
}

func (l commandLine) has(option string) bool {
	return slices.Contains(strings.Fields(string(l)), option)
}

func (l commandLine) option(name string) string {
	_, rest, _ := strings.Cut(string(l), " "+name+" ")
	value, _, _ := strings.Cut(rest, " ")
	return strings.Trim(value, "'")
}

// unattended returns the line with --yes and --json, if the command has those options. It also accepts the one risk
// that every plan has, because an interrupted reversal would otherwise never get beyond its plan.
func (l commandLine) unattended() string {
	switch verb := l.verb(); {
	case verb == "status", strings.HasPrefix(verb, "mirror "):
		return string(l) + " --json"
	case verb == "retire":
		return string(l) + " --yes"
	case (verb == "reverse" || verb == "target add") && !l.has("--accept-risks"):
		l += " --accept-risks missing-listeners"
	}
	return string(l) + " --yes --json"
}

// commandEffect is a command that has changed the mirror.
type commandEffect struct {
	line commandLine
	// certain is false if the command was killed, or its output does not tell a change from a repetition.
	certain bool
}

// commandResult has the fields of the commands' JSON outputs that the operator reads.
type commandResult struct {
	code           int
	stdout, stderr string

	Command      commandLine // gives the missing consent
	Refusals     []string
	Reversal     messages.ReversalReport
	Repeated     bool
	Unchanged    []string
	Topics       []failover.TopicReport
	CompleteAtMs map[string]int64 // of a promotion
}

func (o *operator) command(verb string, args ...string) commandLine {
	return commandLine(protection.Connection{Bootstrap: o.bootstrap()}.Command(verb, "dr", args...))
}

func (o *operator) selectedBy(line commandLine) []*service {
	list := cmp.Or(line.option("--topics"), line.option("--replace"), ".*")
	patterns, err := messages.CompilePatterns(messages.ParseList(list))
	require.NoError(o.t, err)
	return slices.DeleteFunc(slices.Clone(o.services), func(s *service) bool { return !patterns.Match(s.topic) })
}

// execute passes a line to the shell, and kills it after limit.
func (o *operator) execute(line commandLine, limit time.Duration) commandResult {
	program, err := Program("kagami")
	require.NoError(o.t, err)
	var stdout, stderr strings.Builder
	ctx, cancel := context.WithCancel(o.ctx)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", `exec "$0"`+strings.TrimPrefix(line.unattended(), "kagami"), program)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	require.NoError(o.t, cmd.Start())
	defer time.AfterFunc(limit, cancel).Stop()
	_ = cmd.Wait() // the exit code says enough
	result := commandResult{code: cmd.ProcessState.ExitCode(), stdout: stdout.String(), stderr: stderr.String()}
	_ = json.Unmarshal([]byte(result.stdout), &result) // each command has only some of the fields, or prints no JSON
	return result
}

// run executes a command, and notes its effect and the loss that it announces.
func (o *operator) run(line commandLine, limit time.Duration) commandResult {
	o.logf("$ %s", line)
	result := o.execute(line, limit)
	switch {
	case result.code == killed && limit < commandLimit:
		o.logf("killed")
	case result.code != 0:
		o.logf("exit code %d: %s%s", result.code, result.stderr, strings.Join(result.Refusals, "; "))
	default:
		o.noteAnnouncedLoss(result)
	}
	didNothing := result.Repeated || len(result.Unchanged) > 0 || result.Reversal.Kind == messages.ReversalNone
	if result.code <= 0 && !didNothing && line.verb() != "status" {
		isRepetition := slices.ContainsFunc(o.effects, func(e commandEffect) bool { return e.line == line })
		reportsRepetition := line.has("--to") || line.verb() == "reverse"
		o.effects = append(o.effects, commandEffect{line, result.code == 0 && (reportsRepetition || !isRepetition)})
	}
	return result
}

// runWithConsent runs a command, and then the commands that its refusals print.
func (o *operator) runWithConsent(line commandLine) commandResult {
	result := o.run(line, commandLimit)
	for range 2 { // a plan can list more once a topic may be replaced
		if result.code > 0 && result.Command != "" {
			result = o.run(result.Command, commandLimit)
		}
	}
	return result
}

func (o *operator) mustRun(verb string, args ...string) {
	require.Zero(o.t, o.run(o.command(verb, args...), commandLimit).code, "kagami %s", verb)
}
