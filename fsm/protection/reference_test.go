package protection

import (
	"fmt"
	"strings"
	"testing"

	"kagami/test/reference"
)

func TestReferenceIsUpToDate(t *testing.T) {
	reference.Check(t, "../../docs/reference/checks.md", "./fsm/protection", referenceTables())
}

// referenceTables returns a section in Markdown for each check.
func referenceTables() string {
	var b strings.Builder
	for _, r := range requirements {
		fmt.Fprintf(&b, "\n### %s\n\n%s\n\n| Kind | Level | Can be waived | Meaning |\n| --- | --- | --- | --- |\n",
			r.check, r.purpose)
		for _, row := range kindTable {
			if row.check == r.check {
				b.WriteString(referenceRow(row))
			}
		}
	}
	return b.String()
}

func referenceRow(row kindInfo) string {
	name := "`" + string(row.kind) + "`"
	if row.kind == kindNone {
		name = "None"
	}
	waiver := "no"
	switch {
	case row.waivable:
		waiver = "yes"
	case row.severity == note:
		waiver = "not needed"
	}
	return fmt.Sprintf("| %s | %s | %s | %s |\n", name, row.severity, waiver, row.meaning)
}
