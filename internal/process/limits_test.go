package process

import (
	"math"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"kagami/internal/config"
)

func TestMemoryLimitIsSmallestOfMachineAndCgroups(t *testing.T) {
	for name, row := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"unknown": {want: math.MaxInt64},
		"machine": {
			map[string]string{
				"proc/meminfo": "MemTotal:  4 kB\nMemFree: 1 kB", "proc/self/cgroup": "0::/",
				"sys/fs/cgroup/memory.max": "max",
			}, 4096,
		},
		"cgroup v2 ancestor": {map[string]string{
			"proc/self/cgroup": "0::/a/b", "sys/fs/cgroup/a/b/memory.max": "900", "sys/fs/cgroup/a/memory.max": "500",
		}, 500},
		"cgroup v1 mounted in a container": {map[string]string{
			"proc/self/cgroup": "5:cpu:/x\n4:memory:/docker/x", "sys/fs/cgroup/memory/memory.limit_in_bytes": "700",
		}, 700},
	} {
		root := fstest.MapFS{}
		for file, text := range row.files {
			root[file] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		require.Equal(t, row.want, memoryLimit(root), name)
	}
}

func TestLimitsLowerOnlyUnsetConfigs(t *testing.T) {
	static := map[string]string{config.QueuedResponseBytes: "999999999"}
	Limits{files: filesUnlimited, memoryBytes: math.MaxInt64}.lowerDefaults(static)
	require.Len(t, static, 1)
	Limits{files: 1024, memoryBytes: 256 << 20}.lowerDefaults(static)
	require.Equal(t, map[string]string{
		"max.connections": "512", config.CleanerMapBytes: "33554432", config.QueuedResponseBytes: "999999999",
		config.QueuedRequestBytes:  "104857600",
		config.CoordinatorBytesMax: "33554432", config.PartitionsMax: "4096",
	}, static)
}

func TestFetchBudgetFollowsFetchSizesAndMemory(t *testing.T) {
	large := Limits{memoryBytes: 16 << 30}
	small := Limits{memoryBytes: 512 << 20}
	raised := map[string]string{"kagami.fetch.window.max.bytes": "67108864"}
	require.EqualValues(t, 128<<20, large.FetchBytes(nil))
	require.EqualValues(t, 256<<20, large.FetchBytes(raised))
	require.EqualValues(t, 64<<20, small.FetchBytes(raised))
}
