package kafka

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
)

// jvmFlags returns JVM options that minimize startup time, followed by the extra options. Startup
// dominates the cost of a JVM in these tests. The JVM's class path must begin with classPath, or
// the JVM ignores the class data sharing archive that speeds up its start.
func jvmFlags(classPath string, extra ...string) []string {
	flags := []string{
		"-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xshare:auto", "-Xlog:disable",
		"-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote",
	}
	if archive := classArchive(classPath); isFile(archive) {
		flags = append(flags, "-XX:SharedArchiveFile="+archive)
	}
	return append(flags, extra...)
}

// classArchive returns the path of the class data sharing (CDS) archive for a class
// path. The JVM ignores an archive that does not match its version or the jars.
func classArchive(classPath string) string {
	dir, err := cacheDir()
	if err != nil {
		return ""
	}
	return filepath.Join(dir, fmt.Sprintf("%.6x.jsa", sha256.Sum256([]byte(classPath))))
}

// archiveClaimed ensures that only one cluster per process builds the class data sharing archive.
var archiveClaimed atomic.Bool

// buildClassArchive builds a class data sharing archive, which speeds up later JVM starts. The
// archive contains the Java classes that a running broker has listed in the file classList.
func buildClassArchive(ctx context.Context, classPath, classList string) error {
	list, err := os.ReadFile(classList)
	if err != nil {
		return err
	}
	// Use a copy of the list without its last, possibly incomplete line, because the broker is
	// still writing the list.
	snapshot := classList + ".snapshot"
	if err := os.WriteFile(snapshot, list[:bytes.LastIndexByte(list, '\n')+1], 0o600); err != nil {
		return err
	}
	archive := classArchive(classPath)
	tmp := fmt.Sprint(archive, ".", os.Getpid())
	defer os.Remove(tmp)
	err = exec.CommandContext(ctx, "java", "-Xshare:dump", "-Xmx512m", "-XX:SharedClassListFile="+snapshot,
		"-XX:SharedArchiveFile="+tmp, "-cp", classPath).Run()
	if err != nil {
		return err
	}
	return os.Rename(tmp, archive)
}
