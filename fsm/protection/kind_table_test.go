package protection

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/constant"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const thisPackage = "kagami/fsm/protection"

// kindReaders has the files that may convert a string to a Kind, because they read back a kind that a node has
// reported.
var kindReaders = []string{"actors/mirror/known_risks.go", "cmd/cli/apply.go"}

func TestEveryRowOfTheTableIsComplete(t *testing.T) {
	seen := map[Kind]bool{}
	for _, row := range kindTable {
		require.False(t, seen[row.kind], "%q has two rows", row.kind)
		seen[row.kind] = true
		require.Contains(t, Checks(), row.check, row.kind)
		require.NotZero(t, row.severity, row.kind)
		require.Regexp(t, "^[A-Z`[][^|]+\\.$", row.meaning,
			"the meaning of %q must be full sentences that fit in a table", row.kind)
		require.False(t, row.waivable && row.severity == note, "%q is a note, which needs no waiver", row.kind)
		require.False(t, row.waivable && row.kind.has(notCopied|cause), "a waiver of %q would make the window untrue",
			row.kind)
		require.False(t, row.kind.has(informs) && row.severity != note, "%q reports no problem, so it must be a note",
			row.kind)
	}
}

func TestProductBuildsOnlyFindingsThatAgreeWithTheTable(t *testing.T) {
	packages, checker := listPackages(t)
	var checked []string
	for _, p := range packages {
		uses := p.ImportPath == thisPackage || slices.Contains(p.Deps, thisPackage)
		if !uses || strings.HasPrefix(p.ImportPath, "kagami/test/") {
			continue
		}
		sources := map[string][]byte{}
		for _, name := range p.GoFiles {
			text, err := os.ReadFile(filepath.Join(p.Dir, name))
			require.NoError(t, err)
			sources[strings.TrimPrefix(p.ImportPath, "kagami/")+"/"+name] = text
		}
		for _, violation := range checker.violations(t, p.ImportPath, sources) {
			t.Error(violation)
		}
		checked = append(checked, p.ImportPath)
	}
	require.Subset(t, checked, []string{thisPackage, "kagami/actors/target", "kagami/fsm/source", "kagami/cmd/cli"})
}

func TestDisagreementsWithTheTableAreRecognized(t *testing.T) {
	_, checker := listPackages(t)
	for code, want := range map[string]string{
		`const k p.Kind = "new"`:                                   "has no row",
		`const k = "new"; _ = p.Finding{Kind: k}`:                  "has no row",
		`func(p.Kind) {}("new")`:                                   "has no row",
		`_ = p.Kind("acl-" + name)`:                                "is computed",
		`_ = kind + "-denied"`:                                     "is computed",
		`kind += p.KindDenied`:                                     "is computed",
		`_ = p.Finding{Kind: p.KindChain, Risk: true}`:             "is always a note",
		`_ = []p.Finding{{Kind: p.KindTargetUsers}}`:               "is always a risk",
		`_ = p.Finding{Kind: p.KindTargetUsers, Risk: name == ""}`: "is always a risk",
		`_ = p.Finding{Kind: kind, Risk: true}`:                    "must take Risk from",
		`_ = p.Finding{Kind: kind, Risk: kind.CanBeRisk()}`:        "",
		`_ = p.Finding{Kind: p.KindTargetUsers, Risk: true}`:       "",
		`_ = p.Finding{Kind: p.KindLiveGroup, Risk: name == ""}`:   "",
	} {
		t.Run(code, func(t *testing.T) {
			source := fmt.Appendf(nil, "package x\nimport p %q\nfunc f(kind p.Kind, name string) { %s }",
				thisPackage, code)
			found := strings.Join(checker.violations(t, "x", map[string][]byte{"x.go": source}), "\n")
			if want == "" {
				require.Empty(t, found)
			} else {
				require.Contains(t, found, want)
			}
		})
	}
}

// listedPackage has the fields of "go list -json" that these tests use.
type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles, Deps           []string
}

// listPackages returns the packages of the kagami binary, and a checker that can import them.
func listPackages(t *testing.T) (packages []listedPackage, _ sourceChecker) {
	t.Helper()
	// With the tag of "make test", the packages are not compiled a second time.
	cmd := exec.CommandContext(t.Context(), "go", "list", "-tags=synctests", "-deps", "-export",
		"-json=ImportPath,Dir,Export,GoFiles,Deps", "kagami/cmd/...")
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	require.NoError(t, err)
	exports := map[string]string{}
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var p listedPackage
		require.NoError(t, decoder.Decode(&p))
		packages = append(packages, p)
		exports[p.ImportPath] = p.Export
	}
	files := token.NewFileSet()
	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	return packages, sourceChecker{files: files, imports: importer.ForCompiler(files, "gc", open)}
}

// sourceChecker compares source code with kindTable. It needs the types, because any untyped string can become a Kind.
type sourceChecker struct {
	files   *token.FileSet
	imports types.Importer
}

// violations returns the places in a package that contradict the table. sources has its files by their path in the
// repository.
func (c sourceChecker) violations(t *testing.T, path string, sources map[string][]byte) (found []string) {
	t.Helper()
	var files []*ast.File
	for name, text := range sources {
		file, err := parser.ParseFile(c.files, name, text, parser.SkipObjectResolution)
		require.NoError(t, err)
		files = append(files, file)
	}
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}
	config := types.Config{Importer: c.imports}
	_, err := config.Check(path, c.files, files, info)
	require.NoError(t, err)
	for _, file := range files {
		isReader := slices.Contains(kindReaders, c.files.Position(file.Pos()).Filename)
		for node := range ast.Preorder(file) {
			if problem := judge(info, node, isReader); problem != "" {
				found = append(found, fmt.Sprintf("%s: %s", c.files.Position(node.Pos()), problem))
			}
		}
	}
	return found
}

// judge says how a node contradicts the table, or returns "".
func judge(info *types.Info, node ast.Node, isReader bool) string {
	const computed = "a kind is computed; declare a constant for it, and add a row to kindTable"
	if e, ok := node.(ast.Expr); ok && hasType(info, e, "Kind") && info.Types[e].Value != nil {
		if kind := Kind(constant.StringVal(info.Types[e].Value)); kind.Check() == CheckOther {
			return fmt.Sprintf("the kind %q has no row in kindTable", kind)
		}
		return ""
	}
	switch n := node.(type) {
	case *ast.CallExpr:
		if isConversion(info, n) && hasType(info, n, "Kind") && !isReader {
			return computed
		}
	case *ast.BinaryExpr:
		if hasType(info, n, "Kind") {
			return computed
		}
	case *ast.AssignStmt:
		if n.Tok == token.ADD_ASSIGN && hasType(info, n.Lhs[0], "Kind") {
			return computed
		}
	case *ast.CompositeLit:
		if hasType(info, n, "Finding") {
			return judgeSeverity(info, n)
		}
	}
	return ""
}

// judgeSeverity compares the field Risk of a Finding literal with the severity of its kind.
func judgeSeverity(info *types.Info, finding *ast.CompositeLit) string {
	var kind ast.Expr
	isRisk := "false"
	for _, element := range finding.Elts {
		field := element.(*ast.KeyValueExpr)
		switch types.ExprString(field.Key) {
		case "Kind":
			kind = field.Value
		case "Risk":
			isRisk = types.ExprString(field.Value)
		}
	}
	if kind == nil || (isConversion(info, kind) && info.Types[kind].Value == nil) {
		return ""
	}
	name := types.ExprString(kind)
	value := info.Types[kind].Value
	if isRisk == name+".CanBeRisk()" || isRisk == strings.TrimSuffix(name, "Kind")+"Risk" {
		return ""
	}
	if value == nil {
		return "a finding whose kind is a variable must take Risk from Kind.CanBeRisk, " +
			"or from the finding that it copies"
	}
	want := Kind(constant.StringVal(value)).info().severity
	if (want == risk && isRisk != "true") || (want == note && isRisk != "false") {
		return fmt.Sprintf("%s is always a %s in kindTable, but Risk is %s", value, want, isRisk)
	}
	return ""
}

func hasType(info *types.Info, e ast.Expr, name string) bool {
	typ := info.Types[e].Type
	return typ != nil && strings.TrimPrefix(types.Unalias(typ).String(), "*") == thisPackage+"."+name
}

func isConversion(info *types.Info, e ast.Expr) bool {
	call, ok := e.(*ast.CallExpr)
	return ok && info.Types[call.Fun].IsType()
}
