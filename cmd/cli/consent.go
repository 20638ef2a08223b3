package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"kagami/cmd/internal/targetcli"
	"kagami/fsm/plan"
	"kagami/fsm/protection"
	"kagami/messages"
)

// riskKinds is the value of --accept-risks.
type riskKinds []string

func (k *riskKinds) String() string { return strings.Join(*k, ",") }
func (*riskKinds) Type() string     { return "strings" }

func (k *riskKinds) Set(list string) error {
	*k = append(*k, messages.ParseList(list)...)
	return plan.CheckRiskKinds(*k)
}

// addConsentFlags defines the options that accept what a plan lists.
func addConsentFlags(cmd *cobra.Command, risks *[]string, losses *bool) {
	cmd.Flags().Var((*riskKinds)(risks), "accept-risks", "start although the plan lists risks of these `KINDS`")
	cmd.Flags().BoolVar(losses, "accept-data-loss", false,
		"start although the plan lists records that are removed from the target")
}

// withAcceptingCommand completes an error about missing consent with the command that gives it.
func withAcceptingCommand(cmd *cobra.Command, err error) error {
	missing, ok := errors.AsType[*targetcli.ConsentError](err)
	if !ok {
		return err
	}
	return fmt.Errorf("%w:\n  %s", err, acceptingCommand(cmd, missing.Options))
}

// acceptingCommand returns the command line of cmd, with options in place of the consent that it has.
func acceptingCommand(cmd *cobra.Command, options []string) string {
	var args []string
	cmd.Flags().Visit(func(f *pflag.Flag) {
		list, isList := f.Value.(pflag.SliceValue)
		switch value := f.Value.String(); {
		case f.Name == "accept-risks", f.Name == "accept-data-loss":
		case isList:
			for _, item := range list.GetSlice() {
				args = append(args, "--"+f.Name, item)
			}
		case f.NoOptDefVal == "":
			args = append(args, "--"+f.Name, value)
		case value == f.NoOptDefVal:
			args = append(args, "--"+f.Name)
		default:
			args = append(args, "--"+f.Name+"="+value)
		}
	})
	_, command, _ := strings.Cut(cmd.CommandPath(), " ")
	return protection.CommandLine(command, append(args, options...)...)
}
