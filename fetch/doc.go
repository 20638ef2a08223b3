// Package fetch is the client that a mirror uses to read its source cluster.
//
// [Source] reads metadata: topics, configs, group offsets, ACLs and the source's own mirrors
// (source*.go). [Worker] replicates the partitions that one source broker leads. It sends Fetch
// requests, validates the batches and passes them unchanged to each partition's [Sink]. It reports
// leader changes, epoch conflicts and failures as an [Event] to the partition's owner, which is the
// code that added the partition to the worker. It records progress in a [Lag].
//
// To follow a batch, read worker.go, which shows a worker's parts, and then fetch_loop.go,
// appenders.go, decide.go and process_response.go. Log divergence is detected in divergence.go and
// located in common_prefix.go. TLS and SASL are in package auth.
//
// To the source, this package looks like a consumer without a group. It never writes to the
// source, and never decompresses or modifies a batch.
package fetch
