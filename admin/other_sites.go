package admin

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"kagami/internal/config"
)

// refuseOtherSites keeps a web page of another site from using this server through the browser of
// someone who can reach it.
//
// A page can send a cross-site request, or point its own DNS name at this server (DNS rebinding)
// and then also read the responses. TLS and passwords prevent the latter, because a browser ties
// both to the name. Without them, only the Host header reveals it.
func refuseOtherSites(cfg Config, next http.Handler) http.Handler {
	next = http.NewCrossOriginProtection().Handler(next)
	if cfg.TLS != nil || cfg.User != "" {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !cfg.acceptsHost(r) {
			http.Error(w, "the Host header is not a name of this node: use an IP address, or add the name to "+
				config.AdminAllowedHosts, http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func (c Config) acceptsHost(r *http.Request) bool {
	host := strings.ToLower(strings.TrimSuffix((&url.URL{Host: r.Host}).Hostname(), "."))
	if _, err := netip.ParseAddr(host); err == nil || host == "" || host == "localhost" || isProbe(r) {
		return true
	}
	if slices.ContainsFunc(c.Hosts, func(name string) bool { return strings.EqualFold(name, host) }) {
		return true
	}
	if c.LoopbackOnly {
		return false
	}
	// Monitoring uses names that a node cannot know. Service names, as in Compose and Kubernetes, are
	// safe for all paths, because nobody can register them in the public DNS.
	dot := strings.LastIndexByte(host, '.')
	return r.URL.Path == "/metrics" || r.URL.Path == "/healthz/mirrors" || dot < 0 ||
		slices.Contains([]string{"svc", "local", "internal"}, host[dot+1:])
}

// isProbe reports whether r is a liveness or readiness check.
func isProbe(r *http.Request) bool { return r.URL.Path == "/healthz" || r.URL.Path == "/readyz" }
