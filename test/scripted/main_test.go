//go:build integration

package scripted

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"kagami/test/e2e"
)

func TestMain(m *testing.M) {
	code := m.Run()
	if err := closeShared(); err != nil {
		fmt.Fprintln(os.Stderr, "stop shared node:", err)
		code = 1
	}
	if err := e2e.RemovePrograms(); err != nil {
		fmt.Fprintln(os.Stderr, "remove programs:", err)
		code = 1
	}
	os.Exit(code)
}

// nodeProperties returns properties with short intervals, plus key=value overrides.
func nodeProperties(overrides ...string) map[string]string {
	all := map[string]string{
		"mirror.metadata.refresh.interval.ms":    "1000",
		"mirror.fetch.backoff.ms":                "100",
		"mirror.failed.retry.initial.backoff.ms": "50",
		"mirror.failed.retry.max.backoff.ms":     "1000",
		"mirror.failed.retry.max.attempts":       "0",
		"kagami.log.level":                       "debug",
	}
	for _, p := range overrides {
		k, v, _ := strings.Cut(p, "=")
		all[k] = v
	}
	return all
}

var (
	sharedMu   sync.Mutex
	sharedDir  string
	sharedOnce = sync.OnceValues(func() (*e2e.Node, error) {
		dir, err := os.MkdirTemp("", "kagami-cases-")
		if err != nil {
			return nil, err
		}
		n, err := e2e.NewNode(context.Background(), e2e.NodeOptions{Dir: dir, Properties: nodeProperties()})
		sharedMu.Lock()
		defer sharedMu.Unlock()
		sharedDir, sharedStarted = dir, n
		return n, err
	})
	sharedStarted *e2e.Node
)

func closeShared() error {
	sharedMu.Lock()
	defer sharedMu.Unlock()
	if sharedStarted != nil {
		if err := errors.Join(sharedStarted.Stop(), checkNodeLog(sharedStarted)); err != nil {
			return err
		}
	}
	if sharedDir == "" || os.Getenv("KAGAMI_CASES_KEEP") != "" {
		return nil
	}
	return os.RemoveAll(sharedDir)
}

// checkNodeLog returns an error if the node logged a data race, a panic or an invariant
// violation.
func checkNodeLog(n *e2e.Node) error {
	for line := range strings.Lines(n.Process().Log()) {
		for _, bad := range []string{"DATA RACE", "panic", "invariant"} {
			if strings.Contains(line, bad) {
				return fmt.Errorf("the node's log: %s", line)
			}
		}
	}
	return nil
}
