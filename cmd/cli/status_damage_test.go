package cli

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/fsm/protection"
	"kagami/messages"
	"kagami/messages/batch"
	"kagami/test/nodetest"
	"kagami/test/testkit"
	"kagami/test/virtual"
)

func TestStatusAndFailoverNameAnOfflineLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		a, b := sitesMirroringAll(t, "mirror.state.topic.num.partitions=1")
		lose := func(log, reason string) {
			nodetest.Stop(t, b.node)
			require.NoError(t, os.RemoveAll(filepath.Join(b.dir, log)))
			b.start()
			require.Contains(t, b.awaitEverywhere(protection.AtRisk, reason), "troubleshoot.md#a-log-is-damaged")

			ctx, interrupt := context.WithTimeout(t.Context(), testkit.Timeout)
			defer interrupt()
			out := &triggerWriter{text: "Waiting until", f: interrupt}
			w := struct{ io.Writer }{out}
			require.NotEqual(t, exitOK, run(ctx, []string{"failover", "--yes", "-b", b.address}, w, w))
			waiting, failure, _ := strings.Cut(out.String(), "Not yet writable")
			require.Contains(t, waiting, "Warning: "+reason)
			require.Contains(t, failure, reason)
		}
		lose("orders-0", "topic orders: the log of partition 0 is damaged")
		b.awaitWritable()

		// The stop has been requested and the source is lost, but the topics have still not failed over.
		nodetest.Stop(t, a.node)
		require.NoError(t, os.Mkdir(filepath.Join(b.dir, "orders-0"), 0o700))
		lose(messages.MirrorStateTopic+"-0", "topics orders, t: the mirror's state log __mirror_state-0 is damaged")
	})
}

func TestDamageIsReportedThroughRestartOutageAndFailover(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const reason = "t-0: its log is damaged"
		a, b := sitesMirroringAll(t, "kagami.scrub.interval.ms=1000")
		a.produce(1) // the mirror rereads the last batch, so damage an earlier one
		b.awaitCopyOf(a)
		segment, err := os.OpenFile(filepath.Join(b.dir, "t-0", "00000000000000000000.log"), os.O_WRONLY, 0)
		require.NoError(t, err)
		_, err = segment.WriteAt([]byte("damage"), batch.HeaderSize)
		require.NoError(t, errors.Join(err, segment.Close()))
		b.awaitEverywhere(protection.AtRisk, reason)

		nodetest.Stop(t, a.node)
		nodetest.Stop(t, b.node)
		b.start()
		b.awaitStatus(exitFailed, "the source is down")
		b.awaitEverywhere(protection.AtRisk, reason)
		for range 2 {
			require.Regexp(t, `\nt +1 .* unknown\n`,
				b.kagami(exitOK, "", "failover --yes", "Also lost: topic t: its log is damaged"))
		}
		b.awaitEverywhere(protection.FailedOver, reason)
		b.kagami(exitOK, "", "audit --mirror m", "damaged or never known to be complete")
	})
}
