// Package progress shows what a command is waiting for. On a terminal it draws a bar with the amount
// and the estimated time left. Elsewhere it prints a line whenever the task changes, and every few
// seconds how much is left.
package progress

import (
	"fmt"
	"io"
	"os"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"kagami/internal/clock"
	"kagami/internal/plural"
)

// IsTerminal reports whether w writes to a terminal.
func IsTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Meter shows the progress of one task at a time. It is not safe for concurrent use.
type Meter struct {
	w          io.Writer
	terminal   bool
	task       string
	bar        *progressbar.ProgressBar
	done, left int64
	clock      clock.Clock
	printedAt  time.Time // of the last line, if w is not a terminal
}

// lineInterval is the time between two lines about one task.
const lineInterval = 2 * time.Second

// New returns a Meter that writes to w.
func New(w io.Writer) *Meter { return &Meter{w: w, terminal: IsTerminal(w), clock: clock.Wall{}} }

// Show reports that left units of a task remain. unit is singular, such as "record". A decrease since the
// previous call counts as progress, so the estimate uses the net rate at which a backlog shrinks. If left
// is negative, the amount is unknown and a terminal shows a spinner.
func (m *Meter) Show(task string, left int64, unit string) {
	if task != m.task {
		m.Clear()
		m.task = task
		m.done = 0
		m.left = left
		if !m.terminal {
			m.printedAt = m.clock.Now()
			_, _ = fmt.Fprintln(m.w, task)
			return
		}
		options := []progressbar.Option{
			progressbar.OptionSetWriter(m.w), progressbar.OptionSetDescription(task), progressbar.OptionSetWidth(20),
		}
		m.bar = progressbar.NewOptions64(left, append(options, progressbar.OptionSetSpinnerChangeInterval(0))...)
	}
	if !m.terminal {
		if now := m.clock.Now(); left >= 0 && left != m.left && now.Sub(m.printedAt) >= lineInterval {
			m.printedAt = now
			m.left = left
			_, _ = fmt.Fprintln(m.w, describe(task, left, unit))
		}
		return
	}
	if left > 0 {
		m.done = m.done + max(0, m.left-left)
		m.left = left
		m.bar.ChangeMax64(m.done + left)
		m.bar.Describe(describe(task, left, unit))
	}
	_ = m.bar.Set64(m.done) // fails only if the terminal is gone
	_ = m.bar.RenderBlank()
}

func describe(task string, left int64, unit string) string {
	return task + ": " + plural.Count(left, unit) + " left"
}

// Clear ends the current task and erases its bar.
func (m *Meter) Clear() {
	if m.bar != nil {
		_ = m.bar.Clear()
	}
	m.task = ""
	m.bar = nil
}
