//go:build integration

package e2e

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client/failover"
	"kagami/fsm/protection"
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
// That risk is real: the clusters have separate listeners for clients and brokers, and the guest offers only the
// latter.
func (l commandLine) unattended() string {
	switch verb := l.verb(); {
	case verb == "status", verb == "audit", strings.HasPrefix(verb, "mirror "):
		return string(l) + " --json"
	case verb == "retire":
		return string(l) + " --yes"
	case (verb == "reverse" || verb == "target add") && !l.has("--accept-risks"):
		l += " --accept-risks missing-listeners"
	}
	return string(l) + " --yes --json"
}

// repeats reports whether l asks for the same as an earlier line. A replacement may have needed further consent.
func (l commandLine) repeats(earlier commandLine) bool {
	return l == earlier || (l.has("--replace") && l.option("--replace") == earlier.option("--replace"))
}

// auditName returns the name of the command's incident.
func (l commandLine) auditName() string {
	switch {
	case l.has("--undo"):
		return "undo"
	case l.has("--at"):
		return "rewind"
	case l.verb() == "mirror start":
		return "start"
	}
	return l.verb()
}

// operatorUsers can log in to Kagami, each with its name as the password.
var operatorUsers = []string{"alice", "bob"}

const plainLogin = "org.apache.kafka.common.security.plain.PlainLoginModule required"

// commandLogin is how one command connects to Kagami. No other command has its client ID.
type commandLogin struct{ user, clientID string }

// logIn returns the line with the next login, if it connects to Kagami. A user runs several commands in a row.
func (o *operator) logIn(line commandLine) (commandLine, commandLogin) {
	secured := strings.Replace(string(line), o.bootstrap(), o.secured, 1)
	if !strings.Contains(secured, o.secured) {
		return line, commandLogin{}
	}
	o.logins++
	login := commandLogin{operatorUsers[o.logins/3%len(operatorUsers)], fmt.Sprint("command-", o.logins)}
	writeLogin(o.t, o.loginFile, login.user, "client.id="+login.clientID)
	if !line.has("--command-config") { // the command that gives consent has it
		secured += " --command-config " + o.loginFile
	}
	return commandLine(secured), login
}

// commandEffect is a command that has changed the mirror through Kagami.
type commandEffect struct {
	line  commandLine
	login commandLogin
	// certain is false if the command was killed, or its output does not tell a change from a repetition.
	certain bool
	refused bool // a start stores its patterns even then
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
	secured, login := o.logIn(o.withTargetLogin(line))
	o.logf("%s$ %s", login.clientID, line)
	result := o.execute(secured, limit)
	switch {
	case result.code == killed && limit < commandLimit:
		o.logf("killed")
	case result.code != 0:
		o.logf("exit code %d: %s%s", result.code, result.stderr, strings.Join(result.Refusals, "; "))
	default:
		o.noteAnnouncedLoss(result)
	}
	didNothing := result.Repeated || len(result.Unchanged) > 0 || result.Reversal.Kind == messages.ReversalNone
	mayChange := line.verb() != "status" && login != commandLogin{}
	mayFinishAnother := o.inDoubt && line.verb() == "switchover"
	// A start that refuses the moved topics still selects new ones, and a repeated move takes that back.
	mayDeselect := result.Repeated && len(o.effects) > 0 && o.effects[len(o.effects)-1].refused
	mayHaveWork := !didNothing || mayFinishAnother || mayDeselect
	refused := result.code > 0
	if (!refused || line.verb() == "mirror start") && mayChange && mayHaveWork {
		isRepetition := slices.ContainsFunc(o.effects, func(e commandEffect) bool {
			return e.certain && line.repeats(e.line)
		})
		reportsRepetition := line.has("--to") || line.verb() == "reverse"
		certain := result.code == 0 && !didNothing && (reportsRepetition || !isRepetition)
		o.effects = append(o.effects, commandEffect{line, login, certain, refused})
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
