package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

var clientsPage = filepath.Join("..", "..", "docs", "reference", "clients.md")

// clientsHead is the introduction of docs/reference/clients.md, which TestClientMatrix generates.
const clientsHead = `# Client compatibility

<!-- Generated. Run: KAGAMI_CLIENTS_WRITE=1 go test -tags integration ./test/e2e -run TestClientMatrix -->

The clients below run unmodified against Kagami. The integration test TestClientMatrix generates this table and fails if
its results change. It reads produced records back with both franz-go and kcat, and checks their partitions, offsets and
order.

Each feature is tested as follows:

- **produce**: The client writes 20 records with keys and headers in each compression codec that it supports.
- **idempotent produce**: A proxy drops Produce responses after the records are stored. The client's retries must not
  duplicate or reorder records.
- **transactions**: The client commits and aborts transactions, commits offsets within them, and is fenced by a second
  producer. The proxy drops one response of each type that the client retries.
- **group**: Two members join and leave while records arrive. The group must consume and commit every record.
- **admin**: The client creates, alters, describes and deletes topics, configs, records, offsets and groups. A second
  client verifies the results.
- **client quota**: The client exceeds its produce and fetch quotas. Its metrics must show throttling, and its
  throughput must stay below twice the quota.
- **kafka-...**: The command-line tool from that Kafka release must produce correct results and log no warnings.

"Not offered" means that the client lacks the feature.

TestClientsReadEveryLogShape checks that each client reads the same records from Kagami as from Kafka, in logs with
compaction gaps, empty batches, aborted transactions, failover markers, and a log start inside a batch.
segmentio/kafka-go does not filter out aborted records or control records on either cluster.

`

const clientsTable = "| Client | Version | Feature | Result |\n| --- | --- | --- | --- |\n"

// clientRow is one row of the compatibility table.
type clientRow struct{ client, version, feature, result string }

func (r clientRow) String() string {
	return fmt.Sprintf("| %s | %s | %s | %s |", r.client, r.version, r.feature, r.result)
}

// clientReport collects the results of a run.
type clientReport struct {
	mu   sync.Mutex
	rows map[string][]clientRow // keyed by client and version
	keys []string               // the keys of the rows map, in the order in which the table lists the clients
}

func newClientReport() *clientReport { return &clientReport{rows: map[string][]clientRow{}} }

// reserveRows reserves a place in the table for a client's rows, which fixes the order of the
// clients.
func (r *clientReport) reserveRows(client, version string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.keys = append(r.keys, client+" "+version)
}

// add records all rows of one client.
func (r *clientReport) add(rows []clientRow) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rows[rows[0].client+" "+rows[0].version] = rows
}

// complete reports whether every client passed to reserveRows has results.
func (r *clientReport) complete() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.rows) == len(r.keys)
}

// allRows returns all rows in table order.
func (r *clientReport) allRows() []clientRow {
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []clientRow
	for _, key := range r.keys {
		out = append(out, r.rows[key]...)
	}
	return out
}

// parseClients parses the compatibility table in the generated Markdown page.
func parseClients(page string) []clientRow {
	_, table, _ := strings.Cut(page, clientsTable)
	var rows []clientRow
	for line := range strings.Lines(table) {
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		if len(cells) != 4 {
			break
		}
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		rows = append(rows, clientRow{cells[0], cells[1], cells[2], cells[3]})
	}
	return rows
}

// The headings of the sections that TestClientsCrossTheOffsetJump and TestRunningClientsSwitchToKagami generate, in
// order.
const (
	jumpHeading   = "\n## Crossing the offset jump\n"
	switchHeading = "\n## Switching running clients\n"
)

// clientsPageMu keeps parallel tests from writing their sections at once.
var clientsPageMu sync.Mutex

// readClientsPage returns the page before jumpHeading, before switchHeading, and the rest.
func readClientsPage(t *testing.T) (sections [3]string) {
	t.Helper()
	b, err := os.ReadFile(clientsPage)
	require.NoError(t, err)
	before, _, _ := strings.Cut(string(b), switchHeading)
	features, _, _ := strings.Cut(before, jumpHeading)
	return [3]string{features, before[len(features):], string(b[len(before):])}
}

// checkClientsSection compares a result of readClientsPage with text. If KAGAMI_CLIENTS_WRITE is set, it rewrites that
// section instead.
func checkClientsSection(t *testing.T, index int, text string) {
	t.Helper()
	clientsPageMu.Lock()
	defer clientsPageMu.Unlock()
	sections := readClientsPage(t)
	if os.Getenv("KAGAMI_CLIENTS_WRITE") != "" {
		sections[index] = text
		require.NoError(t, os.WriteFile(clientsPage, []byte(strings.Join(sections[:], "")), 0o644))
		return
	}
	// The version of kcat depends on the machine, and the number of duplicates, if there are any, on timing.
	varying := regexp.MustCompile(`(\| kcat \|)[^|]+|(duplicates: )[1-9]\d*`)
	require.Equal(t, varying.ReplaceAllString(sections[index], "$1$2"), varying.ReplaceAllString(text, "$1$2"),
		"%s: write it with KAGAMI_CLIENTS_WRITE=1", clientsPage)
}

// hasUnpinnedVersion reports whether a client's version depends on the machine instead of being pinned.
func hasUnpinnedVersion(client string) bool { return client == "kcat" }

// diffClientRows lists the differences between the published compatibility table and the results
// of this run. For an incomplete run, it ignores the clients that were skipped.
func diffClientRows(page, seen []clientRow, complete bool) []string {
	same := func(rows []clientRow) []string {
		var out []string
		for _, r := range rows {
			if hasUnpinnedVersion(r.client) {
				r.version = "*"
			}
			out = append(out, r.String())
		}
		return out
	}
	did := map[string]bool{}
	for _, r := range same(seen) {
		cells := strings.Split(r, "|")
		did[cells[1]+cells[2]] = true
	}
	var out []string
	have := same(seen)
	want := same(page)
	for _, r := range have {
		if !slices.Contains(want, r) {
			out = append(out, "missing from the page: "+r)
		}
	}
	for _, r := range want {
		cells := strings.Split(r, "|")
		if !slices.Contains(have, r) && (complete || did[cells[1]+cells[2]]) {
			out = append(out, "missing from the results: "+r)
		}
	}
	return out
}

// checkPage compares the published compatibility page with the results of this run. If
// KAGAMI_CLIENTS_WRITE is set, it rewrites the page instead.
func (r *clientReport) checkPage(t *testing.T, complete bool) {
	t.Helper()
	seen := r.allRows()
	complete = complete && r.complete()
	if os.Getenv("KAGAMI_CLIENTS_WRITE") != "" {
		require.True(t, complete, "writing the page requires results from all clients")
		var out strings.Builder
		out.WriteString(clientsHead + clientsTable)
		for _, row := range seen {
			fmt.Fprintln(&out, row)
		}
		checkClientsSection(t, 0, out.String())
		return
	}
	b, err := os.ReadFile(clientsPage)
	require.NoError(t, err)
	require.True(t, strings.HasPrefix(string(b), clientsHead+clientsTable),
		"the introduction of %s is out of date: regenerate it with KAGAMI_CLIENTS_WRITE=1", clientsPage)
	require.Empty(t, diffClientRows(parseClients(string(b)), seen, complete),
		"%s: write it with KAGAMI_CLIENTS_WRITE=1", clientsPage)
}

func TestClientReportDetectsStalePage(t *testing.T) {
	rows := []clientRow{
		{"sarama", "v1", "produce", "works"}, {"kcat", "1.7.1", "group", "works"},
		{"kcat", "1.7.1", "admin", "not offered"},
	}
	var page strings.Builder
	page.WriteString(clientsHead + clientsTable)
	for _, r := range rows {
		fmt.Fprintln(&page, r)
	}
	parsed := parseClients(page.String())
	require.Equal(t, rows, parsed)
	require.Empty(t, diffClientRows(parsed, rows, true))
	require.Empty(t, diffClientRows(parsed, rows[:1], false), "partial run")
	require.Len(t, diffClientRows(parsed, rows[:1], true), 2)
	require.Len(t, diffClientRows(parsed, rows[:2], false), 1, "kcat's admin wasn't run")
	newer := slices.Clone(rows)
	newer[1].version, newer[2].version = "1.8", "1.8"
	require.Empty(t, diffClientRows(parsed, newer, true), "the version of kcat is ignored")
	newer[0].version = "v2"
	require.Len(t, diffClientRows(parsed, newer, true), 2)
	newer[0] = clientRow{"sarama", "v1", "produce", "not offered"}
	require.Len(t, diffClientRows(parsed, newer, true), 2)
}
