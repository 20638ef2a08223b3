package cli

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"kagami/client"
	"kagami/internal/timefmt"
	"kagami/messages"
	"kagami/test/virtual"
)

// slowYes is a user who agrees after something else has happened.
type slowYes func()

func (meanwhile slowYes) Read(b []byte) (int, error) {
	meanwhile()
	return copy(b, "y\n"), nil
}

func TestDropDeletesOnlyWhatWasListedAndConfirmed(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const drop, marked = "quarantine drop --topic t", "1 entry may be the only copy"
		// Purges share an entry within a clock hour.
		time.Sleep(time.Until(time.Now().Truncate(time.Hour).Add(time.Hour)))
		a, b := mirroredSites(t)
		b.mustRunTool("--stop --topics t --wait")
		b.produce(3)
		b.mustRunTool("--start --topics t --force")
		b.awaitQuarantined(3)
		listed, err := client.Wrap(b.cl).ListQuarantine(t.Context(), "t")
		require.NoError(t, err)
		expiry := timefmt.Time(listed.Entries[0].Time.AddDate(0, 0, 7))
		b.awaitStatus(exitOK, "topic t: 1 quarantine entry may be the only copy of its records, and expires at "+expiry)
		b.kagami(exitOK, "", drop+" --dry-run --yes", "local-records", "maybe", marked, "Nothing was changed")
		b.kagami(exitFailed, "n\n", drop, marked, "Delete 1 entry permanently?")

		var out strings.Builder
		args := append(strings.Fields(drop), "-b", b.address)
		null, err := os.Open(os.DevNull)
		require.NoError(t, err)
		defer null.Close()
		require.Equal(t, exitFailed, Run(t.Context(), args, null, &out, &out))
		require.Contains(t, out.String(), "no terminal")

		purge := func(below int64, quarantined int) slowYes {
			return func() {
				a.deleteRecordsBelow(below)
				b.awaitQuarantined(quarantined)
			}
		}
		require.Equal(t, exitOK, Run(t.Context(), args, purge(2, 5), &out, &out), &out)
		require.NotContains(t, b.kagami(exitOK, "", "quarantine list", "source-deleted"), "local-records")
		time.Sleep(2 * time.Second)
		require.NotContains(t, b.kagami(exitOK, "", "status"), "only copy")

		require.Equal(t, exitFailed, Run(t.Context(), args, purge(4, 4), &out, &out), &out)
		require.Contains(t, out.String(), "has grown since it was listed")
		b.kagami(exitOK, "", drop+" --yes", "0-3", "Dropped 1 entry.")
		b.kagami(exitOK, "", drop, "no entries")

		id := listed.Entries[0].ID
		audit := b.kagami(exitOK, "", "audit", "3 records removed",
			"this cluster: 3 records (local-records", id+" dropped")
		require.Equal(t, 2, strings.Count(audit, "quarantine drop by User:ANONYMOUS"), audit)
	})
}

func TestShortQuarantineListBeginsWithTheOnlyCopies(t *testing.T) {
	redundant := client.QuarantineEntry{QuarantineEntry: messages.QuarantineEntry{
		Reason: messages.RemovalReversal, Redundant: true,
	}}
	entries := slices.Repeat([]client.QuarantineEntry{redundant}, 1000)
	entries[700].QuarantineEntry = messages.QuarantineEntry{ID: "tail", Reason: messages.RemovalTargetTail}
	var b strings.Builder
	require.NoError(t, quarantineOptions{}.list(entries, &b))
	require.Regexp(t,
		`ONLY-COPY\ntail .* maybe\n(.* no\n){4}and 995 more entries.*\n.*999 reversal, 1 target-tail; 1 may be`,
		b.String())
}
