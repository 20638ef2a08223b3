// Package bench benchmarks real Kagami processes: mirroring throughput, failover time, the cost of
// idle partitions, high-latency links and throttling. Each Test function prints Markdown tables to
// standard output and asserts nothing about speed. Start with TestTargets in targets_test.go, which
// `make bench` runs.
//
// The benchmarks take minutes and need an idle machine, so they require a build tag:
//
//	go test -tags bench -count=1 -timeout 60m -v -run '^TestFailoverTime$' ./test/bench
//
// Each test's comment lists its environment variables, with defaults in parentheses. Lists are
// comma-separated, and "none" is the empty list. KAGAMI_BENCH_PROFILE names an existing directory
// for profiles and node logs. KAGAMI_BENCH_CLUSTER_SETTINGS is a list of key=value settings for
// the nodes of TestTargets and TestClusterIdleMemoryAndCPU.
package bench
