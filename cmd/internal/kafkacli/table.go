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

func (c column) cell(v string) string {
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
		cells[i] = c.cell(values[i])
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

// number formats n, or returns "-" for -1.
func number[T int16 | int32 | int64](n T) string {
	if n == -1 {
		return "-"
	}
	return strconv.FormatInt(int64(n), 10)
}
