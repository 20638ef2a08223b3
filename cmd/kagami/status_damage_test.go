package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"kagami/internal/protection"
	"kagami/messages"
	"kagami/test/nodetest"
	"kagami/test/testkit"
)

func TestStatusAndFailoverNameAnOfflineLog(t *testing.T) {
	t.Parallel()
	a, b := sitesMirroringAll(t, "mirror.state.topic.num.partitions=1")
	lose := func(log, reason string) {
		nodetest.Stop(t, b.node)
		require.NoError(t, os.RemoveAll(filepath.Join(b.dir, log)))
		b.start()
		require.Contains(t, b.awaitEverywhere(protection.AtRisk, reason), `"A log is damaged"`)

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
}
