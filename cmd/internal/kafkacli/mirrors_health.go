package kafkacli

import (
	"fmt"

	"kagami/internal/escape"
	"kagami/messages"
)

// notesMax limits how many warnings, and how many notes about stopped partitions, --describe
// prints to standard error.
const notesMax = 20

// printPartitionNotes prints warnings and failover details that have no column in KIP-1279's table.
// It prints to standard error, so that standard output keeps the KIP's format.
func (t *mirrorsTool) printPartitionNotes(rows []partitionRow) {
	var warnings, stops []string
	for _, r := range rows {
		name := fmt.Sprintf("%s-%d in mirror %s", r.Topic, r.Partition, r.mirror)
		last := "No lag was ever known."
		if r.SeenLag >= 0 {
			last = fmt.Sprintf("The last known lag was %d, %s ago.", r.SeenLag, formatAge(r.SeenSourceAge))
		}
		if r.CompactionRisk {
			warnings = append(warnings, fmt.Sprintf("Warning: %s: %s.", name, messages.CompactionRiskWarning))
		}
		switch {
		case r.Stalled:
			warnings = append(warnings,
				fmt.Sprintf("Warning: %s is stalled: %s. %s", name, escape.OneLine(r.ErrorText), last))
		case r.Stale:
			warnings = append(warnings,
				fmt.Sprintf("Warning: the lag of %s is unknown: %s. %s", name, escape.OneLine(r.ErrorText), last))
		case r.Stop != nil && !t.JSON:
			stops = append(stops, fmt.Sprintf("%s was stopped: %s.", name, r.Stop))
		}
	}
	for _, lines := range [][]string{stops, warnings} {
		for _, line := range lines[:min(len(lines), notesMax)] {
			t.errf("%s\n", line)
		}
		if len(lines) > notesMax {
			t.errf("... and %d more; --json shows every partition.\n", len(lines)-notesMax)
		}
	}
}

// healthJSON holds the fields of --describe --json that show whether a partition is keeping up
// with its source.
type healthJSON struct {
	Stale          bool `json:"stale,omitempty"`
	Stalled        bool `json:"stalled,omitempty"`
	CompactionRisk bool `json:"compactionRisk,omitempty"`
	// The LastKnown fields are set only while the current lag is unknown, for example because the
	// source is down.
	LastKnownSourceOffset *int64 `json:"lastKnownSourceOffset,omitempty"`
	LastKnownLag          *int64 `json:"lastKnownLag,omitempty"`
	LastKnownAgeMillis    *int64 `json:"lastKnownAgeMs,omitempty"`

	Stop *messages.StopRecord `json:"stop,omitempty"`
}

func (r partitionRow) health() healthJSON {
	h := healthJSON{Stale: r.Stale, Stalled: r.Stalled, CompactionRisk: r.CompactionRisk, Stop: r.Stop}
	if r.Lag < 0 && r.SeenLag >= 0 && r.Stop == nil {
		h.LastKnownSourceOffset = &r.SeenSourceOffset
		h.LastKnownLag = &r.SeenLag
		h.LastKnownAgeMillis = new(r.SeenSourceAge.Milliseconds())
	}
	return h
}
