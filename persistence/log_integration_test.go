//go:build integration

package persistence_test

import (
	"testing"

	"kagami/persistence/logtest"
)

func TestCompactionSurvivesCrashAtEveryFileOperation(t *testing.T) {
	t.Parallel()
	sweepCompactionCrashes(t, 1)
}

func TestLogConformanceWithOneCachedFile(t *testing.T) {
	t.Parallel()
	o := options(nil)
	o.OpenFilesMax = 1
	logtest.Run(t, diskHarness(o))
}
