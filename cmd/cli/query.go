package cli

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
)

// queryColumns lists the table columns of each query. The JSON output has additional fields.
var queryColumns = map[string][]string{
	"partitions": {
		"mirror", "topic", "partition", "node", "state", "desired", "leaderEpoch", "logStart", "end", "sourceOffset",
		"lag", "lme", "attempt", "error",
	},
	"mirrors": {
		"mirror", "coordinator", "node", "sourceClusterId", "bootstrap", "topics", "partitions", "failed", "stalled",
		"lag", "rpoMs", "lastRefresh", "error", "problem",
	},
	"actors": {"node", "actor", "kind", "detail"},
	"nodes": {
		"node", "live", "controller", "leaders", "coordinators", "behind", "journalLag", "heartbeatAge", "rack", "sick",
	},
	"groups": {"group", "node", "type", "state", "protocolType", "members", "offsets", "epoch", "shard", "error"},
	"journal": {
		"shard", "streamLeader", "current", "copies", "first", "last", "bytes", "node", "applied", "behind",
		"isolated", "error",
	},
}

func queryCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:       "query partitions|mirrors|actors|nodes|journal|groups",
		Short:     "Inspect the internal state of a cluster through a node's admin server",
		Args:      oneArg("partitions, mirrors, actors, nodes, journal or groups"),
		ValidArgs: slices.Sorted(maps.Keys(queryColumns)),
		Example:   "  kagami query nodes\n  kagami query partitions --mirror dr --admin node1:9644",
	}
	var at adminOptions
	asJSON := addJSONFlag(cmd)
	fs := cmd.Flags()
	at.registerFlags(cmd, "admin address of any node (the journal query shows that node's view)")
	filters := map[string]*string{
		"mirror": fs.String("mirror", "", "show only this mirror"),
		"topic":  fs.String("topic", "", "show only this topic"),
		"group":  fs.String("group", "", "show only this group"),
		"prefix": fs.String("prefix", "", "show only actors with this name prefix, e.g. partition/"),
	}
	addTimeoutFlag(cmd, 15*time.Second)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		what := args[0]
		params := url.Values{}
		if queryColumns[what] == nil {
			return unknownName(cmd, "query", what, cmd.ValidArgs)
		}
		for name, value := range filters {
			if *value != "" {
				params.Set(name, *value)
			}
		}
		ctx := cmd.Context()
		c, err := at.connect(cmd)
		if err != nil {
			return err
		}
		body, err := c.get(ctx, "/api/"+what+"?"+params.Encode())
		if err != nil {
			return err
		}
		if *asJSON {
			_, err = cmd.OutOrStdout().Write(body)
			return err
		}
		return printQueryRows(cmd.OutOrStdout(), queryColumns[what], body)
	}
	return cmd
}

func printQueryRows(w io.Writer, columns []string, body []byte) error {
	var rows []map[string]any
	dec := json.NewDecoder(strings.NewReader(string(body)))
	dec.UseNumber()
	if err := dec.Decode(&rows); err != nil {
		return fmt.Errorf("decode response: %w", err)
	}
	tw := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	printf(tw, "%s\n", columnTitle(strings.Join(columns, "\t")))
	for _, row := range rows {
		cells := make([]string, len(columns))
		for i, c := range columns {
			cells[i] = formatCell(row[c])
		}
		printf(tw, "%s\n", strings.Join(cells, "\t"))
	}
	if err := tw.Flush(); err != nil {
		return err
	}
	return warnUnreachable(w, rows)
}

// warnUnreachable prints a warning that lists the nodes that did not respond.
func warnUnreachable(w io.Writer, rows []map[string]any) error {
	var nodes []string
	for _, row := range rows {
		if row["unreachable"] == true {
			if n := formatCell(row["node"]); !slices.Contains(nodes, n) {
				nodes = append(nodes, n)
			}
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	_, err := fmt.Fprintf(w, "warning: no response from node %s\n", strings.Join(nodes, ", "))
	return err
}

// columnTitle turns sourceOffset into SOURCE-OFFSET.
func columnTitle(field string) string {
	return strings.ToUpper(capital.ReplaceAllString(field, "$1-$2"))
}

var capital = regexp.MustCompile("([a-z])([A-Z])")

func formatCell(v any) string {
	if v == nil || v == "" || v == json.Number("-1") {
		return "-"
	}
	return fmt.Sprint(v)
}
