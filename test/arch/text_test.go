package arch

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var repository = os.DirFS("../..")

// readFiles returns the contents of the repository's files that have one of the suffixes, by path.
func readFiles(t *testing.T, suffixes ...string) map[string]string {
	t.Helper()
	files := map[string]string{}
	require.NoError(t, fs.WalkDir(repository, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
		case d.IsDir() && slices.Contains([]string{".git", ".cache", "bin", "data", "dist", "node_modules"}, d.Name()):
			return fs.SkipDir
		case d.IsDir() && d.Name() == "target" && strings.HasPrefix(name, "test/"): // Maven's output
			return fs.SkipDir
		case slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(name, s) }):
			var b []byte
			b, err = fs.ReadFile(repository, name)
			files[name] = string(b)
		}
		return err
	}))
	require.NotEmpty(t, files)
	return files
}

func TestDocumentationLinksResolve(t *testing.T) {
	pages := readFiles(t, ".md")
	link := regexp.MustCompile(`\]\(([^):#]*)(?:#([^)]+))?\)`)
	for name, text := range pages {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			target := name
			if m[1] != "" {
				target = path.Join(path.Dir(name), m[1])
			}
			if _, err := fs.Stat(repository, target); err != nil || (m[2] != "" && !hasAnchor(pages[target], m[2])) {
				t.Errorf("%s: broken link %s", name, m[0][1:])
			}
		}
	}
}

// hasAnchor reports whether a page has a heading with that anchor, as GitHub derives it.
func hasAnchor(page, anchor string) bool {
	punctuation := regexp.MustCompile(`[^\w -]`)
	for line := range strings.Lines(strings.ToLower(page)) {
		if line[0] == '#' &&
			strings.ReplaceAll(strings.TrimSpace(punctuation.ReplaceAllString(line, "")), " ", "-") == anchor {
			return true
		}
	}
	return false
}

func TestDocumentationNamesExistingTests(t *testing.T) {
	tests := map[string]bool{}
	declaration := regexp.MustCompile(`\nfunc (Test\w+)`)
	mention := regexp.MustCompile(`\bTest[A-Z]\w+`)
	for _, text := range readFiles(t, "_test.go") {
		for _, m := range declaration.FindAllStringSubmatch(text, -1) {
			tests[m[1]] = true
		}
	}
	for name, text := range readFiles(t, ".md") {
		for _, test := range mention.FindAllString(text, -1) {
			if !tests[test] {
				t.Errorf("%s mentions %s, which does not exist", name, test)
			}
		}
	}
}

func TestCodeCitesOnlyPagesOfThisRepository(t *testing.T) {
	var known []string
	for name := range readFiles(t, ".md") {
		known = append(known, path.Base(name))
	}
	page := regexp.MustCompile(`[\w-]+\.md\b`)
	for name, text := range readFiles(t, ".go", ".json", ".proto", ".txt") {
		if !strings.Contains(text, ".md") {
			continue
		}
		for _, cited := range page.FindAllString(text, -1) {
			if !slices.Contains(known, cited) {
				t.Errorf("%s cites %s, which does not exist", name, cited)
			}
		}
	}
}

func TestLogFieldKeysAreSnakeCase(t *testing.T) {
	field := regexp.MustCompile(`zap\.[A-Z]\w*\("([^"]*)",`)
	snakeCase := regexp.MustCompile(`^[a-z][a-z0-9_]*$`)
	for name, text := range readFiles(t, ".go") {
		for _, m := range field.FindAllStringSubmatch(text, -1) {
			if !snakeCase.MatchString(m[1]) {
				t.Errorf("%s: log field key %q is not snake_case", name, m[1])
			}
		}
	}
}

func TestMessagesHaveRealPlurals(t *testing.T) {
	bracketed := regexp.MustCompile(`^[^"]*("[^"]*"[^"]*)*"[^"]*\w\(e?s\)`) // within quotes
	// KIP-1279 and Apache Kafka dictate these texts of the kafka-* tools.
	dictated := regexp.MustCompile(`:= "topic\(s\)"|--topics must be specified|the whole \.log file`)
	for name, text := range readFiles(t, ".go", ".yml") {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		for line := range strings.Lines(text) {
			if !strings.Contains(line, "(s)") && !strings.Contains(line, "(es)") {
				continue
			}
			if bracketed.MatchString(strings.ReplaceAll(line, "len(s)", "")) && !dictated.MatchString(line) {
				t.Errorf("%s: use internal/plural in %s", name, strings.TrimSpace(line))
			}
		}
	}
}

func TestAlertsHaveRunbooksTestsAndExistingMetrics(t *testing.T) {
	files := readFiles(t, ".md", ".yml")
	alerts := strings.Split(files["deploy/prometheus/alerts.yml"], "- alert: ")[1:]
	require.NotEmpty(t, alerts)
	runbook := regexp.MustCompile(`runbook_url: (\S+)#(\S+)`)
	metric := regexp.MustCompile(`\b(kagami|kafka)_\w+`)
	for _, alert := range alerts {
		name, _, _ := strings.Cut(alert, "\n")
		if m := runbook.FindStringSubmatch(alert); m == nil || !hasAnchor(files[m[1]], m[2]) {
			t.Errorf("%s: runbook_url is missing or broken", name)
		}
		if !strings.Contains(files["deploy/prometheus/alerts_test.yml"], "alertname: "+name+"\n") {
			t.Errorf("%s has no unit test", name)
		}
		for _, m := range metric.FindAllString(alert, -1) {
			if !strings.Contains(files["docs/reference/metrics.md"], "| `"+m+"` |") {
				t.Errorf("%s uses the unknown metric %s", name, m)
			}
		}
	}
}
