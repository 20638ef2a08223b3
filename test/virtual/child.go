package virtual

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// runChild runs the test in a new process, and passes on its output and result.
func runChild(t *testing.T) {
	t.Helper()
	binary, err := testBinary()
	require.NoError(t, err)
	var timeout time.Duration
	if deadline, limited := t.Deadline(); limited {
		timeout = max(time.Second, time.Until(deadline)*9/10) // the child's goroutines explain a hang, and not ours
	}
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	args := []string{"-test.v", "-test.run=" + pattern, "-test.timeout=" + timeout.String()}
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") || f.Name == "test.short" {
			args = append(args, "-"+f.Name+"="+f.Value.String())
		}
	})
	cmd := exec.CommandContext(t.Context(), binary, args...)
	// A bubble rarely has work for two threads, and the idle one would spin. Without GOGC, a node would
	// collect garbage after every few idle seconds. Stacks that shrink only have to grow again.
	cmd.Env = append([]string{
		"GOMAXPROCS=1", "GOGC=500", "GODEBUG=gcshrinkstackoff=1", "GORACE=atexit_sleep_ms=0",
	}, os.Environ()...)
	dir := tempDir(t)
	cmd.Env = append(cmd.Env, childVariable+"="+t.Name(), "TMPDIR="+dir, "GOTMPDIR="+dir)
	var output bytes.Buffer
	cmd.Stdout = io.MultiWriter(&output, t.Output())
	cmd.Stderr = cmd.Stdout
	switch err := cmd.Run(); {
	case err != nil:
		t.Fatalf("the test's process failed: %v", err)
	case strings.Contains(output.String(), "--- SKIP: "+t.Name()+" "):
		t.SkipNow()
	case !strings.Contains(output.String(), "--- PASS: "+t.Name()+" "):
		t.Fatal("the test's process did not run it; its name must be the same in every run")
	}
}

// tempDir prefers a file system in memory. Syncing a disk takes no virtual time, but most of the real time.
func tempDir(t *testing.T) string {
	t.Helper()
	const memory, freeBytesMin = "/dev/shm", 2 << 30
	var fs syscall.Statfs_t
	if syscall.Statfs(memory, &fs) != nil || fs.Bavail*uint64(fs.Bsize) < freeBytesMin {
		return t.TempDir()
	}
	dir, err := os.MkdirTemp(memory, "kagami-test-") //nolint:usetesting // t.TempDir cannot choose the file system
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// franzTag makes franz-go use mutexes that let the clock advance.
const franzTag = "synctests"

// testBinary returns this binary if it was built with franzTag, as the Makefile does. Otherwise it builds the
// package's tests again with that tag.
var testBinary = sync.OnceValues(func() (string, error) {
	settings := map[string]string{}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			settings[s.Key] = s.Value
		}
	}
	if slices.Contains(strings.Split(settings["-tags"], ","), franzTag) {
		return os.Executable()
	}
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	args := []string{
		"test", "-c", "-vet=off", "-tags=" + settings["-tags"] + "," + franzTag,
		fmt.Sprint("-race=", settings["-race"] == "true"),
	}
	path := filepath.Join(cache, "kagami", "virtual",
		fmt.Sprintf("%.8x.test", sha256.Sum256(fmt.Append(nil, dir, args))))
	if out, err := exec.Command("go", append(args, "-o", path)...).CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the tests with the tag %s: %w\n%s", franzTag, err, out)
	}
	return path, nil
})

var waitsForMutex = regexp.MustCompile(`\[sync\.(RW)?Mutex\.R?Lock.*synctest bubble`)

// reportStoppedClock ends the process once it has been idle for some seconds while a goroutine of the bubble
// waits for a mutex. It counts ticks instead of reading the time, so a process that is suspended does not fail.
func reportStoppedClock(done <-chan struct{}) {
	const idleTicksMax, busy = 10, 5 * time.Millisecond
	var before time.Duration
	idleTicks := 0
	for tick := time.Tick(time.Second); ; {
		select {
		case <-tick:
		case <-done:
			return
		}
		var usage syscall.Rusage
		syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
		used := time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
		idleTicks++
		if used-before > busy {
			idleTicks = 0
		}
		before = used
		if idleTicks == idleTicksMax {
			panicIfMutexIsAwaited()
		}
	}
}

func panicIfMutexIsAwaited() {
	stacks := make([]byte, 64<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	for stack := range strings.SplitSeq(string(stacks), "\n\n") {
		if waitsForMutex.MatchString(stack) {
			debug.SetTraceback("all")
			panic("virtual time has stopped, because a mutex is held across a wait. This goroutine needs it:\n\n" +
				stack)
		}
	}
}
