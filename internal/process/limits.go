// Package process fits a node to its process and machine. [Limits] sizes caches and buffers from the
// limits on memory and open files, [StartGCTuner] paces the garbage collector, and [DiskSpace]
// measures a file system.
package process

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"kagami/internal/config"
)

const (
	filesUnlimited = math.MaxInt32
	// heapPercentOfMemory is the share of the available memory that the Go runtime may use. The
	// rest is left for the program's code and for socket buffers.
	heapPercentOfMemory = 75
	// memoryPerPartition is the share of the memory target that a partition needs by default. One node
	// may have to hold every partition, because a client can choose their replicas. An idle replica of
	// a mirror partition takes about 26 KiB.
	memoryPerPartition = 64 << 10
)

// Limits holds this process's limits on open files and memory, from which caches and
// buffers are sized.
type Limits struct {
	files       int
	memoryBytes int64 // memory limit of the Go runtime
}

// ReadLimits returns the limits of this process.
func ReadLimits() Limits {
	r := Limits{files: openFilesLimit(), memoryBytes: memoryLimit(os.DirFS("/")) / 100 * heapPercentOfMemory}
	if os.Getenv("GOMEMLIMIT") != "" {
		r.memoryBytes = debug.SetMemoryLimit(-1)
	}
	return r
}

// MaxCachedFiles returns how many segment and index files may stay open.
func (l Limits) MaxCachedFiles() int { return min(1<<16, l.files/4) }

// DiskParallelism returns how many logs may be flushed at once. The same limit applies separately
// to truncating logs, to closing them to appends during a failover, and to each journal shard. The
// limit is derived from the open file limit, because each of these operations opens a few extra files.
func (l Limits) DiskParallelism() int { return max(1, min(256, l.files/32)) }

// bufferBytes returns the memory budget for each of these: mirror fetches, queued requests, queued
// responses and the log cleaner's offset map.
func (l Limits) bufferBytes() int64 { return max(1<<20, min(256<<20, l.memoryBytes/8)) }

// FetchBytes returns the memory budget for mirror fetches: four times the largest configured
// response size or 128 MiB, whichever is larger, but no more than bufferBytes.
func (l Limits) FetchBytes(static map[string]string) int64 {
	v := config.BrokerValues(nil, static)
	largest := max(v.Int64(config.FetchWindowBytes), v.Int64(config.ReplicaFetchResponseMaxBytes),
		v.Int64(config.ReplicaFetchMaxBytes))
	return min(l.bufferBytes(), max(128<<20, 4*largest))
}

// lowerDefaults adds smaller values to the static configs where a default would need too many
// files or too much memory. It keeps every value that the operator has set.
func (l Limits) lowerDefaults(static map[string]string) {
	v := config.BrokerValues(nil, static)
	for key, most := range map[string]int64{
		"max.connections":          int64(l.files / 2),
		config.CleanerMapBytes:     l.bufferBytes(),
		config.QueuedResponseBytes: l.bufferBytes(),
		config.CoordinatorBytesMax: l.bufferBytes(),
		config.PartitionsMax:       max(1, l.memoryBytes/memoryPerPartition),
		config.QueuedRequestBytes:  max(l.bufferBytes(), v.Int64("socket.request.max.bytes")),
	} {
		if _, set := static[key]; !set && v.Int64(key) > most {
			static[key] = strconv.FormatInt(most, 10)
		}
	}
}

// memoryLimit is the smallest of the machine's memory and the limits of the process's
// cgroup (v1 or v2) and its ancestors. It is math.MaxInt64 if none can be read.
func memoryLimit(root fs.FS) int64 {
	read := func(name string) string {
		b, _ := fs.ReadFile(root, name) // a missing file sets no limit
		return strings.TrimSpace(string(b))
	}
	limit := int64(math.MaxInt64)
	lower := func(number string, unit int64) {
		if n, err := strconv.ParseInt(number, 10, 64); err == nil && n > 0 {
			limit = min(limit, n*unit)
		}
	}
	if f := strings.Fields(read("proc/meminfo")); len(f) > 1 && f[0] == "MemTotal:" {
		lower(f[1], 1<<10)
	}
	for line := range strings.SplitSeq(read("proc/self/cgroup"), "\n") {
		_, line, _ = strings.Cut(line, ":")
		controller, group, _ := strings.Cut(line, ":")
		file, ok := map[string]string{"": "memory.max", "memory": "memory.limit_in_bytes"}[controller]
		for group = path.Join("/", group); ok; group, ok = path.Dir(group), group != "/" {
			lower(read(path.Join("sys/fs/cgroup", controller, group, file)), 1)
		}
	}
	return limit
}

// Apply sets the Go runtime's memory limit and lowers the defaults in static that do not fit l.
func (l Limits) Apply(static map[string]string, log *zap.Logger) {
	debug.SetMemoryLimit(l.memoryBytes)
	l.lowerDefaults(static)
	log.Info("sized caches and buffers to fit the process's file and memory limits",
		zap.Int("open_files_limit", l.files), zap.Int64("memory_limit_bytes", l.memoryBytes))
}
