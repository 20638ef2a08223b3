//go:build integration

package e2e

import (
	"context"
	"errors"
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
	"github.com/twmb/franz-go/pkg/kgo"

	"kagami/test/kafka"
	"kagami/test/kafka/proc"
	"kagami/test/testkit"
)

// step is an "sh" code block of a documentation page. output is the "text" code block that follows
// it, if any, which shows what the commands print.
type step struct{ commands, output string }

// readProperties returns the "properties" code blocks of a page under docs/.
func readProperties(t *testing.T, page string) (blocks []string) {
	t.Helper()
	content, err := os.ReadFile(filepath.Join("../../docs", page))
	require.NoError(t, err)
	for _, block := range regexp.MustCompile("(?s)```properties\n(.*?) *```").FindAllStringSubmatch(string(content),
		-1) {
		blocks = append(blocks, block[1])
	}
	return blocks
}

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
	for _, block := range regexp.MustCompile("(?s)( *)```(sh|text)(\n.*?)```").FindAllStringSubmatch(text, -1) {
		// Remove the indentation of a list item, as Markdown does. Here-documents depend on that.
		code := strings.ReplaceAll(block[3], "\n"+block[1], "\n")[1:]
		if block[2] == "sh" {
			steps = append(steps, step{commands: code})
		} else {
			steps[len(steps)-1].output = code
		}
	}
	require.NotEmpty(t, steps)
	return steps
}

// shell runs documented commands.
type shell struct {
	// replace holds pairs of old and new strings that are replaced in the commands and in their
	// expected output, such as a documented address and the test's address.
	replace []string
	// alternatives holds pairs of a text that the commands may print depending on timing, and the
	// documented text for which it stands. Durations are written as "_".
	alternatives []string
	env          []string
	// programs maps the names of commands that the test machine lacks to Go functions that run in
	// their place.
	programs map[string]func(args []string) (output string, _ error)
}

var (
	// expectedFailure matches a documented command that ends with the comment "# exits with 1".
	expectedFailure = regexp.MustCompile(`(?m)^(.*\S) +# exits with 1$`)
	// volatile matches the durations, IDs and times that differ between runs.
	volatile = regexp.MustCompile(`\b(\d+m)?[\d.]+m?s\b|\b[0-9a-f]{16}\b|\b\d{4}-\d\d-\d\dT[\d:]+Z`)
)

// run executes the steps in one bash process, with "y" as each step's input to confirm a prompt.
// Every command must succeed, unless it is marked "# exits with 1". Each step must print its
// documented output lines in order.
func (s shell) run(fix *fixture, steps []step) {
	t := fix.t
	dir := fix.t.TempDir()
	actual := strings.NewReplacer(s.replace...)
	t.Helper()
	script := "set -e\n" + s.defineFunctions(t)
	for i, st := range steps {
		commands := expectedFailure.ReplaceAllString(actual.Replace(st.commands), "{ $1; } && exit 1 || [ $$? = 1 ]")
		script += fmt.Sprintf("{\n%s\n} > %s/%d.out 2>&1 <<< y\n", commands, dir, i)
	}
	for _, link := range []string{"kafka-configs", "kafka-configs.sh", "kafka-acls.sh"} {
		_, err := Program(link)
		require.NoError(t, err)
	}
	tool, err := Program("kafka-cluster-mirrors")
	require.NoError(t, err)
	cmd := exec.CommandContext(fix.ctx, "bash", "-c", script)
	cmd.Dir = dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = append(append(os.Environ(), "TMPDIR="+dir, "PATH="+filepath.Dir(tool)+":"+os.Getenv("PATH")), s.env...)
	require.NoError(t, cmd.Start())
	failure := cmd.Wait()
	// Kill the process group, to end the servers that the steps started in the background.
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	for i, st := range steps {
		output, err := os.ReadFile(fmt.Sprintf("%s/%d.out", dir, i))
		require.NoError(t, err, "the previous step failed: %v", failure)
		t.Logf("$ %s\n%s", strings.TrimSpace(st.commands), output)
		s.requireOutput(t, st, string(output))
	}
	require.NoError(t, failure)
}

// requireOutput requires that output has the documented lines of a step, in order.
func (s shell) requireOutput(t *testing.T, st step, output string) {
	t.Helper()
	normalize := func(text string) string {
		return strings.Join(strings.Fields(volatile.ReplaceAllString(text, "_")), " ")
	}
	rest := strings.NewReplacer(s.alternatives...).Replace(normalize(output))
	found := true
	for line := range strings.Lines(strings.NewReplacer(s.replace...).Replace(st.output)) {
		if line = normalize(line); line != "..." {
			_, rest, found = strings.Cut(rest, line)
			require.True(t, found, "the output lacks %q", line)
		}
	}
}

// defineFunctions returns a bash script that defines one function for each entry of s.programs. The
// bash function calls the Go function through an HTTP server in the test process.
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
		script += fmt.Sprintf("function %s { curl -sS --fail-with-body --data-raw \"$*\" %s/%[1]s; }\n",
			name, server.URL)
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
	a := proc.Addr(ports[0])
	b := proc.Addr(ports[1])
	shell{
		replace: []string{
			"make build", "", "localhost:9092", a, "localhost:9094", b, "localhost:9645", proc.Addr(ports[2]),
			"--wait 1m", "--wait 3m",
		},
		env: []string{
			"KAGAMI_LISTENERS=PLAINTEXT://" + b, "KAGAMI_BOOTSTRAP_SERVER=" + b,
			"KAGAMI_ADMIN_LISTEN=" + proc.Addr(ports[3]),
		},
		// B may read A's end offset between the last record and the kill.
		alternatives: []string{
			"(1 at the last check)", "(0 at the last check)", "_ 1 known; writes after", "_ 0 known; writes after",
		},
	}.run(&fixture{t: t, ctx: ctx}, readSteps(t, "tutorial.md"))
}

// mirrorOrders returns a step that writes 100 records to the topic "orders" on cluster A, consumes
// 40 of them in the group "orders-app", and mirrors the topic to cluster B. The step runs the
// commands in beforeMirroring first.
func mirrorOrders(beforeMirroring string) []step {
	return []step{{commands: beforeMirroring + `
		seq 100 | kagami topic produce orders -b a:9092
		kagami topic consume orders -b a:9092 --group orders-app --count 40 > /dev/null
		printf 'bootstrap.servers=a:9092\nmirror.groups.include=orders.*\n' > dr.properties
		kafka-cluster-mirrors --bootstrap-server b:9094 --create --mirror dr --mirror-config dr.properties
		kafka-cluster-mirrors --bootstrap-server b:9094 --start --mirror dr --topics 'orders.*'
		kagami status -b b:9094 --wait 3m`,
	}}
}

// groupContinues returns a step that checks that the group "orders-app" resumes on cluster B where
// mirrorOrders left it on cluster A: with 60 of the 100 records unread.
func groupContinues() step {
	return step{
		`echo "$(kagami topic consume orders -b b:9094 --group orders-app | wc -l) records left."`, "60 records left.",
	}
}

func TestDrillAndMigrationRunbooksRunAsWritten(t *testing.T) {
	t.Parallel()
	fix := newFixture(t, NodeOptions{})
	fix.createTopic("runbook", 3, 1)
	fix.createTopic("runbook-live", 1, 1)
	steps := append(mirrorOrders(""), step{commands: `
		while [ ! -e done ]; do echo x | kagami topic produce orders-live -b a:9092; done > /dev/null &
		producer=$!
		until [ -e done ]; do kagami status -b b:9094 > status || { cat status; exit 1; }; sleep 0.2; done > unprotected &
		watcher=$!`})
	steps = append(steps, readSteps(t, "how-to/drill.md")...)
	steps = append(steps, step{`
		touch done; wait $producer; cat unprotected; wait $watcher
		echo "$(kagami topic consume orders -b b:9094 | wc -l) records on B."
		kagami failover -b b:9094`, "100 records on B."})
	steps = append(steps, readSteps(t, "how-to/failover.md", "Undo a failover")...)
	steps = append(steps, step{commands: `
		kagami failover -b b:9094
		echo mistake | kagami topic produce orders -b b:9094`})
	steps = append(steps, readSteps(t, "how-to/failover.md", "Give up the writes since a failover")...)
	steps = append(steps, readSteps(t, "how-to/migrate.md")...)
	steps = append(steps, groupContinues(), step{commands: `
		echo new | kagami topic produce orders -b b:9094
		echo late | kagami topic produce orders -b a:9092
		kagami switchover -b b:9094 # exits with 1`, output: "topic orders lacks 1 record"})
	shell{replace: []string{
		"orders", "runbook", "1 topic of mirror dr is", "2 topics of mirror dr are", "a:9092", fix.source.Bootstrap(),
		"b:9094", fix.bootstrap(),
	}}.run(fix, steps)
}

func TestFailoverAndFailbackRunbooksRunAsWritten(t *testing.T) {
	t.Parallel()
	kafka.Require(t)
	a := StartNode(t, NodeOptions{})
	fix := newFixtureFor(t, nil, NodeOptions{})
	steps := append(mirrorOrders("kagami topic create orders -b a:9092 -p 3"), step{commands: "lose-a"})
	steps = append(steps, readSteps(t, "how-to/failover.md", "Steps", "Special cases")...)
	steps = append(steps, groupContinues(),
		step{commands: "echo new | kagami topic produce orders -b b:9094\nrestore-a"})
	steps = append(steps, readSteps(t, "how-to/failback.md")...)
	steps = append(steps, step{"kagami topic consume orders -b a:9092", "new"})
	shell{
		replace: []string{"a:9092", a.Bootstrap(), "b:9094", fix.bootstrap()},
		// The age of the group offsets is unknown if the final sync reports its timeout too late.
		alternatives: []string{"3 - 0 known; writes after", "3 _ 0 known; writes after"},
		programs: map[string]func([]string) (string, error){
			"lose-a":    func([]string) (string, error) { return "", a.Kill9() },
			"restore-a": func([]string) (string, error) { return "", a.Start(fix.ctx) },
		},
	}.run(fix, steps)
}

// failOverOrders returns steps that mirror the topic "orders" and fail over. Afterwards cluster A gets
// the records 101 to 105, and cluster B gets 201 to 300. The group "orders-app" reads 100 more on B.
func failOverOrders() []step {
	return append(mirrorOrders(""), step{commands: `
		until kagami verify -b b:9094 --mirror dr; do sleep 0.2; done
		kagami failover -b b:9094 --mirror dr
		seq 101 105 | kagami topic produce orders -b a:9092
		seq 201 300 | kagami topic produce orders -b b:9094
		kagami topic consume orders -b b:9094 --group orders-app --count 100 > /dev/null
		kagami topic consume orders -b b:9094 | sort > on-b`,
	})
}

// readWayBack returns the steps of the runbook for the return to Apache Kafka.
func readWayBack(t *testing.T) []step {
	t.Helper()
	return readSteps(t, "how-to/return.md", "Reverse the mirror", "Switch over", "Protect A again")
}

// Each step runs twice, and the switchover once more at the end.
func TestReturnRunbookRunsAsWritten(t *testing.T) {
	t.Parallel()
	const page = "how-to/return.md"
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{})
	fix.createTopic("orders", 3, 1)
	steps := append(failOverOrders(), step{commands: `
		echo bootstrap.servers=a:9092 > a.properties
		kagami reverse -b b:9094
		kagami status -b b:9094 --wait 3m
		kagami failover -b b:9094`, output: "ready to switch over\nalready writable on this cluster: orders"})
	steps = append(steps, readSteps(t, page, "Abort")...)
	for _, s := range readWayBack(t) {
		s.commands = strings.ReplaceAll(s.commands, "24h", "3m")
		steps = append(steps, s, s)
	}
	steps = append(steps, step{"kagami switchover -b b:9094 --to a:9092", "already writable on a:9092: orders"})
	steps = append(steps, step{
		`echo Saved: $(grep -o '"value":"[0-9]*"' orders.jsonl | tr -dc '0-9\n' | sort -n) .`,
		"Saved: 101 102 103 104 105 .",
	})
	steps = append(steps, step{`
		diff on-b <(kagami topic consume orders -b a:9092 | sort)
		echo "$(kagami topic consume orders -b a:9092 --group orders-app | wc -l) records left."
		echo new | kagami topic produce orders -b a:9092`, "60 records left.\nProduced 1 record",
	})
	shell{replace: []string{"a:9092", fix.source.Bootstrap(), "b:9094", fix.bootstrap()}}.run(fix, steps)
}

func TestReturnCleanupRunbookRunsAsWritten(t *testing.T) {
	t.Parallel()
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{})
	fix.createTopic("orders", 1, 1)
	steps := append(failOverOrders(), step{commands: `
		echo guest.broker.id=1062046 > target.properties
		kagami reverse -b b:9094 --target-config target.properties
		kagami status -b b:9094 --wait 3m
		lose-b`,
	})
	steps = append(steps, readSteps(t, "how-to/return.md", "Clean up without Kagami")...)
	steps = append(steps, step{`
		diff on-b <(kagami topic consume orders -b a:9092 | sort)
		until echo new | kagami topic produce orders -b a:9092; do sleep 0.2; done
		kafka-topics.sh --bootstrap-server a:9092 --describe --topic orders`, "Leader: 1 Replicas: 1 Isr: 1",
	})
	programs := map[string]func([]string) (string, error){"lose-b": func([]string) (string, error) {
		return "", fix.node.Kill9()
	}}
	for name, class := range map[string]string{
		"kafka-cluster.sh": kafka.ClusterTool, "kafka-leader-election.sh": kafka.LeaderElection,
		"kafka-reassign-partitions.sh": kafka.ReassignPartitions,
		"kafka-configs.sh":             kafka.Configs, "kafka-topics.sh": kafka.Topics,
	} {
		programs[name] = func(args []string) (string, error) {
			res, err := JavaTool(fix.ctx, class, args...)
			return res.Stdout, err
		}
	}
	file := filepath.Join(t.TempDir(), "assignment") // the tools run in another directory than the shell
	shell{
		replace:  []string{"a:9092", fix.source.Bootstrap(), "b:9094", fix.bootstrap(), "original.json", file},
		programs: programs,
	}.run(fix, steps)
}

// The records' values are numbers: 1 to 100 are mirrored before the failover, 101 to 105 remain on A,
// and 201 to 400 are written on B. The group orders-app stops with lag, and orders-audit without.
func TestMirrorMakerFailbackRunbookRunsAsWritten(t *testing.T) {
	t.Parallel()
	const page = "how-to/failback-with-mirrormaker.md"
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{})
	fix.createTopic("orders", 3, 1)
	steps := append(mirrorOrders(""), step{commands: `
		function connect-mirror-maker.sh { exec java -XX:TieredStopAtLevel=1 $MIRRORMAKER "$@"; }
		numbers() { cut -d ' ' -f 3 "$@" | sort -n; }
		until kagami verify -b b:9094 --mirror dr; do sleep 0.2; done
		kagami failover -b b:9094 --mirror dr
		seq 101 105 | kagami topic produce orders -b a:9092
		abort-transaction
		seq 201 300 | sed 's/.*/&:&/' | kagami topic produce orders -b b:9094 --key-separator :
		kagami topic consume orders -b b:9094 --group orders-audit > /dev/null`,
	})
	steps = append(steps, readSteps(t, page, "Prepare A", "Copy the records")...)
	steps = append(steps, step{`
		echo "Saved:" $(grep -o '"value":"[0-9]*"' unmirrored.jsonl | tr -dc '0-9\n' | sort -n) .
		kagami topic consume orders -b b:9094 --group orders-app --count 120 > /dev/null
		seq 301 400 | sed 's/.*/&:&/' | kagami topic produce orders -b b:9094 --key-separator :
		kagami topic consume orders -b b:9094 --group orders-audit > /dev/null`, "Saved: 101 102 103 104 105 .",
	})
	move := readSteps(t, page, "Move the applications")
	move[0].output = "A has all 300 records of B, and 0 more."
	steps = append(steps, move[0], step{commands: `
		lags() { kagami group lag -b a:9092 orders-audit | awk '$3 == "orders" { printf $7 }'; }
		until [ "$(lags)" = 000 ]; do sleep 0.5; done`,
	})
	steps = append(append(steps, move[1:]...), step{`
		kagami topic consume orders -b a:9092 | sort -s -k 1,1 > on-a
		kagami topic consume orders -b b:9094 | sort -s -k 1,1 > on-b
		diff <(numbers on-a) <(seq 100; seq 201 400)
		diff <(cut -d ' ' -f 1,3 on-a) <(cut -d ' ' -f 1,3 on-b)
		echo "$(grep -cvxFf on-a on-b) offsets differ."
		kagami topic consume orders -b a:9092 --group orders-app > read-on-a
		kagami topic consume orders -b b:9094 --group orders-app > unread-on-b
		echo "orders-app skips $(grep -cvxFf <(numbers read-on-a) <(numbers unread-on-b)) of $(wc -l < unread-on-b) records. It reads $(wc -l < read-on-a)."
		echo new | kagami topic produce orders -b a:9092
		echo "orders-audit reads:" $(kagami topic consume orders -b a:9092 --group orders-audit | numbers) .`,
		"200 offsets differ.\norders-app skips 0 of 140 records.\norders-audit reads: new .",
	})
	steps = append(steps, readSteps(t, page, "Protect A again")...)
	steps = append(steps, step{"until kagami verify -b b:9094 --mirror dr --deep; do sleep 0.2; done", "equal"})
	shell{
		replace: []string{
			"a:9092", fix.source.Bootstrap(), "b:9094", fix.bootstrap(), "replication.factor = 3",
			"replication.factor = 1",
		},
		env: []string{"MIRRORMAKER=" + strings.Join(kafka.MirrorMakerArgs(t, 512), " ")},
		programs: map[string]func([]string) (string, error){
			"abort-transaction": func([]string) (string, error) { return "", fix.abortTransaction("orders", 60) },
		},
	}.run(fix, steps)
}

// abortTransaction writes records to cluster B in a transaction, and aborts the transaction.
func (fix *fixture) abortTransaction(topic string, records int) error {
	cl, err := testkit.NewClient(fix.bootstrap(), kgo.TransactionalID("aborted"),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	if err != nil {
		return err
	}
	defer cl.Close()
	var batch []*kgo.Record
	for range records {
		batch = append(batch, &kgo.Record{Topic: topic, Value: []byte("aborted")})
	}
	return errors.Join(cl.BeginTransaction(), cl.ProduceSync(fix.ctx, batch...).FirstErr(),
		cl.EndTransaction(fix.ctx, kgo.TryAbort))
}

// The test runs the commands in docs/how-to/upgrade.md. It skips the package installation, and
// replaces `systemctl restart` with a restart of the node's process, so the binary stays the same.
func TestRollingUpgradeRunbookRunsAsWritten(t *testing.T) {
	t.Parallel()
	a := StartNode(t, NodeOptions{})
	fix := &fixture{t: t, nodes: StartCluster(t, ClusterOptions{Direct: true, Properties: settings()})}
	fix.connect(testTimeout)
	runbook := readSteps(t, "how-to/upgrade.md")
	steps := mirrorOrders("kagami topic create orders -b a:9092 -p 3")
	for _, id := range fix.nodes.IDs() {
		steps = append(steps, step{
			commands: fmt.Sprintf("NODE=%d; export KAGAMI_ADMIN=%s; seq 10 | kagami topic produce orders -b a:9092",
				id, fix.nodes.Node(id).AdminAddr()),
		}, runbook[0])
	}
	steps = append(append(steps, runbook[1:]...), step{
		"until kagami verify -b b:9094 --mirror dr --deep; do sleep 0.2; done", "equal",
	})
	shell{
		replace: []string{
			"a:9092", a.Bootstrap(), "b:9094", fix.bootstrap(), "sudo dpkg -i", ":",
			"sudo systemctl restart kagami", "restart $NODE",
		},
		programs: map[string]func([]string) (string, error){"restart": func(args []string) (string, error) {
			return "", fix.nodes.Node(int(args[0][0] - '0')).Restart(fix.ctx)
		}},
	}.run(fix, steps)
}

func TestDeletedTopicRunbookRunsAsWritten(t *testing.T) {
	t.Parallel()
	fix := newFixtureFor(t, kafka.Start(t, kafka.Options{}), NodeOptions{})
	fix.createTopic("orders", 3, 1)
	fix.createTopic("orders-other", 1, 1)
	steps := append(mirrorOrders(""), step{commands: `
		until kagami verify -b b:9094 --mirror dr; do sleep 0.2; done
		kagami topic consume orders -b a:9092 | sort > before
		kagami topic delete orders -b a:9092 --yes
		until kagami status -b b:9094 | grep 'deleted on the source'; do sleep 0.2; done`,
	})
	steps = append(steps, readSteps(t, "how-to/restore-a-deleted-topic.md")...)
	steps = append(steps, step{`
		diff before <(kagami topic consume orders -b a:9092 | sort)
		echo "$(kagami topic consume orders -b a:9092 --group orders-app | wc -l) records left."
		echo new | kagami topic produce orders -b a:9092
		until kagami verify -b b:9094 --mirror dr; do sleep 0.2; done`, "60 records left.\nProduced 1 record",
	})
	shell{replace: []string{"a:9092", fix.source.Bootstrap(), "b:9094", fix.bootstrap()}}.run(fix, steps)
}
