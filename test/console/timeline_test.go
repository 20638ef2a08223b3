//go:build integration

package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"kagami/test/nodetest"
)

// box is the bounding box of an element, in pixels.
type box struct{ Left, Top, Right, Bottom float64 }

func (a box) overlaps(b box) bool {
	horizontally := a.Left < b.Right && b.Left < a.Right
	return horizontally && a.Top < b.Bottom && b.Top < a.Bottom
}

func (b *browser) boxes(selector string) []box {
	b.t.Helper()
	return evaluate[[]box](b, `[...document.querySelectorAll(%q)].map(e => e.getBoundingClientRect())
		.map(r => ({Left: r.left, Top: r.top, Right: r.right, Bottom: r.bottom}))`, selector)
}

func TestTimelineLabelsOverlapNeitherEachOtherNorLines(t *testing.T) {
	t.Parallel()
	// The times of the incidents, newest first, in thousandths of the timeline.
	scenes := map[string][]int{
		"recent": {1000, 990, 980, 975, 900, 0},
		"early":  {60, 20, 2, 1, 0},
		"middle": {560, 520, 480, 440},
		"spread": {950, 800, 650, 500, 350, 200, 50},
		"burst":  {700, 700, 700, 700, 700, 700, 700, 700, 700, 100},
	}
	titles := []string{"failover by User:ANONYMOUS", "source lost", "reverse by User:" + strings.Repeat("W", 50)}
	node, err := url.Parse(nodetest.Start(t, t.TempDir()).AdminURL())
	require.NoError(t, err)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.URL.Path, "console/events") {
			httputil.NewSingleHostReverseProxy(node).ServeHTTP(w, r)
			return
		}
		type object = map[string]any
		var marks []object
		for i, at := range scenes[r.FormValue("mirror")] {
			marks = append(marks, object{"timeMs": at, "title": titles[i%len(titles)], "severity": "notable"})
		}
		json.NewEncoder(w).Encode(object{
			"marks": marks, "fromMs": 0, "toMs": 1000, "buckets": []object{{}}, "incidents": object{"total": 0},
		})
	}))
	t.Cleanup(server.Close)
	b := openBrowser(t, server.URL)
	for scene, times := range scenes {
		evaluate[bool](b, `(location.hash = '#/audit?mirror=%s', true)`, scene)
		b.await("main", "the marks of "+scene, func(string) bool { return len(b.boxes(".labels path")) == len(times) })
		for _, width := range []int64{390, 1280} {
			b.do(chromedp.EmulateViewport(width, 720))
			evaluate[bool](b, `dispatchEvent(new Event('redraw'))`)
			where := fmt.Sprintf("%s at %d pixels", scene, width)
			frame := b.boxes(".timeline")[0]
			labels := b.boxes(".labels text")
			lines := b.boxes(".labels line, .labels path")
			require.GreaterOrEqual(t, len(labels), min(len(times), 6), where)
			for i, label := range labels {
				require.GreaterOrEqual(t, label.Left, frame.Left, where)
				require.LessOrEqual(t, label.Right, frame.Right, where)
				for _, other := range append(labels[:i:i], lines...) {
					require.False(t, label.overlaps(other), "%s: label %v overlaps %v", where, label, other)
				}
			}
		}
		b.checkLayouts("timeline-" + scene)
	}
}
