//go:build integration

package sim

import "testing"

func TestSimCoversEveryTransition(t *testing.T) { runSeeds(t, 1000) }
