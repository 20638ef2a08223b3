package arch

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// listed holds the fields of `go list -json` output that these tests use.
type listed struct {
	ImportPath string
	Dir        string
	Doc        string
	Name       string
	Imports    []string
	Deps       []string // direct and indirect imports
	GoFiles    []string
}

const module = "kagami/"

func (l listed) path() string { return strings.TrimPrefix(l.ImportPath, module) }

var listPackages = sync.OnceValues(func() ([]byte, error) {
	return exec.Command("go", "list", "-json=ImportPath,Dir,Doc,Name,Imports,Deps,GoFiles", "kagami/...").Output()
})

func packages(t *testing.T) (all []listed) {
	t.Helper()
	out, err := listPackages()
	require.NoError(t, err)
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p listed
		require.NoError(t, decoder.Decode(&p))
		all = append(all, p)
	}
	require.Greater(t, len(all), 10)
	return all
}

func TestPackageComments(t *testing.T) {
	for _, p := range packages(t) {
		if len(p.GoFiles) == 0 {
			continue
		}
		want := "Package " + p.Name + " "
		if p.Name == "main" {
			want = "Command " + filepath.Base(p.Dir) + " "
		}
		if !strings.HasPrefix(p.Doc, want) {
			t.Errorf("%s: package comment starts %q, want %q", p.ImportPath, firstWords(p.Doc), want)
		}
	}
}

func firstWords(s string) string {
	if len(s) > 40 {
		return s[:40] + "..."
	}
	return s
}

func TestHandWrittenFilesHaveAtMost1000Lines(t *testing.T) {
	for _, p := range packages(t) {
		for _, f := range p.GoFiles {
			b, err := os.ReadFile(filepath.Join(p.Dir, f))
			if err != nil {
				t.Fatal(err)
			}
			if generated(f, b) {
				continue
			}
			if n := strings.Count(string(b), "\n"); n > 1000 {
				t.Errorf("%s/%s has %d lines, at most 1,000", p.ImportPath, f, n)
			}
		}
	}
}

// A type with many methods shares its state among too many concerns. The methods of an embedded type
// count only for that type, because they cannot reach the outer one's state.
func TestCoreTypesDeclareAtMost70Methods(t *testing.T) {
	for _, p := range packages(t) {
		if !within(p.path(), "actors/controller cluster/replica fetch persistence") {
			continue
		}
		methods := map[string]int{}
		for _, f := range p.GoFiles {
			file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, f), nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			for _, d := range file.Decls {
				if fn, ok := d.(*ast.FuncDecl); ok && fn.Recv != nil {
					methods[strings.TrimPrefix(types.ExprString(fn.Recv.List[0].Type), "*")]++
				}
			}
		}
		for name, n := range methods {
			if n > 70 {
				t.Errorf("%s.%s has %d methods, at most 70; move some of its state to a type of its own",
					p.path(), name, n)
			}
		}
	}
}

func generated(name string, b []byte) bool {
	return strings.HasPrefix(name, "zz_") || strings.HasSuffix(name, ".pb.go") ||
		strings.Contains(string(b[:min(len(b), 400)]), "Code generated ")
}

// State machines are single-threaded, and an actor accesses its state only in Receive, so neither has a mutex. Workers
// that share state outside an actor use a plain one.
func TestNoMutexInActorsOrStateMachines(t *testing.T) {
	for _, p := range packages(t) {
		if !within(p.path(), "actors fsm") || isTestSupport(p.path()) {
			continue
		}
		isActor := map[string]bool{}
		hasMutex := map[string]bool{}
		for _, f := range p.GoFiles {
			file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, f), nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			for _, decl := range file.Decls {
				if within(p.path(), "fsm") && usesMutex(decl) {
					t.Errorf("%s/%s uses a mutex", p.ImportPath, f)
				}
			}
			ast.Inspect(file, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.TypeSpec:
					hasMutex[n.Name.Name] = usesMutex(n)
				case *ast.FuncDecl:
					if n.Recv != nil && n.Name.Name == "Receive" {
						isActor[strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*")] = true
					}
				}
				return true
			})
		}
		for name := range isActor {
			if hasMutex[name] {
				t.Errorf("the actor %s.%s has a mutex", p.ImportPath, name)
			}
		}
	}
}

func usesMutex(node ast.Node) (found bool) {
	ast.Inspect(node, func(n ast.Node) bool {
		if sel, ok := n.(*ast.SelectorExpr); ok && types.ExprString(sel.X) == "sync" &&
			strings.Contains(sel.Sel.Name, "Mutex") {
			found = true
		}
		return !found
	})
	return found
}

func TestAPIHandlersDocumentTheirVersions(t *testing.T) {
	files, err := filepath.Glob("../../broker/[0-9]*_*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if strings.HasSuffix(f, "_test.go") {
			continue
		}
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		head := string(b[:min(len(b), 1500)])
		if !strings.Contains(strings.ToLower(head), "version") {
			t.Errorf("%s: the opening comment does not say which versions are served", f)
		}
	}
}
