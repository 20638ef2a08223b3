//go:build integration

package e2e

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/messages"
)

// returnSteps lists the fault points of a return in order. partialCopy stands for a partial copy.
var returnSteps = []string{
	"prepared.before", "lineage.before", "lineage.after", partialCopy, "fence.before", "fence.after", "release.before",
	"release.after", "unlock.before", "unlock.after",
}

const partialCopy = "copy"

// TestReturnFaultsSeeds holds each return at one of its steps, which the seeds take in turn, and then causes two random
// faults. KAGAMI_RETURN_SEEDS is the number of seeds, and KAGAMI_RETURN_SEED the first.
func TestReturnFaultsSeeds(t *testing.T) {
	requireFaultSuite(t)
	seeds := EnvInt(t, "KAGAMI_RETURN_SEEDS", len(returnSteps))
	first := EnvInt(t, "KAGAMI_RETURN_SEED", 1)
	target := startFaultTarget(t, shortSession)
	for seed := first; seed < first+seeds; seed++ {
		passed := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			newFaultyReturn(t, target, nil).disturb(returnSteps[seed%len(returnSteps)],
				rand.New(rand.NewPCG(uint64(seed), 0)))
		})
		if !passed {
			return
		}
	}
}

// holdAt starts a return, and returns once it has reached a step.
func (w *faultyReturn) holdAt(step string) {
	w.restart("", step)
	switch at := slices.Index(returnSteps, step) - slices.Index(returnSteps, partialCopy); {
	case at < 0:
		w.begin(0)
		w.awaitPoint(step)
	case at == 0:
		w.begin(slowCopy)
		w.awaitPartialCopy()
	default:
		w.begin(0)
		w.finishUntil(step)
	}
}

func (w *faultyReturn) disturb(step string, random *rand.Rand) {
	w.holdAt(step)
	mayAbort := slices.Index(returnSteps, step) < slices.Index(returnSteps, "release.after")
	faults := []string{
		"kill Kagami", []string{"kill a broker", "kill the controller"}[random.IntN(2)],
		map[bool]string{true: "abort", false: "nothing"}[mayAbort],
	}
	random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	faults = faults[:2]
	w.t.Log("at", step, "the faults are", faults)
	var down []int
	for _, fault := range faults {
		switch fault {
		case "kill Kagami":
			w.restart("", step)
		case "kill a broker", "kill the controller":
			down = append(down, w.killHost(fault == "kill the controller"))
		case "abort":
			w.request(messages.TargetRequest{Action: messages.TargetRemove})
			w.write(100)
		}
	}
	if slices.Contains(faults, "abort") {
		w.restart("") // A release would let the transition happen.
		require.Equal(w.t, messages.TargetRemoved, w.abortReturn(w.name).Phase)
		w.restartHosts(down...)
		down = nil
		w.requireAborted()
		w.begin(0)
	} else {
		w.release()
	}
	if step == partialCopy {
		w.unthrottle()
	}
	w.finishReturn(w.name)
	w.restartHosts(down...)
	w.requireFinished()
}
