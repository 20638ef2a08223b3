package cli

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"kagami/internal/escape"
)

// printRows prints a table under the space-separated titles. An empty string and the int64 -1 are
// printed as "-". Clients choose the names of groups and users, so control characters are replaced.
func printRows(w io.Writer, titles string, rows [][]any) error {
	table := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	printf(table, "%s\n", strings.ReplaceAll(titles, " ", "\t"))
	for _, row := range rows {
		cells := make([]string, len(row))
		for i, value := range row {
			if value == "" || value == int64(-1) {
				value = "-"
			}
			cells[i] = escape.OneLine(fmt.Sprint(value))
		}
		printf(table, "%s\n", strings.Join(cells, "\t"))
	}
	return table.Flush()
}
