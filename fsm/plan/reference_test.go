package plan

import (
	"fmt"
	"strings"
	"testing"

	"kagami/test/reference"
)

func TestReferenceIsUpToDate(t *testing.T) {
	reference.Check(t, "../../docs/reference/plans.md", "./fsm/plan", referenceTables())
}

func referenceTables() string {
	var b strings.Builder
	titles := map[Level]string{Risk: "Risks", Loss: "Losses", Refusal: "Refusals", Note: "Notes"}
	for _, level := range []Level{Risk, Loss, Refusal, Note} {
		fmt.Fprintf(&b, "\n## %s\n\n| Kind | Meaning |\n| --- | --- |\n", titles[level])
		for _, row := range kindTable {
			if row.level != level {
				continue
			}
			fmt.Fprintf(&b, "| `%s` | %s", row.kind, row.meaning)
			if e := row.except; e.in != 0 {
				fmt.Fprintf(&b, " **In %s, this is a %s.** %s", e.in, e.level, e.reason)
			}
			if row.status != "" {
				fmt.Fprintf(&b, " The status shows it as `%s`.", row.status)
			}
			b.WriteString(" |\n")
		}
	}
	return b.String()
}
