package sim

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite the expected output of scripts in testdata")

// TestScriptsProduceExpectedOutput runs the scenarios in testdata. Each block has commands, a "----" line and the
// expected output, which lists the events and the resulting state. Run "go test ./test/sim -run
// Scripts -update" to rewrite the output, and review the diff.
func TestScriptsProduceExpectedOutput(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			was, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			now := playScript(string(was))
			if *update {
				if err := os.WriteFile(file, []byte(now), 0o600); err != nil {
					t.Fatal(err)
				}
				return
			}
			if d := cmp.Diff(strings.Split(string(was), "\n"), strings.Split(now, "\n")); d != "" {
				t.Errorf("%s (go test ./test/sim -run Scripts -update): %s", file, d)
			}
		})
	}
}

func TestCommandsAreUniqueAndDocumented(t *testing.T) {
	for name, o := range externalCommands {
		if _, ok := scripted[name]; ok || o.usage == "" {
			t.Errorf("command %s has no usage or is there twice", name)
		}
	}
}

// scripted lists the commands that only scripts can use.
var scripted = map[string]func(w *simulation, arg string){
	healCommand: func(w *simulation, _ string) { w.heal() },
	// "settle" runs all pending work, but does not fire the retry timers.
	"settle": func(w *simulation, _ string) { w.settle(false) },
	// "time" fires the retry timers once and then runs all pending work.
	"time": func(w *simulation, _ string) { w.runPass(true); w.settle(false) },
	// "until NAME" runs pending actions, oldest first, and stops before the named one.
	"until": func(w *simulation, name string) {
		for range 2000 {
			switch {
			case len(w.actions) == 0:
				w.recordEvent("action never became pending: %s", name)
				return
			case w.actions[0].name == name:
				return
			}
			w.exec("run " + w.actions[0].name)
		}
	},
}

// settle repeats retries, fetches and pending actions until the state stops changing.
func (s *simulation) settle(timers bool) {
	for range 60 {
		before := s.formatState()
		s.runPass(timers)
		if len(s.actions) == 0 && s.formatState() == before {
			return
		}
	}
	s.recordEvent("doesn't settle")
}

func playScript(text string) string {
	var out strings.Builder
	w := newSimulation()
	w.recordEvents = true
	w.runPendingActions(100)
	inOutput := false
	for line := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n") {
		switch {
		case line == "----":
			inOutput = true
			out.WriteString("----\n" + strings.Join(w.events, ""))
			w.events = nil
			if w.violation != "" {
				fmt.Fprintf(&out, "BROKEN %s\n", w.violation)
			}
			out.WriteString(w.formatState())
		case line == "":
			inOutput = false
			out.WriteString("\n")
		case inOutput:
		default:
			out.WriteString(line + "\n")
			playLine(w, line)
		}
	}
	return out.String()
}

func playLine(w *simulation, line string) {
	command, arg, _ := strings.Cut(line, " ")
	if strings.HasPrefix(line, "#") {
		return
	}
	if f, ok := scripted[command]; ok {
		f(w, arg)
		return
	}
	if !w.exec(line) {
		w.recordEvent("no effect: %s", line)
	}
}
