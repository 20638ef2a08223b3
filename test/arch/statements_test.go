package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// The statement before the condition of an if or a switch must produce something that the condition tests. A
// reader overlooks any other statement there.
func TestNoStatementIsPackedIntoAnUnrelatedCondition(t *testing.T) {
	t.Parallel()
	for name, source := range readFiles(t, ".go") {
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, name, source, parser.SkipObjectResolution)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			if isPacked(node) {
				t.Errorf("%s: the condition does not test the statement before it; give that statement its own line",
					fset.Position(node.Pos()))
			}
		}
	}
}

func TestPackedStatementsAreRecognized(t *testing.T) {
	for code, want := range map[string]bool{
		`if d.streams = nil; id.last == d {}`:      true,
		`if s.count++; p.damaged {}`:               true,
		`if flush(); failed {}`:                    true,
		`if n := size(); other > 0 { use(n) }`:     true,
		`switch seen[k] = true; { case isNew: }`:   true,
		`if v, ok := m[k]; ok { use(v) }`:          false,
		`if s.count++; s.count > 3 {}`:             false,
		`if s.last = read(); s.last.Err != nil {}`: false,
		`switch n := size(); { case n > 0: }`:      false,
		`switch k := kind(); k { case 1: }`:        false,
	} {
		e, err := parser.ParseExpr("func() {" + code + "}")
		require.NoError(t, err)
		require.Equal(t, want, isPacked(e.(*ast.FuncLit).Body.List[0]), code)
	}
}

// isPacked reports whether node is an if or a switch with a statement whose results none of its conditions mention.
func isPacked(node ast.Node) bool {
	var init ast.Stmt
	var conditions, results []ast.Expr
	switch n := node.(type) {
	case *ast.IfStmt:
		init = n.Init
		conditions = []ast.Expr{n.Cond}
	case *ast.SwitchStmt:
		init = n.Init
		if n.Tag != nil {
			conditions = append(conditions, n.Tag)
		}
		for _, clause := range n.Body.List {
			conditions = append(conditions, clause.(*ast.CaseClause).List...)
		}
	}
	switch s := init.(type) {
	case nil:
		return false
	case *ast.AssignStmt:
		results = s.Lhs
	case *ast.IncDecStmt:
		results = []ast.Expr{s.X}
	}
	for _, condition := range conditions {
		for part := range ast.Preorder(condition) {
			e, ok := part.(ast.Expr)
			isSame := func(r ast.Expr) bool { return types.ExprString(r) == types.ExprString(e) }
			if ok && slices.ContainsFunc(results, isSame) {
				return false
			}
		}
	}
	return true
}
