package persistence

import (
	"os"
	"path/filepath"
	"strings"

	"kagami/internal/invariant"
	"kagami/messages"
)

// triggerFileFaultPoint triggers a fault point, a named place at which tests can inject a crash.
// The name has the form "file.<scope>.<kind>.<op>.<place>", for example "file.data.log.write.half".
// Because the name is derived from the file, every file operation gets a fault point without being
// listed anywhere.
func triggerFileFaultPoint(op, name, place string) {
	if invariant.FaultPoints {
		invariant.Reached("file." + fileScope(name) + "." + fileKind(name) + "." + op + "." + place)
	}
}

// writeInHalves is like WriteAt, but lets tests inject a crash before, halfway through and after
// the write. A crash halfway through simulates a torn write.
func writeInHalves(f *os.File, b []byte, at int64) (int, error) {
	triggerFileFaultPoint("write", f.Name(), "before")
	half := len(b) / 2
	n, err := f.WriteAt(b[:half], at)
	if err != nil {
		return n, err
	}
	triggerFileFaultPoint("write", f.Name(), "half")
	m, err := f.WriteAt(b[half:], at+int64(half))
	triggerFileFaultPoint("write", f.Name(), "after")
	return n + m, err
}

// fileScope classifies a file by the kind of partition that it belongs to.
func fileScope(name string) string {
	switch logDir := filepath.Base(filepath.Dir(name)); {
	case strings.HasPrefix(logDir, messages.ClusterMetadataTopic):
		return "metadata"
	case strings.HasPrefix(logDir, messages.MirrorStateTopic):
		return "states"
	case strings.HasPrefix(logDir, "__"):
		return "internal"
	case strings.Contains(logDir, "-"):
		return "data"
	default:
		return "node" // the file is directly in the data directory and belongs to no partition
	}
}

// fileKind returns the file's extension, or its name if it has none. A temporary file keeps both
// extensions, as in "snapshot.tmp".
func fileKind(name string) string {
	base := filepath.Base(name)
	body, tmp := strings.CutSuffix(base, ".tmp")
	kind := strings.TrimPrefix(filepath.Ext(body), ".")
	if kind == "" {
		kind = body
	}
	if tmp {
		kind += ".tmp"
	}
	return kind
}
