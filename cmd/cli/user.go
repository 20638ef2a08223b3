package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/term"

	"kagami/cmd/internal/deadline"
	"kagami/cmd/internal/kafkacli"
)

func userCommand() *cobra.Command {
	cmd := parentCommand("user", "List, create, update and delete SCRAM users")
	conn := addConnectionFlags(cmd)
	cmd.AddCommand(userListCommand(conn), userDeleteCommand(conn),
		userPasswordCommand(conn, "create", "Create a user", "SCRAM-SHA-512"),
		userPasswordCommand(conn, "update", "Change a user's password", "each one that the user has"))
	return cmd
}

func userListCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List users and their mechanisms",
		Example: "  kagami user list",
		Args:    noArgs,
	}
	asJSON := addJSONFlag(cmd)
	type row struct {
		User       string `json:"user"`
		Mechanism  string `json:"mechanism"`
		Iterations int32  `json:"iterations"`
	}
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
		users, err := kafkacli.DescribeUsers(cmd.Context(), cl)
		if err != nil {
			return err
		}
		rows := []row{}
		table := [][]any{}
		for _, u := range users {
			for _, c := range u.CredInfos {
				rows = append(rows, row{u.User, c.Mechanism.String(), c.Iterations})
				table = append(table, []any{u.User, c.Mechanism, c.Iterations})
			}
		}
		if *asJSON {
			return printJSON(cmd.OutOrStdout(), rows)
		}
		return printRows(cmd.OutOrStdout(), "USER MECHANISM ITERATIONS", table)
	})
	return cmd
}

// userPasswordCommand returns the command "create" or "update". They are separate, so that a mistyped
// name can neither replace another user's password nor leave the intended one unchanged.
func userPasswordCommand(conn *connection, verb, short, defaultMechanism string) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " USER", Short: short, Args: oneArg("the user's name"),
		Long: short + ". The command asks for the password, or reads it from the first line of standard input.",
		Example: fmt.Sprintf("  kagami user %s app\n  kagami user %[1]s app --mechanism SCRAM-SHA-256 < app.password",
			verb),
	}
	asJSON := addJSONFlag(cmd)
	name := cmd.Flags().String("mechanism", "",
		"`NAME` of the mechanism, SCRAM-SHA-256 or SCRAM-SHA-512 (default "+defaultMechanism+")")
	iterations := cmd.Flags().Int32("iterations", 0,
		"iteration count from 4096 to 16384 (default 4096 for a new credential)")
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		mechanism, known := kafkacli.ScramMechanism(cmp.Or(*name, kadm.ScramSha512.String()))
		if !known {
			return fmt.Errorf("--mechanism %s: must be SCRAM-SHA-256 or SCRAM-SHA-512", *name)
		}
		existing, err := kafkacli.DescribeUsers(cmd.Context(), cl, args[0])
		switch {
		case err != nil:
			return err
		case verb == "create" && len(existing) > 0:
			return fmt.Errorf("user %s exists; change the password or add a mechanism with kagami user update", args[0])
		case verb == "update" && len(existing) == 0:
			return unknownUser(args[0])
		}
		password, err := readPassword(cmd)
		if err != nil {
			return err
		}
		var set []kadm.UpsertSCRAM
		for _, u := range existing {
			for _, c := range u.CredInfos {
				if *name != "" && c.Mechanism != mechanism {
					printf(cmd.ErrOrStderr(), "Note: the password for %s stays as it is.\n", c.Mechanism)
					continue
				}
				set = append(set, kadm.UpsertSCRAM{
					User:       u.User,
					Mechanism:  c.Mechanism,
					Iterations: cmp.Or(*iterations, c.Iterations),
					Password:   password,
				})
			}
		}
		if len(set) == 0 {
			set = []kadm.UpsertSCRAM{{User: args[0], Mechanism: mechanism, Iterations: *iterations, Password: password}}
		}
		if err := kafkacli.AlterUsers(cmd.Context(), cl, set, nil); err != nil {
			return err
		}
		return printDone(cmd.OutOrStdout(), *asJSON, strings.ToUpper(verb[:1])+verb[1:]+"d", "user", args[0])
	})
	return cmd
}

func unknownUser(name string) error {
	return fmt.Errorf("user %s does not exist; see kagami user list", name)
}

// readPassword asks twice on a terminal, and otherwise reads one line. There is no option for the
// password, because other users of the machine can see a command line.
func readPassword(cmd *cobra.Command) (string, error) {
	read := func() (string, error) {
		line, err := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return strings.TrimRight(line, "\r\n"), err
	}
	if file, ok := cmd.InOrStdin().(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		fd := int(file.Fd())
		if state, err := term.GetState(fd); err == nil {
			defer func() { _ = term.Restore(fd, state) }() // turns the echo back on after an interrupt
		}
		defer deadline.Pause(cmd.Context())()
		read = func() (string, error) { return askTwice(cmd.ErrOrStderr(), fd) }
	}
	var password string
	done := make(chan error, 1)
	go func() { // reading cannot be canceled, so an interrupt leaves this goroutine behind
		var err error
		password, err = read()
		done <- err
	}()
	var err error
	select {
	case <-cmd.Context().Done():
		err = context.Cause(cmd.Context())
	case err = <-done:
		if err == nil && password != "" {
			return password, nil
		}
	}
	return "", fmt.Errorf("read the password from standard input: %w", cmp.Or(err, errors.New("it is empty")))
}

func askTwice(w io.Writer, terminal int) (string, error) {
	var entries []string
	for _, prompt := range []string{"Password: ", "Repeat it: "} {
		printf(w, "%s", prompt)
		entry, err := term.ReadPassword(terminal)
		printf(w, "\n")
		if err != nil {
			return "", err
		}
		entries = append(entries, string(entry))
	}
	if entries[0] != entries[1] {
		return "", errors.New("the two entries differ")
	}
	return entries[0], nil
}

func userDeleteCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "delete USER",
		Short:   "Delete a user's credentials",
		Example: "  kagami user delete app",
		Args:    oneArg("the user's name"),
	}
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		existing, err := kafkacli.DescribeUsers(cmd.Context(), cl, args[0])
		if err != nil || len(existing) == 0 {
			return cmp.Or(err, unknownUser(args[0]))
		}
		if err := confirm("Delete user " + args[0] + "? Its ACLs and quotas remain."); err != nil {
			return err
		}
		var remove []kadm.DeleteSCRAM
		for _, c := range existing[0].CredInfos {
			remove = append(remove, kadm.DeleteSCRAM{User: args[0], Mechanism: c.Mechanism})
		}
		if err := kafkacli.AlterUsers(cmd.Context(), cl, nil, remove); err != nil {
			return err
		}
		return printDone(cmd.OutOrStdout(), *asJSON, "Deleted", "user", args[0])
	})
	return cmd
}
