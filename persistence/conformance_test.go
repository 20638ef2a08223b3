package persistence_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/persistence"
	"kagami/persistence/faultfs"
	"kagami/persistence/logtest"
	"kagami/test/sample"
)

func options(fsys persistence.FS) persistence.Options {
	return persistence.Options{ClusterID: "c", NodeID: 1, FS: fsys, FlushInterval: -1}
}

func openStore(tb testing.TB, dir string, o persistence.Options) *persistence.Manager {
	tb.Helper()
	m, err := persistence.Open(tb.Context(), dir, o)
	require.NoError(tb, err)
	return m
}

func diskHarness(o persistence.Options) func(t *testing.T) logtest.Harness {
	return func(t *testing.T) logtest.Harness {
		t.Helper()
		dir := t.TempDir()
		return logtest.Harness{NewModel: persistence.NewModelLog, Open: func(tb testing.TB) *persistence.Manager {
			tb.Helper()
			return openStore(tb, dir, o)
		}}
	}
}

func TestLogConformanceOnDisk(t *testing.T) {
	sample.Skip(t, "TestLogConformanceInMemory")
	t.Parallel()
	logtest.Run(t, diskHarness(options(nil)))
}

func TestLogConformanceInMemory(t *testing.T) {
	t.Parallel()
	logtest.Run(t, func(*testing.T) logtest.Harness {
		fsys := faultfs.New()
		return logtest.Harness{
			NewModel: persistence.NewModelLog,
			Open: func(tb testing.TB) *persistence.Manager {
				tb.Helper()
				return openStore(tb, "/data", options(fsys))
			},
			Crash: func(testing.TB, *persistence.Manager) { fsys = fsys.Restart(faultfs.LoseNothing, nil) },
		}
	})
}
