// Package broker is Kagami's Kafka protocol server. [Server] owns the listeners, connections and
// fetch sessions. It stores no data and reaches partitions, metadata and coordinators through the
// interfaces in [Deps].
//
// Each API has a file NN_name.go, where NN is its key. The file's header states the supported
// versions and any differences from Kafka. Keys from 2094 are the mirror APIs of KIP-1279, and
// keys from 2190 serve Kagami's own tools.
//
// To follow a request, read these files in order:
//
//	server.go           accepts connections and limits their number
//	authentication.go   TLS and SASL
//	conn.go, frame.go   reads, decodes and dispatches requests in order
//	apis.go             the table of keys, versions and handlers
//	errors.go           maps Go errors to Kafka error codes
//	throttle.go         applies client quotas
//	response_writer.go  writes responses, with sendfile for records
//
// An invalid request or a panic in a handler closes only that connection.
//
// When writing a handler, note that kmsg encodes a nil slice in a nullable field as null, on which
// some clients fail. Use an empty slice wherever Kafka does.
package broker
