package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The public API consists of the client's packages, and of every package that a public declaration names.
func TestPublicAPINamesNoInternalPackage(t *testing.T) {
	byPath := map[string]listed{}
	var public []string
	for _, p := range packages(t) {
		byPath[p.ImportPath] = p
		if within(p.path(), "client") {
			public = append(public, p.ImportPath)
		}
	}
	for i := 0; i < len(public); i++ {
		p := byPath[public[i]]
		for _, name := range p.GoFiles {
			for _, named := range importsOfExports(t, filepath.Join(p.Dir, name)) {
				switch {
				case strings.Contains(named, "/internal/"):
					t.Errorf("%s/%s exports something from %s, which other modules cannot import",
						p.path(), name, named)
				case strings.HasPrefix(named, module) && !slices.Contains(public, named):
					public = append(public, named)
				}
			}
		}
	}
	require.Contains(t, public, module+"fsm/protection", "the search must follow the client's types")
}

// importsOfExports returns the packages that a file's exported types, fields, values and signatures name.
func importsOfExports(t *testing.T, name string) (named []string) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
	require.NoError(t, err)
	imports := map[string]string{}
	for _, spec := range file.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		if spec.Name != nil {
			imports[spec.Name.Name] = imported
		} else {
			imports[path.Base(imported)] = imported
		}
	}
	ast.FileExports(file)
	ast.Inspect(file, func(n ast.Node) bool {
		if selector, ok := n.(*ast.SelectorExpr); ok {
			if pkg, ok := selector.X.(*ast.Ident); ok && imports[pkg.Name] != "" {
				named = append(named, imports[pkg.Name])
			}
		}
		_, isBody := n.(*ast.BlockStmt)
		return !isBody
	})
	return named
}

func TestAnotherModuleCanUseTheClient(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs the compiler")
	}
	root, err := filepath.Abs("../..")
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/outside")))
	// With this module's requirements, the module cache has everything that the build needs.
	for _, name := range []string{"go.mod", "go.sum"} {
		content, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
	}
	for _, args := range [][]string{
		{"mod", "edit", "-module=example.com/outside", "-require=kagami@v0.0.0", "-replace=kagami=" + root},
		{"build", "."},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = dir
		cmd.Env = append(cmd.Environ(), "GOPROXY=off", "GOWORK=off")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
}
