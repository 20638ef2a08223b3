// Package manual serves the documentation as HTML, under the paths and anchors that it has in the repository. A path
// that a message names, such as docs/how-to/failover.md#flink-and-spark, is therefore an address on the admin server.
//
// The pages have no scripts and no inline styles, which the admin server's security policy forbids. All their links are
// relative, so that they work behind a reverse proxy.
package manual

import (
	"bytes"
	"cmp"
	"fmt"
	"html"
	"io/fs"
	"net/http"
	"path"
	"regexp"
	"strings"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/text"
)

const (
	index    = "README.md"
	notFound = "# Page not found\n\nThis version of Kagami has no such page. " +
		"Choose *All pages* to see those that it has.\n"
)

// frame takes the title, the relative path of the console, the links to the sections, and the content.
const frame = `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>%[1]s · Kagami</title>
<link rel="icon" href="%[2]sconsole/icon.svg">
<link rel="stylesheet" href="%[2]sconsole/console.css">
</head>
<body>
<div id="app">
<aside>
<a class="brand" href="%[2]s"><img src="%[2]sconsole/icon.svg" alt="" width="28" height="28">Kagami</a>
<nav><a href="%[2]s">Console</a><a href="%[2]sdocs/">All pages</a></nav>
<nav class="sections" aria-label="On this page">%[3]s</nav>
</aside>
<main><article>
%[4]s</article></main>
</div>
</body>
</html>
`

// Handler serves the Markdown files in pages below /docs/, and README.md as /docs/ itself. Any other path gets a page
// with the status 404.
func Handler(pages fs.FS) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := cmp.Or(strings.TrimPrefix(r.URL.Path, "/docs/"), index)
		status := http.StatusOK
		source, err := fs.ReadFile(pages, name)
		if err != nil {
			status = http.StatusNotFound
			source = []byte(notFound)
		}
		page, err := render(name, source)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.WriteHeader(status)
		_, _ = page.WriteTo(w) // an error means that the reader has left
	})
}

// render returns the HTML of the page with the given path below docs/. It omits any HTML in source.
func render(name string, source []byte) (*bytes.Buffer, error) {
	tables := extension.NewTable(extension.WithTableCellAlignMethod(extension.TableCellAlignAttribute))
	markdown := goldmark.New(goldmark.WithExtensions(tables))
	document := markdown.Parser().Parse(text.NewReader(source))
	title, sections := addAnchors(document, source)
	unlinkOtherFiles(document, source, path.Dir(name))
	var content, page bytes.Buffer
	if err := markdown.Renderer().Render(&content, source, document); err != nil {
		return nil, fmt.Errorf("render the page: %w", err)
	}
	console := strings.Repeat("../", 1+strings.Count(name, "/"))
	fmt.Fprintf(&page, frame, html.EscapeString(title), console, sections, &content)
	return &page, nil
}

var punctuation = regexp.MustCompile(`[^\pL\pN_ -]`)

// addAnchors gives each heading the anchor that it has on GitHub. It returns the first heading, and HTML links to those
// of the second level.
func addAnchors(document ast.Node, source []byte) (title, sections string) {
	var links strings.Builder
	uses := map[string]int{}
	for _, heading := range descendants[*ast.Heading](document) {
		words := plainText(heading, source)
		anchor := strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(words), ""), " ", "-")
		uses[anchor]++
		if uses[anchor] > 1 {
			anchor = fmt.Sprintf("%s-%d", anchor, uses[anchor]-1)
		}
		heading.SetAttributeString("id", []byte(anchor))
		title = cmp.Or(title, words)
		if heading.Level == 2 {
			fmt.Fprintf(&links, `<a href="#%s">%s</a>`, anchor, html.EscapeString(words))
		}
	}
	return title, links.String()
}

// unlinkOtherFiles replaces each link to a file outside docs/, which the binary lacks, with its text and the place of
// that file. dir is the page's directory below docs/.
func unlinkOtherFiles(document ast.Node, source []byte, dir string) {
	for _, link := range descendants[*ast.Link](document) {
		file, outside := strings.CutPrefix(path.Join(dir, string(link.Destination)), "../")
		if !outside {
			continue
		}
		place := " (" + file + " in the repository)"
		if plainText(link, source) == file {
			place = " (in the repository)"
		}
		parent := link.Parent()
		for link.HasChildren() {
			parent.InsertBefore(parent, link, link.FirstChild())
		}
		parent.ReplaceChild(parent, link, ast.NewString([]byte(place)))
	}
}

func plainText(n ast.Node, source []byte) string {
	var b strings.Builder
	for _, t := range descendants[*ast.Text](n) {
		b.Write(t.Value(source))
	}
	return b.String()
}

// descendants returns the nodes of one type below n, in the order of the text.
func descendants[T ast.Node](n ast.Node) (found []T) {
	for child := n.FirstChild(); child != nil; child = child.NextSibling() {
		if match, ok := child.(T); ok {
			found = append(found, match)
		}
		found = append(found, descendants[T](child)...)
	}
	return found
}
