package drill

import (
	"context"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// Guard is a second process of this program, which cleans up when this one ends, even by SIGKILL. It waits for the end
// of a pipe that only this process can write to. A nil Guard could not be started, and does nothing.
type Guard struct {
	process *exec.Cmd
	pipe    io.Closer
}

// guardName is the name under which the program is started as a guard. Its argument is the directory to delete. Without
// one, it kills its process group.
const guardName = "kagami-drill-guard"

type programKey struct{}

// EnableGuards must be called at the start of a program that runs drills, and returns the context for them. If the
// process was started as a guard, it does that job and exits instead.
func EnableGuards(ctx context.Context) context.Context {
	if os.Args[0] == guardName {
		signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
		_, _ = io.Copy(io.Discard, os.Stdin)
		// Nobody is left to report an error to.
		if len(os.Args) > 1 {
			//nolint:gosec // the guard has no more privileges than the process that started it
			_ = os.RemoveAll(os.Args[1])
		} else {
			_ = syscall.Kill(0, syscall.SIGKILL)
		}
		os.Exit(0)
	}
	program, _ := os.Executable() // empty on error, so that no guard starts
	return context.WithValue(ctx, programKey{}, program)
}

// GuardProcessGroup starts a new process group, which is killed when this process ends or closes the guard.
func GuardProcessGroup(ctx context.Context) *Guard { return startGuard(ctx) }

func guardDirectory(ctx context.Context, dir string) *Guard { return startGuard(ctx, dir) }

// startGuard puts the guard into a process group of its own, so that it survives a signal to this one.
func startGuard(ctx context.Context, args ...string) *Guard {
	program, _ := ctx.Value(programKey{}).(string)
	if program == "" {
		return nil
	}
	process := exec.CommandContext(context.WithoutCancel(ctx), program, args...)
	process.Args[0] = guardName
	process.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	pipe, err := process.StdinPipe()
	if err != nil || process.Start() != nil {
		return nil
	}
	return &Guard{process, pipe}
}

// Group returns the ID of the guard's process group, or 0 for a nil Guard.
func (g *Guard) Group() int {
	if g == nil {
		return 0
	}
	return g.process.Process.Pid
}

// Close runs the cleanup and waits for it.
func (g *Guard) Close() {
	if g != nil {
		_ = g.pipe.Close()
		_ = g.process.Wait() // the guard of a process group kills itself too
	}
}
