package protection

import (
	"regexp"
	"strings"
)

// Connection says how the operator's commands reach this cluster.
type Connection struct {
	Bootstrap     string
	CommandConfig string // the file with the client's TLS and SASL settings, or empty
	// Secured means that clients need such settings, although their file is not known.
	Secured bool
}

func (c Connection) isSecured() bool { return c.Secured || c.CommandConfig != "" }

func (c Connection) options() []string {
	if c.CommandConfig == "" {
		return []string{"-b", c.Bootstrap}
	}
	return []string{"-b", c.Bootstrap, "--command-config", c.CommandConfig}
}

// LongOptions returns the connection's options for a shell, in the form that Kafka's tools accept too.
func (c Connection) LongOptions() string {
	return shellWords("--bootstrap-server", c.options()[1:])
}

// Command returns the line that runs a kagami command on a mirror of this cluster.
func (c Connection) Command(command, mirror string, args ...string) string {
	if mirror != "" {
		args = append([]string{"--mirror", mirror}, args...)
	}
	if c == (Connection{}) { // for a message that [Connection.Complete] completes
		return CommandLine(command, args...)
	}
	return CommandLine(command, append(c.options(), args...)...)
}

// ThisCluster stands for the connection to this cluster, in a message that recommends a command which also works on
// other Kafka clusters. [Connection.Complete] never guesses the cluster of such a command.
const ThisCluster = "--bootstrap-server KAGAMI"

// mirrorCommands is a regular expression for the commands that connect to Kagami and take a mirror.
const mirrorCommands = `check|status|failover|switchover|reverse|retire|waive|verify|audit|drill|` +
	`target (?:add|status|wait|remove)|mirror (?:alter|describe|start|pause|resume|recover|delete)`

var (
	mentionedCommand = regexp.MustCompile(`\bkagami (?:(` + mirrorCommands + `)|quarantine [a-z]+)\b`)
	firstArgument    = regexp.MustCompile(`^ (-|[A-Z]{2})`)
	imperative       = regexp.MustCompile(`\b[Rr]un:? $`)
)

// Complete adds the connection and, unless it is empty, the mirror to the commands in a message, so that they work as
// printed. The nodes that write the messages do not know how their reader connects. A command without arguments is only
// a name and stays as it is, unless the message says to run it. So does one that is not specific to Kagami, unless it
// names [ThisCluster].
func (c Connection) Complete(message, mirror string) string {
	message = strings.ReplaceAll(message, ThisCluster, c.LongOptions())
	var b strings.Builder
	for {
		at := mentionedCommand.FindStringSubmatchIndex(message)
		if at == nil {
			return b.String() + message
		}
		before := message[:at[0]]
		command := message[at[0]:at[1]]
		rest := message[at[1]:]
		arguments, _, _ := strings.Cut(rest, "\n")
		if next := mentionedCommand.FindStringIndex(arguments); next != nil {
			arguments = arguments[:next[0]]
		}
		connected := strings.Contains(arguments, " -b ") || strings.Contains(arguments, " --bootstrap-server ")
		if !connected && (firstArgument.MatchString(rest) || imperative.MatchString(before)) {
			options := c.options()
			if takesMirror := at[2] >= 0; takesMirror && mirror != "" && !strings.Contains(arguments, " --mirror ") {
				options = append(options, "--mirror", mirror)
			}
			command = CommandLine(strings.TrimPrefix(command, "kagami "), options...)
		}
		b.WriteString(before + command)
		message = rest
	}
}
