package admin

import (
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
)

// authenticate enforces the client certificate and password that cfg requires. /healthz and
// /readyz are exempt, because health probes have no credentials.
func authenticate(cfg Config, next http.Handler) http.Handler {
	if cfg.User == "" && !cfg.ClientCertificate {
		return next
	}
	user := sha256.Sum256([]byte(cfg.User))
	password := sha256.Sum256([]byte(cfg.Password))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isProbe(r) {
			next.ServeHTTP(w, r)
			return
		}
		if cfg.ClientCertificate && (r.TLS == nil || len(r.TLS.VerifiedChains) == 0) {
			http.Error(w, "a client certificate is needed", http.StatusForbidden)
			return
		}
		if cfg.User == "" {
			next.ServeHTTP(w, r)
			return
		}
		u, p, _ := r.BasicAuth()
		hu := sha256.Sum256([]byte(u))
		hp := sha256.Sum256([]byte(p))
		if subtle.ConstantTimeCompare(hu[:], user[:])&subtle.ConstantTimeCompare(hp[:], password[:]) != 1 {
			w.Header().Set("WWW-Authenticate", `Basic realm="kagami", charset="UTF-8"`)
			http.Error(w, "user and password are needed", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}
