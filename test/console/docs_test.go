//go:build integration

package console

import (
	"context"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"kagami/admin/manual"
	"kagami/docs"
	"kagami/node"
	"kagami/test/nodetest"
)

func TestConsoleOpensThePagesThatItNames(t *testing.T) {
	t.Parallel()
	cfg, err := node.LoadConfig("", nodetest.Settings(t.TempDir()))
	require.NoError(t, err)
	cfg.Docs = manual.Handler(docs.Files)
	n, err := node.Start(t.Context(), cfg, zap.NewNop(), zap.NewAtomicLevel())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close(context.Background())) })

	// The node repeats the name of an unknown mirror in its error message.
	b := openBrowser(t, n.AdminURL()+"/#/audit?mirror=see+docs/how-to/failover.md%23flink-and-spark.")
	follow := func(selector, text string) {
		b.awaitText(selector, text)
		b.do(chromedp.Navigate(evaluate[string](b,
			`[...document.querySelectorAll(%q)].find(a => a.innerText === %q).href`, selector, text)))
	}
	follow(".notice a", "docs/how-to/failover.md#flink-and-spark")
	b.awaitText(":target", "Flink and Spark")
	b.checkLayouts("docs")
	follow("nav a", "Console")
	follow("nav a", "Docs")
	follow("article a", "configuration")
	b.awaitText("article table", "log.dirs")
	b.checkLayouts("docs-tables")
}
