package kafkacli

import (
	"cmp"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"
)

// column describes a table column. A value that is too wide widens the whole column, or only its
// own row if overflow is set.
type column struct {
	title    string
	width    int
	overflow bool
}

// printTable prints a header and the rows. It ignores values beyond the last column.
func printTable(w io.Writer, columns []column, rows [][]string) {
	titles := make([]string, len(columns))
	widths := make([]int, len(columns))
	for i, c := range columns {
		titles[i] = c.title
		widths[i] = cmp.Or(c.width, len(c.title))
		for _, row := range rows {
			if !c.overflow {
				widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
			}
		}
	}
	cells := make([]string, len(columns))
	for _, row := range append([][]string{titles}, rows...) {
		for i, width := range widths {
			v := cmp.Or(row[i], "-")
			cells[i] = v + strings.Repeat(" ", max(0, width-utf8.RuneCountInString(v)))
		}
		printf(w, "%s\n", strings.Join(cells, " "))
	}
}

// formatNumber formats n for a table cell. It returns "-" for -1, which means unknown.
func formatNumber[T int16 | int32 | int64](n T) string {
	if n == -1 {
		return "-"
	}
	return strconv.FormatInt(int64(n), 10)
}
