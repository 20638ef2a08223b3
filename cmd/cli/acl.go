package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/cmd/internal/kafkacli"
	"kagami/internal/plural"
	"kagami/internal/roles"
	"kagami/messages"
)

func aclCommand() *cobra.Command {
	cmd := parentCommand("acl", "List, add and remove ACLs")
	conn := addConnectionFlags(cmd)
	cmd.AddCommand(aclListCommand(conn), aclAddCommand(conn), aclGrantCommand(conn), aclRemoveCommand(conn))
	return cmd
}

// addACLFilter defines the options that select ACLs. The result returns the selected ACLs in order. With
// required, it refuses a command line that selects every ACL.
func addACLFilter(cmd *cobra.Command, required bool) func(*kgo.Client) ([]kafkacli.StoredACL, error) {
	options := kafkacli.AddACLOptions(cmd.Flags())
	principals := cmd.Flags().StringArray("principal", nil, "A `PRINCIPAL`, whether it is allowed or denied.")
	for _, name := range []string{"allow-host", "deny-host", "operation"} {
		option := cmd.Flag(name)
		option.Usage, _, _ = strings.Cut(option.Usage, " Default:") // the defaults apply only to new ACLs
	}
	return func(cl *kgo.Client) ([]kafkacli.StoredACL, error) {
		selects, narrowed, err := options.Filter()
		if err != nil {
			return nil, err
		}
		if required && !narrowed && len(*principals) == 0 {
			return nil, errors.New("select the ACLs, for example with --topic or --principal")
		}
		acls, err := kafkacli.DescribeACLs(cmd.Context(), cl, kafkacli.AllACLs())
		acls = slices.DeleteFunc(acls, func(a kafkacli.StoredACL) bool {
			return !selects(a.ACL) || (len(*principals) > 0 && !slices.Contains(*principals, a.Principal))
		})
		slices.SortFunc(acls, func(a, b kafkacli.StoredACL) int { return a.Compare(b.ACL) })
		return acls, err
	}
}

func aclListCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List all ACLs, or those that match every given option", Args: noArgs,
		Example: `  kagami acl list --principal User:app
  kagami acl list --topic orders --resource-pattern-type match   # also prefixed and wildcard ACLs`,
	}
	asJSON := addJSONFlag(cmd)
	selected := addACLFilter(cmd, false)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
		acls, err := selected(cl)
		if err != nil {
			return err
		}
		return printACLs(cmd.OutOrStdout(), *asJSON, "", acls)
	})
	return cmd
}

func aclAddCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Add an ACL for each combination of the principals, operations and resources", Args: noArgs,
		Example: `  kagami acl add --allow-principal User:app --producer --consumer --topic orders --group app
  kagami acl add --allow-principal User:ops --operation Alter --cluster-mirror dr`,
	}
	asJSON := addJSONFlag(cmd)
	options := kafkacli.AddACLOptions(cmd.Flags())
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
		acls, err := options.Bindings()
		if err != nil {
			return err
		}
		return addACLs(cmd, cl, acls, *asJSON)
	})
	return cmd
}

func addACLs(cmd *cobra.Command, cl *kgo.Client, acls []messages.ACL, asJSON bool) error {
	if err := kafkacli.CreateACLs(cmd.Context(), cl, acls); err != nil {
		return err
	}
	return printACLs(cmd.OutOrStdout(), asJSON, "Added "+plural.Count(len(acls), "ACL")+".\n\n", asStored(acls))
}

func asStored(acls []messages.ACL) []kafkacli.StoredACL {
	stored := make([]kafkacli.StoredACL, len(acls))
	for i, a := range acls {
		stored[i].ACL = a
	}
	return stored
}

func aclGrantCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "grant ROLE PRINCIPAL",
		Short: "Add the ACLs of the role mirror, guest or oncall",
		Args:  cobra.ExactArgs(2),
		Long: `mirror reads the source. guest joins a Kafka cluster for a target or a return, and has a broker's privileges there.
oncall runs the runbooks on Kagami, and is an administrator there.`,
		Example: `  kagami acl grant mirror User:mirror -b a:9092
  kagami acl grant guest User:guest --dry-run`,
	}
	asJSON := addJSONFlag(cmd)
	dryRun := cmd.Flags().Bool("dry-run", false, "print the ACLs, and connect to no cluster")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		role, known := map[string]roles.Role{
			"mirror": roles.Mirror(),
			"guest":  roles.Guest(),
			"oncall": roles.OnCall(),
		}[args[0]]
		switch {
		case !known:
			return fmt.Errorf("the role must be mirror, guest or oncall, not %q", args[0])
		case !strings.HasPrefix(args[1], messages.ACLUserPrefix):
			return fmt.Errorf("the principal must have the form User:NAME, not %q", args[1])
		case *dryRun:
			return printACLs(cmd.OutOrStdout(), *asJSON, "", asStored(role.ACLs(args[1])))
		}
		return conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
			return addACLs(cmd, cl, role.ACLs(args[1]), *asJSON)
		})(cmd, args)
	}
	return cmd
}

func aclRemoveCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove", Short: "Remove the ACLs that list shows for the same options", Args: noArgs,
		Example: `  kagami acl remove --allow-principal User:app --operation Write --topic orders
  kagami acl remove --principal User:app   # all of the user's ACLs`,
	}
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	selected := addACLFilter(cmd, true)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
		acls, err := selected(cl)
		if err != nil {
			return err
		}
		if len(acls) == 0 {
			return errors.New("no ACL matches; see kagami acl list, and select prefixed ACLs with " +
				"--resource-pattern-type")
		}
		_ = printACLs(cmd.ErrOrStderr(), false, "", acls)
		if slices.ContainsFunc(acls, func(a kafkacli.StoredACL) bool { return a.Copied }) {
			printf(cmd.ErrOrStderr(), "Note: a running mirror restores a copied ACL that the source still has, "+
				"unless it denies access to a stopped topic.\n")
		}
		if err := confirm("Remove " + plural.Count(len(acls), "ACL") + "?"); err != nil {
			return err
		}
		// Name each ACL, so that one which was added in the meantime stays.
		var filters []messages.ACLFilter
		for _, a := range acls {
			filters = append(filters, kafkacli.ExactACL(a.ACL))
		}
		removed, err := kafkacli.DeleteACLs(cmd.Context(), cl, filters)
		if err != nil {
			return fmt.Errorf("removed %d of %s: %w", len(removed), plural.Count(len(acls), "ACL"), err)
		}
		if *asJSON {
			return printACLs(cmd.OutOrStdout(), true, "", acls)
		}
		printf(cmd.OutOrStdout(), "Removed %s.\n", plural.Count(len(acls), "ACL"))
		return nil
	})
	return cmd
}

// printACLs prints a JSON array, or the title and a table.
func printACLs(w io.Writer, asJSON bool, title string, acls []kafkacli.StoredACL) error {
	type row struct {
		Principal    string `json:"principal"`
		Permission   string `json:"permission"`
		Operation    string `json:"operation"`
		ResourceType string `json:"resourceType"`
		Name         string `json:"name"`
		PatternType  string `json:"patternType"`
		Host         string `json:"host"`
		Copied       bool   `json:"copied"`
	}
	rows := []row{}
	table := [][]any{}
	for _, a := range acls {
		r := row{
			a.Principal, a.Permission.String(), a.Operation.String(), a.Type.String(), a.Name,
			a.Pattern.String(), a.Host, a.Copied,
		}
		origin := "local"
		if a.Copied {
			origin = "copied"
		}
		rows = append(rows, r)
		table = append(table, []any{
			r.Principal, r.Permission, r.Operation, r.ResourceType, r.Name, r.PatternType, r.Host, origin,
		})
	}
	if asJSON {
		return printJSON(w, rows)
	}
	printf(w, "%s", title)
	return printRows(w, "PRINCIPAL PERMISSION OPERATION RESOURCE NAME PATTERN HOST ORIGIN", table)
}
