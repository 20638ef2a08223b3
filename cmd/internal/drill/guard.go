package drill

import (
	"context"
	"io"
	"os/exec"
	"syscall"
)

// Guard is a shell that cleans up when this process ends, even by SIGKILL. It waits for the end of a pipe
// that only this process can write to. A nil Guard stands for a machine without a shell, and does nothing.
type Guard struct {
	shell *exec.Cmd
	pipe  io.Closer
}

// GuardProcessGroup starts a new process group, which is killed when this process ends or closes the guard.
func GuardProcessGroup(ctx context.Context) *Guard { return startGuard(ctx, "kill -s KILL 0") }

func guardDirectory(ctx context.Context, dir string) *Guard {
	return startGuard(ctx, `rm -rf -- "$1"`, dir)
}

// startGuard puts the shell into a process group of its own, so that it survives a signal to this one.
func startGuard(ctx context.Context, cleanup string, args ...string) *Guard {
	script := "trap '' HUP INT QUIT TERM; read -r line; " + cleanup
	shell := exec.CommandContext(context.WithoutCancel(ctx), "/bin/sh", append([]string{"-c", script, "sh"}, args...)...)
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	pipe, err := shell.StdinPipe()
	if err != nil || shell.Start() != nil {
		return nil
	}
	return &Guard{shell, pipe}
}

// Group returns the ID of the guard's process group, or 0 for a nil Guard.
func (g *Guard) Group() int {
	if g == nil {
		return 0
	}
	return g.shell.Process.Pid
}

// Close runs the cleanup and waits for it.
func (g *Guard) Close() {
	if g != nil {
		_ = g.pipe.Close()
		_ = g.shell.Wait() // the guard of a process group kills itself too
	}
}
