//go:build faultpoints && unix

package invariant

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// FaultPoints reports whether fault points, the places where tests can kill or pause the process,
// are enabled. It is a constant so that the compiler can remove the code that formats their names
// when they are disabled.
const FaultPoints = true

// points returns the process-wide fault point table, configured from the environment.
var points = sync.OnceValue(func() *pointTable {
	t := newPointTable(os.Getenv("KAGAMI_FAULT_POINT"), os.Getenv("KAGAMI_FAULT_LIST"))
	hold, fifo, _ := strings.Cut(os.Getenv("KAGAMI_FAULT_HOLD"), "=")
	t.hold = strings.Split(hold, ",")
	t.fifo = fifo
	return t
})

type pointTable struct {
	killPoint  string // fault point that kills the process, if any
	killVisit  int    // which visit of killPoint kills the process, counting from 1
	visitsFile string // file that records every visit, if any
	// hold lists the fault points, as "name" or "name:n", at which execution pauses until the test
	// closes the named pipe in the field fifo.
	hold []string
	fifo string // named pipe that a test opens and closes to resume a paused fault point

	mu      sync.Mutex
	reached map[string]int
}

func newPointTable(point, list string) *pointTable {
	t := &pointTable{killPoint: point, killVisit: 1, visitsFile: list, reached: map[string]int{}}
	if name, n, ok := strings.Cut(point, ":"); ok {
		at, err := strconv.Atoi(n)
		if err != nil || at < 1 {
			panic(fmt.Sprintf("KAGAMI_FAULT_POINT=%q: want name or name:n", point))
		}
		t.killPoint = name
		t.killVisit = at
	}
	return t
}

// Reached marks a fault point. It is safe for concurrent use. Environment variables control what
// happens, where "name:n" means the n-th visit:
//
//	KAGAMI_FAULT_POINT=name[:n]   kills the process
//	KAGAMI_FAULT_LIST=file        appends "name:n" to the file on every visit
//	KAGAMI_FAULT_HOLD=a,b:2=fifo  blocks until a writer opens and closes the named pipe, in whose path * stands for the name
func Reached(name string) {
	t := points()
	n := t.recordVisit(name)
	if t.shouldKill(name, n) {
		killProcess()
	}
	if t.fifo != "" && (slices.Contains(t.hold, name) || slices.Contains(t.hold, name+":"+strconv.Itoa(n))) {
		waitForPipeClose(strings.ReplaceAll(t.fifo, "*", name))
	}
}

// waitForPipeClose blocks until a writer closes the pipe. It returns at once if the pipe does not exist.
func waitForPipeClose(path string) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return
	}
	if err == nil {
		_, err = io.Copy(io.Discard, f)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		panic(fmt.Sprintf("hold at a fault point: %v", err))
	}
}

// shouldKill reports whether the n-th visit of name must kill the process.
func (t *pointTable) shouldKill(name string, n int) bool {
	return name == t.killPoint && n == t.killVisit
}

// recordVisit counts a visit of a fault point and returns how often that point has been reached.
func (t *pointTable) recordVisit(name string) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reached[name]++
	n := t.reached[name]
	if t.visitsFile != "" {
		f, err := os.OpenFile(t.visitsFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err == nil {
			_, err = fmt.Fprintf(f, "%s:%d\n", name, n)
			_ = f.Close()
		}
		if err != nil {
			panic(fmt.Sprintf("list fault points: %v", err))
		}
	}
	return n
}

// killProcess sends SIGKILL to this process. It avoids os.FindProcess, whose first call forks and can
// crash the runtime ("morestack on gsignal") if a signal arrives at that moment.
func killProcess() {
	if err := syscall.Kill(os.Getpid(), syscall.SIGKILL); err != nil {
		panic(fmt.Sprintf("kill process at a fault point: %v", err))
	}
	select {} // block until SIGKILL arrives, so that no code after the fault point runs
}
