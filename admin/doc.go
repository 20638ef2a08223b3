// Package admin is a node's HTTP server. It serves health probes, Prometheus metrics, the web
// console, and the JSON API behind the console and `kagami query`.
//
// [Server] keeps no cluster state: it calls [Queries] for each request and takes a fresh [Sample]
// for each scrape. It never reveals secrets and can change nothing but the log level. The routes
// are in server.go, and the table of metrics starts in metrics.go.
package admin
