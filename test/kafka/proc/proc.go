// Package proc manages the child processes of tests, such as Kafka brokers and Kagami nodes. Its
// main type is [Process]. On Linux, children die with the test process.
package proc

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Spec describes a process to start.
type Spec struct {
	Name string   // name of the process in error messages
	Path string   // program, looked up in PATH if it has no slash
	Args []string // command-line arguments, without the program name
	Env  []string // KEY=VALUE, added to the environment of the test process
	Dir  string   // working directory; defaults to the current one
	Log  string   // file that stdout and stderr are appended to; required
}

// Process is a running or exited child process. It is safe for concurrent use.
type Process struct {
	spec Spec
	cmd  *exec.Cmd
	done chan struct{} // closed when the process has exited
	err  error         // the process's exit error; read it only after done is closed

	stop sync.Mutex // serializes calls to Stop
}

// Start starts a process and does not wait for it to become ready.
func Start(spec Spec) (*Process, error) {
	log, err := os.OpenFile(spec.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("open log of %s: %w", spec.Name, err)
	}
	cmd := exec.Command(spec.Path, spec.Args...)
	cmd.Dir = spec.Dir
	cmd.Env = append(os.Environ(), spec.Env...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = sysProcAttr()
	p := &Process{spec: spec, cmd: cmd, done: make(chan struct{})}
	started := make(chan error, 1)
	go func() {
		// The parent-death signal fires when the forking thread exits. Lock this goroutine to its
		// thread, so that the thread lives as long as the child.
		runtime.LockOSThread()
		defer close(p.done)
		defer log.Close()
		err := cmd.Start()
		started <- err
		if err != nil {
			p.err = err
			return
		}
		p.err = cmd.Wait()
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", spec.Name, err)
	}
	return p, nil
}

// Name returns Spec.Name.
func (p *Process) Name() string { return p.spec.Name }

// Pid returns the process id.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process exits.
func (p *Process) Done() <-chan struct{} { return p.done }

// Err returns the exit error. It is nil while the process runs and after a successful exit.
func (p *Process) Err() error {
	select {
	case <-p.done:
		return p.err
	default:
		return nil
	}
}

// Running reports whether the process is still running.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Signal sends a signal to the process and its children.
func (p *Process) Signal(sig syscall.Signal) error {
	if !p.Running() {
		return nil
	}
	if err := syscall.Kill(-p.Pid(), sig); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("signal %s: %w", p.spec.Name, err)
	}
	return nil
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() error {
	err := p.Signal(syscall.SIGKILL)
	if err == nil {
		<-p.done
	}
	return err
}

// Stop sends SIGTERM and waits for the process to exit. If the grace period passes first, Stop
// kills the process and returns an error. It does nothing if the process has already exited.
func (p *Process) Stop(grace time.Duration) error {
	p.stop.Lock()
	defer p.stop.Unlock()
	if err := p.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	timer := time.NewTimer(grace)
	defer timer.Stop()
	select {
	case <-p.done:
		return nil
	case <-timer.C:
	}
	if err := p.Kill(); err != nil {
		return err
	}
	return fmt.Errorf("%s did not end within %s of SIGTERM: killed", p.spec.Name, grace)
}

// Log returns the output of the process so far.
func (p *Process) Log() string {
	b, err := os.ReadFile(p.spec.Log)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// Tail returns the last lines of the output.
func (p *Process) Tail(lines int) string {
	all := strings.Split(strings.TrimRight(p.Log(), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// CPU returns the user and system CPU time used so far. It requires Linux.
func (p *Process) CPU() (time.Duration, error) {
	if !p.Running() {
		if st := p.cmd.ProcessState; st != nil {
			return st.UserTime() + st.SystemTime(), nil
		}
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Pid()))
	if err != nil {
		return 0, fmt.Errorf("read CPU time of %s: %w", p.spec.Name, err)
	}
	// The parenthesized command name can contain spaces, so count fields from its end.
	fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
	if len(fields) < 13 {
		return 0, fmt.Errorf("read CPU time of %s: %d fields", p.spec.Name, len(fields))
	}
	var ticks int64
	for _, f := range fields[11:13] {
		n, err := strconv.ParseInt(string(f), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("read CPU time of %s: %w", p.spec.Name, err)
		}
		ticks += n
	}
	const ticksPerSecond = 100 // USER_HZ, the same on every Linux that Go runs on
	return time.Duration(ticks) * time.Second / ticksPerSecond, nil
}

// Memory returns the resident set size in bytes. It requires Linux.
func (p *Process) Memory() (int64, error) { return p.readBytes("status", "VmRSS:") }

// MemoryPeak returns the peak resident set size in bytes. It requires Linux.
func (p *Process) MemoryPeak() (int64, error) { return p.readBytes("status", "VmHWM:") }

// Written returns the number of bytes that the process has written to storage, including those that
// are still in the page cache. It requires Linux, and does not count writes to tmpfs.
func (p *Process) Written() (int64, error) { return p.readBytes("io", "write_bytes:") }

// FreeMemory returns the machine's unused memory in bytes. It requires Linux.
func FreeMemory() (int64, error) { return readBytes("/proc/meminfo", "MemFree:") }

func (p *Process) readBytes(file, key string) (int64, error) {
	return readBytes(fmt.Sprintf("/proc/%d/%s", p.Pid(), file), key)
}

// readBytes returns the size on the line that begins with key in a file of the proc file system.
func readBytes(path, key string) (int64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, key); ok {
			number, kibibytes := strings.CutSuffix(strings.TrimSpace(rest), " kB")
			n, err := strconv.ParseInt(number, 10, 64)
			if kibibytes {
				n <<= 10
			}
			return n, err
		}
	}
	return 0, fmt.Errorf("read %s: no %s", path, key)
}
