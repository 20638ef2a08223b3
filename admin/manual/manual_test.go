package manual

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"kagami/docs"
)

func get(pages fs.FS, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	Handler(pages).ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w
}

// site holds the responses for the real documentation by path.
type site map[string]*httptest.ResponseRecorder

func (s site) opens(path, anchor string) bool {
	if s[path] == nil {
		s[path] = get(docs.Files, path)
	}
	return s[path].Code == http.StatusOK &&
		(anchor == "" || strings.Contains(s[path].Body.String(), ` id="`+anchor+`"`))
}

// eachFile visits the files below some space-separated directories of the repository, except those of tests.
func eachFile(t *testing.T, dirs string, visit func(name, content string)) {
	t.Helper()
	repository := os.DirFS("../..")
	for dir := range strings.FieldsSeq(dirs) {
		require.NoError(t, fs.WalkDir(repository, dir, func(name string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() || strings.HasSuffix(name, "_test.go") || strings.Contains(name, "/testdata/") {
				return err
			}
			content, err := fs.ReadFile(repository, name)
			visit(name, string(content))
			return err
		}))
	}
}

func TestEveryPageThatTheProductNamesOpens(t *testing.T) {
	s := site{}
	mention := regexp.MustCompile(`(docs/[\w/-]+\.md)(?:#([\w-]+))?`)
	eachFile(t, "actors admin broker client cluster cmd deploy fetch fsm internal messages node persistence",
		func(name, content string) {
			for _, m := range mention.FindAllStringSubmatch(content, -1) {
				if !s.opens("/"+m[1], m[2]) {
					t.Errorf("%s names %s, which does not open", name, m[0])
				}
			}
		})
	require.Contains(t, s, "/docs/how-to/kafka-standby.md")
}

func TestEveryLinkOfEveryPageOpens(t *testing.T) {
	s := site{}
	reference := regexp.MustCompile(` (?:href|src)="([^"]*)"`)
	eachFile(t, "docs", func(name, _ string) {
		if !strings.HasSuffix(name, ".md") {
			return
		}
		require.True(t, s.opens("/"+name, ""), name)
		for _, m := range reference.FindAllStringSubmatch(s["/"+name].Body.String(), -1) {
			to, err := (&url.URL{Path: "/proxy/" + name}).Parse(m[1])
			require.NoError(t, err)
			path, behindProxy := strings.CutPrefix(to.Path, "/proxy")
			ofConsole := path == "/" || strings.HasPrefix(path, "/console/")
			works := behindProxy && (ofConsole || s.opens(path, to.Fragment))
			if !to.IsAbs() && !works {
				t.Errorf("%s links to %s, which does not open", name, m[1])
			}
		}
	})
	require.Contains(t, s, "/docs/")
}

func TestMarkdownIsRendered(t *testing.T) {
	for _, tc := range []struct{ name, source, want string }{
		{"punctuation in a heading", "## A's `min.isr` and __state", `<h2 id="as-minisr-and-__state">`},
		{"repeated heading", "## Steps\n## Steps", `<h2 id="steps-1">`},
		{"title", "# `<b>`\n## Steps", "<title>&lt;b&gt; · Kagami"},
		{
			"link out of the docs", "[the *rules*](../deploy/a.yml).",
			"<p>the <em>rules</em> (deploy/a.yml in the repository).</p>",
		},
		{"link that names its file", "[Makefile](../Makefile)", "<p>Makefile (in the repository)</p>"},
		{"link to another site", "[a](https://example.com/b)", `<a href="https://example.com/b">`},
		{"alignment without a style", "| a |\n| --: |", `<th align="right">`},
		{"HTML", "<script>x</script>", "<article>\n<!-- raw HTML omitted -->\n</article>"},
	} {
		require.Contains(t, get(fstest.MapFS{index: {Data: []byte(tc.source)}}, "/docs/").Body.String(), tc.want,
			tc.name)
	}
}

func TestOnlyPagesAreServed(t *testing.T) {
	for _, path := range []string{"/docs/how-to", "/docs/embed.go", "/docs/%2e%2e/README.md", "/docs/%3Cscript%3E"} {
		w := get(docs.Files, path)
		require.Equal(t, http.StatusNotFound, w.Code, path)
		require.NotContains(t, w.Body.String(), "script", path)
	}
}
