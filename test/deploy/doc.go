// Package deploy tests the files under deploy/ with real nodes. The alert rules and the dashboard
// need Prometheus and are in the integration tier. The chart needs Helm: run `make test-deploy`.
package deploy
