//go:build integration

package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
)

// step is one sh block of a documentation page, and the text block that follows it, if any.
type step struct{ commands, output string }

// readSteps returns the steps of a page under docs/. If headings are given, it returns only the steps
// of those second-level sections.
func readSteps(t *testing.T, page string, headings ...string) (steps []step) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("../../docs", page))
	require.NoError(t, err)
	text := string(content)
	if len(headings) > 0 {
		text = ""
	}
	for _, heading := range headings {
		_, section, found := strings.Cut(string(content), "\n## "+heading+"\n")
		require.True(t, found, "%s has no section %q", page, heading)
		section, _, _ = strings.Cut(section, "\n## ")
		text += section
	}
	for _, block := range regexp.MustCompile("(?s)```(sh|text)\n(.*?)```").FindAllStringSubmatch(text, -1) {
		if block[1] == "sh" {
			steps = append(steps, step{commands: block[2]})
		} else {
			steps[len(steps)-1].output = block[2]
		}
	}
	require.NotEmpty(t, steps)
	return steps
}

// shell runs documented commands.
type shell struct {
	replace []string // pairs of documented and actual text, such as addresses
	env     []string
	// programs stand in for commands that the test machine lacks. They receive the arguments.
	programs map[string]func(args []string) (output string, _ error)
}

var (
	// expectedFailure matches a documented command that is meant to fail.
	expectedFailure = regexp.MustCompile(`(?m)^(.*\S) +# exits with 1$`)
	// volatile matches the durations, IDs and times that differ between runs.
	volatile = regexp.MustCompile(`\b(\d+m)?[\d.]+m?s\b|\b[0-9a-f]{16}\b|\b\d{4}-\d\d-\d\dT[\d:]+Z`)
)

// run executes the steps in one bash process, which answers "y" to every question. It requires that
// each command succeeds, and that each step prints its documented lines in order.
func (s shell) run(fix *fixture, steps []step) {
	t, dir, actual := fix.t, fix.t.TempDir(), strings.NewReplacer(s.replace...)
	t.Helper()
	script := "set -e\n" + s.defineFunctions(t)
	for i, st := range steps {
		commands := expectedFailure.ReplaceAllString(actual.Replace(st.commands), "{ $1; } && exit 1 || [ $$? = 1 ]")
		script += fmt.Sprintf("{\n%s\n} > %s/%d.out 2>&1 <<< y\n", commands, dir, i)
	}
	_, err := Program("kafka-configs")
	require.NoError(t, err)
	tool, err := Program("kafka-cluster-mirrors")
	require.NoError(t, err)
	cmd := exec.CommandContext(fix.ctx, "bash", "-c", script)
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = append(append(os.Environ(), "TMPDIR="+dir, "PATH="+filepath.Dir(tool)+":"+os.Getenv("PATH")), s.env...)
	require.NoError(t, cmd.Start())
	failure := cmd.Wait()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // ends servers that the steps started in the background
	normalize := func(text string) string {
		return strings.Join(strings.Fields(volatile.ReplaceAllString(text, "_")), " ")
	}
	for i, st := range steps {
		output, err := os.ReadFile(fmt.Sprintf("%s/%d.out", dir, i))
		require.NoError(t, err, "the previous step failed: %v", failure)
		t.Logf("$ %s\n%s", strings.TrimSpace(st.commands), output)
		rest, found := normalize(string(output)), true
		for line := range strings.Lines(actual.Replace(st.output)) {
			if line = normalize(line); line != "..." {
				_, rest, found = strings.Cut(rest, line)
				require.True(t, found, "the output lacks %q", line)
			}
		}
	}
	require.NoError(t, failure)
}

// defineFunctions returns bash functions that call s.programs through an HTTP server.
func (s shell) defineFunctions(t *testing.T) (script string) {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		args, _ := io.ReadAll(r.Body)
		output, err := s.programs[r.URL.Path[1:]](strings.Fields(string(args)))
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
		_, _ = io.WriteString(w, output)
	}))
	t.Cleanup(server.Close)
	for name := range s.programs {
		script += fmt.Sprintf("function %s { curl -sS --fail-with-body --data-raw \"$*\" %s/%[1]s; }\n", name, server.URL)
	}
	return script
}

func TestTutorialRunsAsWritten(t *testing.T) {
	t.Parallel()
	kafka.RequireProgram(t, "curl")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	ports, err := proc.Ports(4)
	require.NoError(t, err)
	a, b := proc.Addr(ports[0]), proc.Addr(ports[1])
	shell{
		replace: []string{"make build", "", "localhost:9092", a, "localhost:9094", b, "localhost:9645", proc.Addr(ports[2]), "--wait 1m", "--wait 3m"},
		env:     []string{"KAGAMI_LISTENERS=PLAINTEXT://" + b, "KAGAMI_BOOTSTRAP_SERVER=" + b, "KAGAMI_ADMIN_LISTEN=" + proc.Addr(ports[3])},
	}.run(&fixture{t: t, ctx: ctx}, readSteps(t, "tutorial.md"))
}

// mirrorOrders returns the commands that create a topic with records and a group offset on A, and
// mirror it to B.
func mirrorOrders(beforeMirroring string) []step {
	return []step{{commands: beforeMirroring + `
		seq 100 | kagami topic produce orders -b a:9092
		kagami topic consume orders -b a:9092 --group orders-app --count 40 > /dev/null
		echo bootstrap.servers=a:9092 > dr.properties
		kafka-cluster-mirrors --bootstrap-server b:9094 --create --mirror dr --mirror-config dr.properties
		kafka-cluster-mirrors --bootstrap-server b:9094 --start --mirror dr --topics 'orders.*'
		kagami status -b b:9094 --wait 3m`,
	}}
}

// groupContinues returns a step that checks that the group from mirrorOrders has 60 records left on B.
func groupContinues() step {
	return step{`echo "$(kagami topic consume orders -b b:9094 --group orders-app | wc -l) records left."`, "60 records left."}
}

func TestDrillAndMigrationRunbooksRunAsWritten(t *testing.T) {
	t.Parallel()
	fix := newFixture(t, NodeOptions{})
	fix.createTopic("runbook", 3, 1)
	steps := append(mirrorOrders(""), readSteps(t, "how-to/failover.md", "Run a drill")...)
	steps = append(steps, readSteps(t, "how-to/migrate.md")...)
	steps = append(steps, groupContinues(), step{commands: `
		echo new | kagami topic produce orders -b b:9094
		echo late | kagami topic produce orders -b a:9092
		kagami switchover -b b:9094 # exits with 1`, output: "topic orders lacks 1 record(s)"})
	shell{replace: []string{"orders", "runbook", "a:9092", fix.source.Bootstrap(), "b:9094", fix.bootstrap()}}.run(fix, steps)
}

func TestFailoverAndFailbackRunbooksRunAsWritten(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	a, fix := StartNode(t, NodeOptions{}), newFixtureFor(t, nil, NodeOptions{})
	steps := append(mirrorOrders("kagami topic create orders -b a:9092 -p 3"), step{commands: "lose-a"})
	steps = append(steps, readSteps(t, "how-to/failover.md", "Steps")...)
	steps = append(steps, groupContinues(), step{commands: "echo new | kagami topic produce orders -b b:9094\nrestore-a"})
	steps = append(steps, readSteps(t, "how-to/failback.md")...)
	steps = append(steps, step{"kagami topic consume orders -b a:9092", "new"})
	shell{
		replace: []string{"a:9092", a.Bootstrap(), "b:9094", fix.bootstrap()},
		programs: map[string]func([]string) (string, error){
			"lose-a":    func([]string) (string, error) { return "", a.Kill9() },
			"restore-a": func([]string) (string, error) { return "", a.Start(fix.ctx) },
			"kafka-consumer-groups.sh": func(args []string) (string, error) {
				res, err := JavaTool(fix.ctx, kafka.ConsumerGroups, args...)
				return res.Stdout, err
			},
		},
	}.run(fix, steps)
}

// The package manager and systemd are replaced by restarting the node with the same binary.
func TestRollingUpgradeRunbookRunsAsWritten(t *testing.T) {
	t.Parallel()
	a := StartNode(t, NodeOptions{})
	fix := &fixture{t: t, nodes: StartCluster(t, ClusterOptions{Direct: true, Properties: settings("default.replication.factor=3")})}
	fix.connect(testTimeout)
	runbook, steps := readSteps(t, "how-to/upgrade.md"), mirrorOrders("kagami topic create orders -b a:9092 -p 3")
	for _, id := range fix.nodes.IDs() {
		steps = append(steps, step{commands: fmt.Sprintf("NODE=%d; export KAGAMI_ADMIN=%s; seq 10 | kagami topic produce orders -b a:9092", id, fix.nodes.Node(id).AdminAddr())}, runbook[0])
	}
	steps = append(append(steps, runbook[1:]...), step{"kagami topic consume orders -b b:9094 --count 130 > /dev/null; kagami verify -b b:9094 --mirror dr --deep", "equal"})
	shell{
		replace: []string{"a:9092", a.Bootstrap(), "b:9094", fix.bootstrap(), "sudo dpkg -i", ":", "sudo systemctl restart kagami", "restart $NODE"},
		programs: map[string]func([]string) (string, error){"restart": func(args []string) (string, error) {
			return "", fix.nodes.Node(int(args[0][0] - '0')).Restart(fix.ctx)
		}},
	}.run(fix, steps)
}
