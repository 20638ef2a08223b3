//go:build faultpoints && unix

package invariant

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestFaultPointKillsOnlyOnConfiguredVisit(t *testing.T) {
	list := filepath.Join(t.TempDir(), "list")
	for _, row := range []struct {
		name, point string
		// want says, for each of four visits to the fault points a, b, a and a, whether that visit
		// kills the process.
		want []bool
	}{
		{"none", "", []bool{false, false, false, false}},
		{"first", "a", []bool{true, false, false, false}},
		{"second", "a:2", []bool{false, false, true, false}},
		{"never", "c", []bool{false, false, false, false}},
	} {
		t.Run(row.name, func(t *testing.T) {
			table := newPointTable(row.point, list)
			for i, name := range []string{"a", "b", "a", "a"} {
				if got := table.shouldKill(name, table.recordVisit(name)); got != row.want[i] {
					t.Errorf("step %d: %v, want %v", i, got, row.want[i])
				}
			}
		})
	}
	b, err := os.ReadFile(list)
	if err != nil {
		t.Fatal(err)
	}
	if want := "a:1\nb:1\na:2\na:3\n"; string(b) != want+want+want+want {
		t.Errorf("listed %q", b)
	}
}

func TestFaultPointBlocksUntilPipeIsClosed(t *testing.T) {
	table := newPointTable("", "")
	table.fifo = filepath.Join(t.TempDir(), "fifo")
	waitForPipeClose(table.fifo)
	if err := syscall.Mkfifo(table.fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	passed := make(chan struct{})
	go func() { waitForPipeClose(table.fifo); close(passed) }()
	w, err := os.OpenFile(table.fifo, os.O_WRONLY, 0) // blocks until the goroutine has opened the pipe for reading
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-passed:
		t.Error("wait returned before the pipe was closed")
	default:
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	<-passed
}
