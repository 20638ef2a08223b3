// Package deploy tests the files under deploy/ with real nodes. The tests of the alert rules and
// the dashboard need Prometheus and the build tag "integration". The tests of the Helm chart need
// Helm: run `make test-deploy`. The test of the container image needs Podman: run `make test-image`.
package deploy

//go:generate cp ../../deploy/prometheus/alerts.yml ../../deploy/helm/kagami/alerts.yml
