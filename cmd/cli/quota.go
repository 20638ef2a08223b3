package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/cmd/internal/kafkacli"
	"kagami/internal/plural"
)

func quotaCommand() *cobra.Command {
	cmd := parentCommand("quota", "List, set and delete client quotas")
	conn := addConnectionFlags(cmd)
	cmd.AddCommand(quotaListCommand(conn), quotaSetCommand(conn), quotaDeleteCommand(conn))
	return cmd
}

// addQuotaEntity defines the options that name a quota's entity. The result returns that entity, which
// may be empty unless required is set.
func addQuotaEntity(cmd *cobra.Command, required bool) func() (kadm.ClientQuotaEntity, error) {
	types := []string{"user", "client-id", "ip"}
	fs := cmd.Flags()
	names := []*string{
		fs.String("user", "", "the user's `NAME`"), fs.String("client-id", "", "the client's `ID`"),
		fs.String("ip", "", "the client's IP `ADDRESS`"),
	}
	defaults := fs.StringSlice("default", nil, "the default of a `TYPE` instead of a name: user, client-id or ip")
	return func() (entity kadm.ClientQuotaEntity, _ error) {
		for _, kind := range *defaults {
			if !slices.Contains(types, kind) || fs.Changed(kind) {
				return nil, fmt.Errorf("--default %s: must be user, client-id or ip, and replaces the option "+
					"of that name", kind)
			}
		}
		for i, kind := range types {
			if fs.Changed(kind) {
				entity = append(entity, kadm.ClientQuotaEntityComponent{Type: kind, Name: names[i]})
			} else if slices.Contains(*defaults, kind) {
				entity = append(entity, kadm.ClientQuotaEntityComponent{Type: kind})
			}
		}
		if required && len(entity) == 0 {
			return nil, errors.New("specify --user, --client-id, --ip or --default")
		}
		return entity, nil
	}
}

// quota is one limit of an entity.
type quota struct {
	Entity map[string]*string `json:"entity"` // names by type; null is the default of the type
	Key    string             `json:"key"`
	Value  float64            `json:"value"`
	label  string
}

func newQuota(entity kadm.ClientQuotaEntity, key string, value float64) quota {
	q := quota{Entity: map[string]*string{}, Key: key, Value: value}
	var parts []string
	for _, c := range entity {
		q.Entity[c.Type] = c.Name
		parts = append(parts, c.String())
	}
	slices.Sort(parts)
	q.label = strings.Join(parts, ",")
	return q
}

// describeQuotas returns the limits of exactly this entity if strict is set, and otherwise those of every
// entity that includes it.
func describeQuotas(ctx context.Context, cl *kgo.Client, entity kadm.ClientQuotaEntity, strict bool) ([]quota, error) {
	var components []kadm.DescribeClientQuotaComponent
	for _, c := range entity {
		match := kmsg.QuotasMatchTypeExact
		if c.Name == nil {
			match = kmsg.QuotasMatchTypeDefault
		}
		components = append(components, kadm.DescribeClientQuotaComponent{
			Type:      c.Type,
			MatchName: c.Name,
			MatchType: match,
		})
	}
	described, err := kadm.NewClient(cl).DescribeClientQuotas(ctx, strict, components)
	if err != nil {
		return nil, fmt.Errorf("describe quotas: %w", kafkacli.ExplainDenial(err, "DESCRIBE_CONFIGS"))
	}
	quotas := []quota{}
	for _, d := range described {
		for _, v := range d.Values {
			quotas = append(quotas, newQuota(d.Entity, v.Key, v.Value))
		}
	}
	slices.SortFunc(quotas, func(a, b quota) int {
		return cmp.Or(cmp.Compare(a.label, b.label), cmp.Compare(a.Key, b.Key))
	})
	return quotas, nil
}

// alterQuotas sets or removes limits of one entity, all or none.
func alterQuotas(
	ctx context.Context, cl *kgo.Client, entity kadm.ClientQuotaEntity, quotas []quota, remove bool,
) error {
	entry := kadm.AlterClientQuotaEntry{Entity: entity}
	for _, q := range quotas {
		entry.Ops = append(entry.Ops, kadm.AlterClientQuotaOp{Key: q.Key, Value: q.Value, Remove: remove})
	}
	results, err := kadm.NewClient(cl).AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{entry})
	for _, r := range results {
		if err = kafkacli.ExplainDenial(r.Err, "ALTER_CONFIGS"); err != nil && r.ErrMessage != "" {
			err = errors.New(r.ErrMessage)
		}
	}
	if err != nil {
		return fmt.Errorf("change quotas: %w", err)
	}
	return nil
}

// printQuotas prints a JSON array, or the title and a table.
func printQuotas(cmd *cobra.Command, asJSON bool, title string, quotas []quota) error {
	if asJSON {
		return printJSON(cmd.OutOrStdout(), quotas)
	}
	var table [][]any
	for _, q := range quotas {
		table = append(table, []any{q.label, q.Key, strconv.FormatFloat(q.Value, 'f', -1, 64)})
	}
	printf(cmd.OutOrStdout(), "%s", title)
	return printRows(cmd.OutOrStdout(), "ENTITY QUOTA VALUE", table)
}

func quotaListCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List all quotas, or those of a user, client ID or address",
		Example: "  kagami quota list --user app",
		Args:    noArgs,
	}
	asJSON := addJSONFlag(cmd)
	selected := addQuotaEntity(cmd, false)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, _ []string) error {
		entity, err := selected()
		if err != nil {
			return err
		}
		quotas, err := describeQuotas(cmd.Context(), cl, entity, false)
		if err != nil {
			return err
		}
		return printQuotas(cmd, *asJSON, "", quotas)
	})
	return cmd
}

func quotaSetCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set KEY=VALUE...", Short: "Set quotas",
		Long: `Set quotas. Users and client IDs have producer_byte_rate, consumer_byte_rate, request_percentage and
controller_mutation_rate. Addresses have connection_creation_rate. A byte rate may have a unit.`,
		Example: `  kagami quota set --user app producer_byte_rate=10MiB consumer_byte_rate=20MiB
  kagami quota set --default user --client-id batch request_percentage=50`,
	}
	asJSON := addJSONFlag(cmd)
	selected := addQuotaEntity(cmd, true)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, args []string) error {
		entity, err := selected()
		if err != nil || len(args) == 0 {
			return cmp.Or(err, errors.New("specify a quota, such as producer_byte_rate=10MiB"))
		}
		var quotas []quota
		for _, arg := range args {
			key, text, _ := strings.Cut(arg, "=")
			value, err := strconv.ParseFloat(text, 64)
			// ParseBytes would read 1,5 as 15.
			if err != nil && strings.HasSuffix(key, "_byte_rate") && !strings.Contains(text, ",") {
				var bytes uint64
				bytes, err = humanize.ParseBytes(text)
				value = float64(bytes)
			}
			if err != nil || math.IsNaN(value) || math.IsInf(value, 0) {
				return fmt.Errorf("%q is not KEY=NUMBER, such as producer_byte_rate=10MiB", arg)
			}
			quotas = append(quotas, newQuota(entity, key, value))
		}
		if err := alterQuotas(cmd.Context(), cl, entity, quotas, false); err != nil {
			return err
		}
		return printQuotas(cmd, *asJSON, "Set "+plural.Count(len(quotas), "quota")+".\n\n", quotas)
	})
	return cmd
}

func quotaDeleteCommand(conn *connection) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "delete [KEY...]",
		Short:   "Delete the named quotas of an entity, or all of them",
		Example: "  kagami quota delete --user app producer_byte_rate",
	}
	asJSON := addJSONFlag(cmd)
	confirm := addConfirmation(cmd)
	selected := addQuotaEntity(cmd, true)
	cmd.RunE = conn.withClient(func(cmd *cobra.Command, cl *kgo.Client, keys []string) error {
		entity, err := selected()
		if err != nil {
			return err
		}
		quotas, err := describeQuotas(cmd.Context(), cl, entity, true)
		if err != nil || len(quotas) == 0 {
			return cmp.Or(err, fmt.Errorf("%s has no quotas; see kagami quota list", entity))
		}
		for _, key := range keys {
			if !slices.ContainsFunc(quotas, func(q quota) bool { return q.Key == key }) {
				return fmt.Errorf("%s has no quota %s; see kagami quota list", entity, key)
			}
		}
		quotas = slices.DeleteFunc(quotas, func(q quota) bool { return len(keys) > 0 && !slices.Contains(keys, q.Key) })
		if err := confirm(fmt.Sprintf("Delete %s of %s?", plural.Count(len(quotas), "quota"), entity)); err != nil {
			return err
		}
		if err := alterQuotas(cmd.Context(), cl, entity, quotas, true); err != nil {
			return err
		}
		return printQuotas(cmd, *asJSON, "Deleted "+plural.Count(len(quotas), "quota")+".\n\n", quotas)
	})
	return cmd
}
