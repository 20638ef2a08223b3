package diff

import (
	"fmt"
	"strings"
)

// generatedMarker separates the hand-written part of the compatibility page from the generated table.
const generatedMarker = "<!-- The rest of this page is generated from test/diff/known*.go by: " +
	"go test ./test/diff -run TestCompatibilityPage -update -->\n"

const compatibilityHeader = generatedMarker + `
| API | Case | Response field | Kafka | Kagami | Reason |
| --- | --- | --- | --- | --- | --- |
`

// renderCompatibilityPage generates the Markdown table that lists the intended differences from
// Kafka. Adjacent entries with the same API, values and reason share a row.
func renderCompatibilityPage(table []knownDifference) string {
	var out strings.Builder
	out.WriteString(compatibilityHeader)
	for i := 0; i < len(table); i++ {
		k := table[i]
		steps := []string{k.step}
		paths := []string{k.path}
		for ; i+1 < len(table) && sameRow(k, table[i+1]); i++ {
			next := table[i+1]
			if next.step != steps[len(steps)-1] {
				steps = append(steps, next.step)
			}
			if next.path != paths[len(paths)-1] {
				paths = append(paths, next.path)
			}
		}
		name := "all"
		if k.key != anyKey {
			name = apiName(k.key)
		}
		fmt.Fprintf(&out, "| %s | %s | %s | %s | %s | %s |\n",
			name, formatCell(steps, "any"), formatCell(paths, "all"), k.kafka, k.kagami, k.reason)
	}
	return out.String()
}

func sameRow(a, b knownDifference) bool {
	return a.key == b.key && a.reason == b.reason && a.kafka == b.kafka && a.kagami == b.kagami
}

func formatCell(items []string, empty string) string {
	var out []string
	for _, s := range items {
		switch s {
		case "", "*":
			out = append(out, empty)
		default:
			if s = strings.TrimPrefix(s, "*"); !strings.HasSuffix(s, ".*") && !strings.HasSuffix(s, ", *") {
				s = strings.TrimSuffix(s, "*")
			}
			out = append(out, strings.ReplaceAll(strings.TrimPrefix(s, "."), "|", "\\|"))
		}
	}
	return strings.Join(out, ", ")
}
