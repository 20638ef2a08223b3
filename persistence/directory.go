package persistence

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/fnv"
	"path/filepath"
	"strconv"
	"strings"

	"kagami/messages"
)

const (
	metaFile     = "meta.properties"
	lockFile     = ".lock"
	topicFile    = "kagami.topic" // holds the full topic name if the directory name is shortened
	deleteSuffix = "-delete"
	newSuffix    = ".new"

	fileNameMax = 255
)

// logDirName returns "topic-partition". If that exceeds the file name limit, the end of the topic
// name is replaced by '~' and a hash. Topic names cannot contain '~'.
func logDirName(tp messages.TopicPartition) string {
	s := tp.String()
	if len(s) <= fileNameMax {
		return s
	}
	h := fnv.New128a()
	_, _ = h.Write([]byte(tp.Topic))
	return fmt.Sprintf("%s~%x-%d", tp.Topic[:200], h.Sum(nil), tp.Partition)
}

// parseLogDirName is the inverse of logDirName, except that a shortened topic name stays shortened.
func parseLogDirName(name string) (tp messages.TopicPartition, ok bool) {
	i := strings.LastIndexByte(name, '-')
	p, err := strconv.ParseUint(name[i+1:], 10, 31)
	if i <= 0 || err != nil || strconv.FormatUint(p, 10) != name[i+1:] {
		return tp, false
	}
	tp = messages.TopicPartition{Topic: name[:i], Partition: int32(p)}
	return tp, isShortened(tp.Topic) || messages.CheckTopicName(tp.Topic) == nil
}

func isShortened(topic string) bool { return strings.Contains(topic, "~") }

// isScratchName reports whether name is the temporary directory of a log that was being created or
// deleted.
func isScratchName(name string) bool {
	for _, suffix := range []string{deleteSuffix, newSuffix} {
		if rest, ok := strings.CutSuffix(name, suffix); ok {
			i := strings.LastIndexByte(rest, '.')
			if _, err := hex.DecodeString(rest[i+1:]); err == nil && len(rest)-i-1 == 32 {
				return true
			}
		}
	}
	return false
}

// scratchName returns a unique temporary name for a log directory.
func scratchName(logDir, suffix string) string {
	var id [16]byte
	_, _ = rand.Read(id[:]) // crypto/rand.Read never returns an error
	tail := "." + hex.EncodeToString(id[:]) + suffix
	return logDir[:min(len(logDir), fileNameMax-len(tail))] + tail
}

// encodePartitionMetadata returns version 0 of Kafka's PartitionMetadataFile format.
func encodePartitionMetadata(id messages.TopicID) []byte {
	return fmt.Appendf(nil, "version: 0\ntopic_id: %s\n", id)
}

// decodePartitionMetadata returns the topic ID, or the zero ID if b is malformed.
func decodePartitionMetadata(b []byte) messages.TopicID {
	if !bytes.HasPrefix(b, []byte("version: 0\n")) {
		return messages.TopicID{}
	}
	_, rest, _ := bytes.Cut(b, []byte("topic_id: "))
	id, err := messages.ParseTopicID(string(bytes.TrimSpace(rest)))
	if err != nil {
		return messages.TopicID{}
	}
	return id
}

// readInfo reads the identity of the partition in a log directory. tp is the result of parseLogDirName.
func readInfo(fsys FS, dir string, tp messages.TopicPartition) (Info, error) {
	logDir := filepath.Join(dir, tp.String())
	if isShortened(tp.Topic) {
		b, err := fsys.ReadFile(filepath.Join(logDir, topicFile))
		if err != nil {
			return Info{}, storageError("read", logDir, err)
		}
		tp.Topic = string(b)
	}
	info := Info{TopicPartition: tp, Key: messages.PartitionKey{Partition: tp.Partition}}
	m, _, err := readManifest(fsys, logDir)
	if err != nil && !errors.Is(err, ErrCorrupt) {
		return info, err
	}
	info.Key.TopicID = m.key.TopicID
	info.Key.CreatedAt = m.key.CreatedAt
	if info.Key.TopicID.IsZero() {
		b, err := fsys.ReadFile(filepath.Join(logDir, partitionFile))
		if err != nil && !isNotExist(err) {
			return info, storageError("read", logDir, err)
		}
		info.Key.TopicID = decodePartitionMetadata(b)
	}
	return info, nil
}

// FormatVersion is the data directory format that this build reads and writes. It is that of the first release, and
// every later build must read or convert it. CONTRIBUTING.md has the rules for changing a format.
const FormatVersion = 5

// Meta is the content of meta.properties, which identifies the owner of a data directory.
type Meta struct {
	ClusterID string
	NodeID    messages.NodeID
	Version   int // format version of the directory
}

// ReadMeta reads a data directory's meta.properties. ok is false if the file does not exist.
func ReadMeta(fsys FS, dir string) (m Meta, ok bool, err error) {
	b, err := fsys.ReadFile(filepath.Join(dir, metaFile))
	if isNotExist(err) {
		return Meta{}, false, nil
	}
	if err != nil {
		return Meta{}, false, storageError("read", filepath.Join(dir, metaFile), err)
	}
	m.NodeID = messages.NoNode
	for line := range strings.Lines(string(b)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		switch key {
		case "version":
			if m.Version, err = strconv.Atoi(value); err != nil || m.Version < 1 {
				return m, true, corruptFileError(metaFile, "version "+value)
			}
			if m.Version > FormatVersion {
				return m, true, fmt.Errorf("%w: %s has version %d, and this build supports only %d: "+
					"run the build that last used the directory",
					ErrNewerFormat, filepath.Join(dir, metaFile), m.Version, FormatVersion)
			}
			if m.Version < FormatVersion {
				return m, true, fmt.Errorf("%w: %s has version %d, which is from before the first release, "+
					"and this build supports only %d: run the build that last used the directory, "+
					"or start a new cluster with empty directories and mirror the topics into it",
					ErrOlderFormat, filepath.Join(dir, metaFile), m.Version, FormatVersion)
			}
		case "cluster.id":
			m.ClusterID = value
		case "node.id":
			n, err := strconv.ParseInt(value, 10, 32)
			if err != nil {
				return m, true, corruptFileError(metaFile, "node.id "+value)
			}
			m.NodeID = messages.NodeID(n)
		}
	}
	if m.ClusterID == "" || m.NodeID == messages.NoNode {
		return m, true, corruptFileError(filepath.Join(dir, metaFile),
			"cluster.id or node.id is missing; restore the file, or delete it to have it recreated")
	}
	return m, true, nil
}

// CheckDataDir returns an error if a data directory is in use, belongs to another node or has another
// format version. Open does the same, so call it only if you write to the directory before calling Open.
func CheckDataDir(fsys FS, dir string, node messages.NodeID) error {
	lock, err := fsys.Lock(filepath.Join(dir, lockFile))
	if err != nil {
		return fmt.Errorf("lock %s: %w", dir, err)
	}
	return errors.Join(checkMeta(fsys, dir, Meta{NodeID: node}), lock.Close())
}

// checkMeta verifies that meta.properties names the expected cluster and node. It durably writes the
// file if it is missing or lacks the format version. If want.ClusterID is empty, only the node
// ID is compared and a missing file is not created.
func checkMeta(fsys FS, dir string, want Meta) error {
	have, ok, err := ReadMeta(fsys, dir)
	if err != nil {
		return err
	}
	want.ClusterID = cmp.Or(want.ClusterID, have.ClusterID)
	if ok && (have.ClusterID != want.ClusterID || have.NodeID != want.NodeID) {
		return fmt.Errorf("%w: %s belongs to node %d of cluster %q, this is node %d of %q",
			ErrForeignDir, dir, have.NodeID, have.ClusterID, want.NodeID, want.ClusterID)
	}
	if want.ClusterID == "" || have.Version == FormatVersion {
		return nil
	}
	data := fmt.Appendf(nil, "version=%d\ncluster.id=%s\nnode.id=%d\n", FormatVersion, want.ClusterID, want.NodeID)
	return writeFileAtomic(fsys, filepath.Join(dir, metaFile), data, true)
}
