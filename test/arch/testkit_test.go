package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// The ways in which a test can bypass the kit, and what to do instead.
const (
	ownClient  = "makes its own franz-go client; use testkit.Client, NewClient or Options"
	eventually = "uses testify's Eventually; use testkit.Await or Eventually"
	pollLoop   = "polls in its own loop; use testkit.Await, Eventually or Poll"
	pollHelper = "is another general polling helper; call testkit.Await, Eventually or Poll directly"
)

// kitExceptions lists the directories and the functions (file:name) that may bypass the kit.
var kitExceptions = []struct{ where, violation, reason string }{
	{"test/clients/golang", ownClient, "stand-alone programs that run client libraries as applications do"},
	{"test/bench", ownClient, "the kit's frequent metadata refreshes would add to the measured load"},
	{"test/bench", pollLoop, "the pauses bound the error and the cost of a measurement"},
	{"test/kafka/proxy/faulty.go:copyWithFaults", pollLoop, "the pauses slow a connection down"},
	{
		"actors/controller/controller_election_test.go:wait", pollLoop,
		"a fake store that the code under test calls, in simulated time",
	},
	{
		"test/e2e/kubernetes_test.go:watchStatus", pollLoop,
		"samples the status until it is stopped, and waits for no condition",
	},
	{"test/world", pollLoop, "its waits pass virtual time, during which faults end and an operator acts"},
	{"test/chaos/fixture_test.go:poll", pollHelper, "writes to the fault trace, and gives each attempt a deadline"},
	{
		"test/e2e/crash_node_test.go:retry", pollHelper,
		"accepts errors that show that an attempt before a crash took effect",
	},
	{"test/e2e/operator_test.go:watchUntil", pollHelper, "checks each status that it reads, and moves applications"},
	{"test/soak/verify_test.go:retry", pollHelper, "reports progress, and ends the run with a dump of the nodes"},
}

func TestTestsUseTheKit(t *testing.T) {
	used := make([]bool, len(kitExceptions))
	for name, source := range readFiles(t, ".go") {
		dir := path.Dir(name)
		if dir == "test/testkit" || (!strings.HasSuffix(name, "_test.go") && !isTestSupport(dir)) {
			continue
		}
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, name, source, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, decl := range file.Decls {
			function := name
			if f, ok := decl.(*ast.FuncDecl); ok {
				function += ":" + f.Name.Name
			}
			findKitViolations(decl, func(at ast.Node, violation string) {
				for i, e := range kitExceptions {
					if e.violation == violation && (e.where == dir || e.where == function) {
						used[i] = true
						return
					}
				}
				t.Errorf("%s: %s", fset.Position(at.Pos()), violation)
			})
		}
	}
	for i, e := range kitExceptions {
		if !used[i] {
			t.Errorf("remove the unused exception for %s (%s)", e.where, e.reason)
		}
	}
}

func TestKitViolationsAreRecognized(t *testing.T) {
	for _, row := range []struct{ code, want string }{
		{`kgo.NewClient()`, ownClient},
		{`kgo.NewGroupTransactSession(opts...)`, ownClient},
		{`kgo.NewGroupTransactSession(testkit.Options(addr)...)`, ""},
		{`require.EventuallyWithT(t, f, a, b)`, eventually},
		{`for !done() { time.Sleep(d) }`, pollLoop},
		{`for ; ; time.Sleep(d) { if f() == nil { return } }`, pollLoop},
		{`for range 400 { if ok { break }; clock.Sleep(ctx, d) }`, pollLoop},
		{`for range time.Tick(d) { if ok { return } }`, pollLoop},
		{`for { if ok { return }; select { case <-tick.C: case <-ctx.Done(): } }`, pollLoop},
		{`for ctx.Err() == nil { if err := produce(); err != nil { return }; <-tick.C }`, ""},
		{`for i := 0; i < 3; i++ { time.Sleep(d); require.False(t, isolated()) }`, ""},
		{`for { select { case e := <-events: if e.last { return }; case <-time.After(d): t.Fatal() } }`, ""},
		{`wait := func(ok func() bool) { testkit.Eventually(t, ok) }`, pollHelper},
		{
			`wait := func(f func(context.Context) error) { testkit.Poll(ctx, func() error { return f(ctx) }) }`,
			pollHelper,
		},
		{`awaitRow := func(ok func(row) bool) { testkit.Eventually(t, func() bool { return ok(query()) }) }`, ""},
	} {
		expr, err := parser.ParseExpr("func() {" + row.code + "}")
		require.NoError(t, err)
		got := ""
		findKitViolations(expr, func(_ ast.Node, violation string) { got += violation })
		require.Equal(t, row.want, got, row.code)
	}
}

func findKitViolations(root ast.Node, report func(at ast.Node, violation string)) {
	for n := range ast.Preorder(root) {
		switch n := n.(type) {
		case *ast.CallExpr:
			switch name := types.ExprString(n.Fun); {
			case name == "kgo.NewClient", name == "kgo.NewGroupTransactSession" && !calls(n, `^testkit\.Options$`):
				report(n, ownClient)
			case strings.HasPrefix(name, "require.Eventually"), strings.HasPrefix(name, "assert.Eventually"):
				report(n, eventually)
			}
		case *ast.ForStmt, *ast.RangeStmt:
			if pauses(n) && endsOnCondition(n) {
				report(n, pollLoop)
			}
		case *ast.FuncDecl:
			if n.Body != nil && wrapsWait(n.Type, n.Body) {
				report(n, pollHelper)
			}
		case *ast.FuncLit:
			if wrapsWait(n.Type, n.Body) {
				report(n, pollHelper)
			}
		}
	}
}

// compiled has the *regexp.Regexp of each pattern that matches has seen.
var compiled sync.Map

func matches(pattern string, e ast.Expr) bool {
	re, ok := compiled.Load(pattern)
	if !ok {
		re = regexp.MustCompile(pattern)
		compiled.Store(pattern, re)
	}
	return re.(*regexp.Regexp).MatchString(types.ExprString(e))
}

// calls reports whether root contains a call of a function whose name matches pattern.
func calls(root ast.Node, pattern string) bool {
	for n := range ast.Preorder(root) {
		if call, ok := n.(*ast.CallExpr); ok && matches(pattern, call.Fun) {
			return true
		}
	}
	return false
}

// inLoop reports whether found accepts a node of loop outside of nested loops and functions.
func inLoop(loop ast.Node, found func(ast.Node) bool) (ok bool) {
	ast.Inspect(loop, func(n ast.Node) bool {
		switch n.(type) {
		case *ast.FuncLit, *ast.ForStmt, *ast.RangeStmt:
			if n != loop {
				return false
			}
		}
		ok = ok || found(n)
		return !ok
	})
	return ok
}

// pauses reports whether a loop sleeps or waits for a timer. A select case with a body is a
// timeout or periodic work, not a pause.
func pauses(loop ast.Node) bool {
	var notPauses []ast.Node
	return inLoop(loop, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CommClause:
			if s, ok := n.Comm.(*ast.ExprStmt); ok && len(n.Body) > 0 {
				notPauses = append(notPauses, s.X)
			}
		case *ast.UnaryExpr:
			return n.Op == token.ARROW && !slices.Contains(notPauses, ast.Node(n)) &&
				matches(`\.C$|^time\.After\(`, n.X)
		case *ast.RangeStmt:
			return matches(`\.C$`, n.X)
		case *ast.CallExpr:
			return matches(`\.Sleep$|^time\.Tick$|^runtime\.Gosched$`, n.Fun)
		}
		return false
	})
}

// endsOnCondition reports whether a loop waits for something. A loop that ends only after a count,
// on an error or with its context is a paced workload.
func endsOnCondition(loop ast.Node) bool {
	return inLoop(loop, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.ForStmt:
			_, counts := n.Post.(*ast.IncDecStmt)
			return n.Cond != nil && !counts && !matches(`^(\w+\.)*(Err\(\)|err) == nil$|^b\.Loop\(\)$`, n.Cond)
		case *ast.IfStmt:
			return !matches(`(Err\(\)|err) != nil$`, n.Cond) && slices.ContainsFunc(n.Body.List, func(s ast.Stmt) bool {
				_, returns := s.(*ast.ReturnStmt)
				branch, branches := s.(*ast.BranchStmt)
				return returns || (branches && branch.Tok == token.BREAK)
			})
		}
		return false
	})
}

// wrapsWait reports whether a function takes an arbitrary condition and waits with the kit. A helper
// whose condition has arguments, such as a partition's status, waits for one kind of thing.
func wrapsWait(signature *ast.FuncType, body *ast.BlockStmt) bool {
	return slices.ContainsFunc(signature.Params.List, func(p *ast.Field) bool {
		return matches(`^func\(((\w+ )?context\.Context)?\) (bool|error)$`, p.Type)
	}) && calls(body, `^testkit\.(Poll|Await|AwaitWithin|Eventually)$`)
}
