package admin

import (
	"cmp"
	"embed"
	"net/http"
	"time"
)

// consoleTimeout limits one API request from the web console. It is long enough to replay the
// history of a large mirror for the audit view.
const consoleTimeout = time.Minute

// consoleFiles holds the web console, which browsers load as it is. It gets its data from /api.
//
//go:embed console
var consoleFiles embed.FS

// contentSecurityPolicy confines the console to this server. It also forbids inline scripts and, in
// browsers with Trusted Types, the DOM functions that parse strings as HTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src " +
	"'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

func serveConsole(w http.ResponseWriter, r *http.Request) {
	http.ServeFileFS(w, r, consoleFiles, "console/"+cmp.Or(r.PathValue("file"), "index.html"))
}

// withBrowserHeaders sets the headers that protect every response in a browser.
func withBrowserHeaders(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store") // a cached status could look healthy when it is not
		w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
		next.ServeHTTP(w, r)
	})
}
