package kafka

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
)

// paths caches the class path of each Version.
var paths sync.Map

// ClassPath returns the Java class path of a release. The first call on a machine runs Maven,
// which can take minutes, and stores the result in the user's cache directory. A lock file
// serializes concurrent test processes.
func ClassPath(ctx context.Context, v Version) (string, error) {
	if cp, ok := paths.Load(v); ok {
		return cp.(string), nil
	}
	pom, err := v.pom()
	if err != nil {
		return "", err
	}
	dir, err := cacheDir()
	if err != nil {
		return "", err
	}
	sum := sha256.Sum256(pom)
	file := filepath.Join(dir, string(v)+"-"+hex.EncodeToString(sum[:6])+".classpath")
	cp, ok := readClassPath(file)
	if !ok {
		if cp, err = resolveClassPath(ctx, dir, file, v, pom); err != nil {
			return "", err
		}
	}
	paths.Store(v, cp)
	return cp, nil
}

func cacheDir() (string, error) {
	base, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("find cache directory: %w", err)
	}
	dir := filepath.Join(base, "kagami", "kafka")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("create cache directory: %w", err)
	}
	return dir, nil
}

// readClassPath returns the cached class path if all of its jars still exist.
func readClassPath(file string) (string, bool) {
	b, err := os.ReadFile(file)
	cp := strings.TrimSpace(string(b))
	if err != nil || cp == "" {
		return "", false
	}
	for jar := range strings.SplitSeq(cp, ":") {
		if st, err := os.Stat(jar); err != nil || st.Size() == 0 {
			return "", false
		}
	}
	return cp, true
}

func resolveClassPath(ctx context.Context, dir, file string, v Version, pom []byte) (string, error) {
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return "", fmt.Errorf("open class path lock: %w", err)
	}
	defer lock.Close() // Closing the file releases the lock.
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock class paths: %w", err)
	}
	// Another process resolved the class path while this one waited for the lock.
	if cp, ok := readClassPath(file); ok {
		return cp, nil
	}
	tmp, err := os.MkdirTemp(dir, "resolve-")
	if err != nil {
		return "", fmt.Errorf("create temporary directory: %w", err)
	}
	defer os.RemoveAll(tmp)
	pomFile := filepath.Join(tmp, "pom.xml")
	out := filepath.Join(tmp, "classpath")
	if err := os.WriteFile(pomFile, pom, 0o644); err != nil {
		return "", fmt.Errorf("write pom: %w", err)
	}
	cmd := exec.CommandContext(ctx, "mvn", "-B", "-q", "-f", pomFile, "dependency:build-classpath",
		"-Dmdep.outputFile="+out)
	var output bytes.Buffer
	cmd.Stdout = &output
	cmd.Stderr = &output
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("resolve Kafka %s: %w\n%s", v, err, output.String())
	}
	cp, ok := readClassPath(out)
	if !ok {
		return "", fmt.Errorf("resolve Kafka %s: no usable class path\n%s", v, output.String())
	}
	if err := os.Rename(out, file); err != nil {
		return "", fmt.Errorf("cache class path: %w", err)
	}
	return cp, nil
}
