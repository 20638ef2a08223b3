package kafkacli

import (
	"io"
	"strconv"
	"strings"
	"unicode/utf8"
)

// column describes a table column. Unless overflow is set, a value that is too wide has its
// beginning replaced with "...".
type column struct {
	title    string
	width    int
	overflow bool
}

func (c column) formatCell(v string) string {
	if v == "" {
		v = "-"
	}
	if r := []rune(v); len(r) > c.width && !c.overflow {
		v = "..." + string(r[len(r)-c.width+3:])
	}
	return v + strings.Repeat(" ", max(0, c.width-utf8.RuneCountInString(v)))
}

func printRow(w io.Writer, columns []column, values ...string) {
	cells := make([]string, len(columns))
	for i, c := range columns {
		cells[i] = c.formatCell(values[i])
	}
	printf(w, "%s\n", strings.Join(cells, " "))
}

func printHeader(w io.Writer, columns []column) {
	titles := make([]string, len(columns))
	for i, c := range columns {
		titles[i] = c.title
	}
	printRow(w, columns, titles...)
}

// formatNumber formats n for a table cell. It returns "-" for -1, which means unknown.
func formatNumber[T int16 | int32 | int64](n T) string {
	if n == -1 {
		return "-"
	}
	return strconv.FormatInt(int64(n), 10)
}
