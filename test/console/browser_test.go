//go:build integration

package console

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"kagami/test/kafka"
	"kagami/test/testkit"
)

// browser is one Chromium tab.
type browser struct {
	t   *testing.T
	ctx context.Context
}

// openBrowser loads a page. The test fails if a script throws or the page violates its security policy.
func openBrowser(t *testing.T, url string) *browser {
	t.Helper()
	kafka.RequireProgram(t, "chromium")
	path, err := exec.LookPath("chromium")
	require.NoError(t, err)
	// The options omit --no-sandbox, because chromedp adds that flag itself when run as root.
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.DisableGPU,
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true))
	ctx, cancelTimeout := context.WithTimeout(context.Background(), 10*time.Minute)
	ctx, cancelAllocator := chromedp.NewExecAllocator(ctx, options...)
	ctx, cancelTab := chromedp.NewContext(ctx)
	var reader sync.WaitGroup
	t.Cleanup(func() { cancelTab(); cancelAllocator(); cancelTimeout(); reader.Wait() })
	b := &browser{t, ctx}
	b.do(chromedp.EmulateViewport(1280, 720))
	messages := chromedp.Console(ctx)
	reader.Go(func() {
		for m, err := range messages {
			// Fail the test on errors in the browser's console. Ignore failed API requests, because
			// some tests cause them on purpose.
			if err == nil && !strings.Contains(m.URL, "/api/") &&
				(m.Type == chromedp.ConsoleError || m.Type == chromedp.ConsoleException) {
				t.Errorf("browser console: %s (%s:%d)", m.Text, m.URL, m.Line+1)
			}
		}
	})
	b.do(chromedp.Navigate(url))
	return b
}

func (b *browser) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	require.NoError(b.t, chromedp.Do(b.ctx, steps...))
}

func evaluate[T any](b *browser, format string, args ...any) T {
	b.t.Helper()
	v, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](fmt.Sprintf(format, args...), chromedp.EvalAwaitPromise))
	require.NoError(b.t, err)
	return v
}

// text returns the text of all elements that match a CSS selector.
func (b *browser) text(selector string) string {
	b.t.Helper()
	return evaluate[string](b, `[...document.querySelectorAll(%q)].map(e => e.innerText).join('\n')`, selector)
}

// await waits until ok accepts the text of the elements that match a CSS selector. what describes
// the expected text in the failure message.
func (b *browser) await(selector, what string, ok func(text string) bool) {
	b.t.Helper()
	testkit.Await(b.t, what+" in "+selector, func() error {
		if ok(b.text(selector)) {
			return nil
		}
		return fmt.Errorf("the page shows:\n%s", b.text("main"))
	})
}

func (b *browser) awaitText(selector, want string) {
	b.t.Helper()
	b.await(selector, want, func(text string) bool { return strings.Contains(text, want) })
}

// click waits until an element matches the CSS selector and contains text, and clicks the first
// such element.
func (b *browser) click(selector, text string) {
	b.t.Helper()
	testkit.Await(b.t, "a click on "+text+" in "+selector, func() error {
		if evaluate[bool](b, `[...document.querySelectorAll(%q)].some(e => e.innerText.includes(%q) && !e.click())`,
			selector, text) {
			return nil
		}
		return fmt.Errorf("the page shows:\n%s", b.text("main"))
	})
}

// search types text into the empty search box, and waits until the page shows the result for all of it.
// The result for a prefix can look the same, but the search that follows returns to the first page.
func (b *browser) search(text string) {
	b.t.Helper()
	b.do(chromedp.SendKeys("input[name=search]", text))
	b.await(fmt.Sprintf("main:has(input[name=search][value=%q]):not(:has([aria-busy]))", text),
		"the result of the search", func(page string) bool { return page != "" })
}

// open clicks the named view in the console's menu and waits for the view's heading.
func (b *browser) open(view string) {
	b.t.Helper()
	b.click("nav a", view)
	b.awaitText("h1", view)
}

// checkLayouts shows the current page in a narrow, a dark and a light layout, and fails the test if
// the page is wider than the window. If KAGAMI_SCREENSHOTS names a directory, it saves a screenshot
// of each layout there, with scene as the start of the file name.
func (b *browser) checkLayouts(scene string) {
	b.t.Helper()
	for _, layout := range []struct {
		name, scheme string
		width        int64
	}{{"narrow", "light", 390}, {"dark", "dark", 1280}, {"light", "light", 1280}} {
		b.do(chromedp.EmulateViewport(layout.width, 720))
		_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: layout.scheme}},
		})
		require.NoError(b.t, err)
		require.LessOrEqual(b.t, evaluate[int64](b, `document.documentElement.scrollWidth`), layout.width,
			"width of %s in the %s layout", scene, layout.name)
		if dir := os.Getenv("KAGAMI_SCREENSHOTS"); dir != "" {
			png, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
			require.NoError(b.t, err)
			require.NoError(b.t, os.WriteFile(filepath.Join(dir, scene+"-"+layout.name+".png"), png, 0o644))
		}
	}
}
