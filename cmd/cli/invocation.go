package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"kagami/messages"
)

// The audit trail has only the name of an option that is in none of these lists, because its value may be a secret.
var (
	// unauditedOptions have no influence on what a command does to its mirror.
	unauditedOptions = []string{"bootstrap-server", "command-config", "json", "mirror", "show-all", "timeout", "yes"}
	// riskOptions are the switches that accept a risk.
	riskOptions = []string{"accept-data-loss", "allow-under-min-isr", "force", "lock-out-writers"}
	// publicOptions are recorded with their values, as are all switches.
	publicOptions = []string{
		"at", "exclude", "id", "keep", "quiet-period", "replace", "replication-factor", "since", "throttle", "to",
		"to-topic", "topic", "topics",
	}
)

// invocationOf describes a parsed command for the audit trail.
func invocationOf(cmd *cobra.Command) messages.Invocation {
	v := messages.Invocation{Command: auditName(cmd)}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		value := f.Value.String()
		if list, ok := f.Value.(pflag.SliceValue); ok {
			value = strings.Join(list.GetSlice(), ",")
		}
		isSwitch := f.Value.Type() == "bool"
		isOff := isSwitch && value != "true"
		switch {
		case slices.Contains(unauditedOptions, f.Name):
		case f.Name == "accept-risks": // the node takes them from the request
		case isOff || slices.Contains(publicOptions, f.Name):
			v.Options = append(v.Options, "--"+f.Name+"="+value)
		case slices.Contains(riskOptions, f.Name):
			v.Accepted = append(v.Accepted, f.Name)
		default:
			v.Options = append(v.Options, "--"+f.Name)
		}
	})
	return v
}

// auditName returns "" for a command that has the name of its request.
func auditName(cmd *cobra.Command) string {
	name := strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
	switch name {
	case "mirror start", "mirror pause", "mirror resume":
		return ""
	case "failover":
		if isSet(cmd, "undo") {
			return string(messages.ActionUndo)
		}
		if cmd.Flags().Changed("at") {
			return string(messages.ActionRewind)
		}
	}
	return name
}
