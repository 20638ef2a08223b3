package fsm

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

func TestStateDiagramIsUpToDate(t *testing.T) {
	const path, begin, end = "../ARCHITECTURE.md", "<!-- state-diagram:begin -->", "<!-- state-diagram:end -->"
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	before, rest, _ := strings.Cut(string(page), begin)
	_, after, found := strings.Cut(rest, end)
	require.True(t, found, "%s must contain %s followed by %s", path, begin, end)
	checkGolden(t, path, before+begin+"\n"+stateDiagram()+end+after)
}

func TestTransitionReferenceIsUpToDate(t *testing.T) {
	var b strings.Builder
	b.WriteString(referenceHeader)
	for _, tr := range transitions {
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s | %s | %s | %s | %s | %s |\n",
			tr.Name, joinWithCommas(tr.From), joinWithCommas(tr.On), tr.If.Name, tr.To, joinWithCommas(tr.Before),
			tr.Persist, joinWithCommas(tr.Then), tr.Why)
	}
	checkGolden(t, "../docs/reference/states.md", b.String())
}

const referenceHeader = `# Mirror partition state transitions

<!-- Generated from fsm/table.go by "go test ./fsm -update". Do not edit. -->

A mirror partition changes state only through the transitions below. Their names appear in
the logs and in the audit trail. [ARCHITECTURE.md](../../ARCHITECTURE.md) has a diagram.

When an event occurs and the guard holds, the partition leader runs the *Before* effects,
stores a record in ` + "`__mirror_state`" + `, and then runs the *After* effects.
*Desired* is what the operator last requested. *Previous* is the state in which the partition
failed. The *gate* admits or rejects client writes.

| Transition | From | Event | Guard | To | Before | Stores | After | Reason |
| --- | --- | --- | --- | --- | --- | --- | --- | --- |
`

// stateDiagram draws the transitions that change the state. FAILED connects to almost
// every state, so it gets a separate diagram to keep the main one readable.
func stateDiagram() string {
	type edge struct{ from, to messages.State }
	var edges []edge
	names := map[edge][]string{}
	for _, tr := range transitions {
		for _, from := range tr.From {
			e := edge{from, tr.To}
			if from != tr.To && !slices.Contains(edges, e) {
				edges = append(edges, e)
			}
			names[e] = append(names[e], tr.Name)
		}
	}
	var normal, failures strings.Builder
	for _, e := range edges {
		b := &normal
		if e.from == sFailed || e.to == sFailed {
			b = &failures
		}
		fmt.Fprintf(b, "    %s --> %s: %s\n", e.from, e.to, strings.Join(names[e], "<br>"))
	}
	const begin, end = "```mermaid\nstateDiagram-v2\n", "```\n"
	return begin + "    [*] --> UNKNOWN\n" + normal.String() + end +
		"\nFailures and retries:\n\n" + begin + "    direction LR\n" + failures.String() + end
}

func joinWithCommas[T fmt.Stringer](items []T) string {
	out := make([]string, len(items))
	for i, v := range items {
		out[i] = v.String()
	}
	return strings.Join(out, ", ")
}
