package sim

import (
	"slices"
	"strings"
)

// healCommand ends a run by calling [simulation.heal].
const healCommand = "heal"

// playCommands runs commands in a new simulation until an invariant is violated. It also returns the
// commands that had an effect.
func playCommands(commands []string, tracing bool) (*simulation, []string) {
	w := newSimulation()
	w.tracing = tracing
	var done []string
	for _, c := range commands {
		if c == healCommand {
			w.tracef("%s", c)
			w.heal()
			done = append(done, c)
		} else if w.exec(c) {
			done = append(done, c)
		}
		if w.violation != "" {
			break
		}
	}
	return w, done
}

// violatesInvariant returns a predicate that runs a command list and reports whether the run
// violates the given invariant. It is meant to be passed to shrink.
func violatesInvariant(invariant string) func(commands []string) (done []string, broke bool) {
	return func(commands []string) ([]string, bool) {
		w, done := playCommands(commands, false)
		return done, strings.HasPrefix(w.violation, invariant+": ")
	}
}

// shrink minimizes a failing command list by delta debugging: it removes ever smaller ranges while
// the run still fails. tries limits the number of runs.
func shrink(commands []string, tries int, fails func([]string) ([]string, bool)) []string {
	best, failed := fails(commands)
	if !failed {
		return commands
	}
	for size := max(1, len(best)/2); tries > 0; {
		smaller := false
		for at := len(best) - size; at > -size && tries > 0; at -= size {
			from := max(0, at)
			to := min(len(best), at+size)
			if from >= to {
				continue
			}
			tries--
			if done, failed := fails(slices.Concat(best[:from], best[to:])); failed {
				best = done
				smaller = true
			}
		}
		switch {
		case size > 1:
			size = max(1, size/2)
		case !smaller:
			return best
		}
	}
	return best
}
