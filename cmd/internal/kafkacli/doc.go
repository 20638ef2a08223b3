// Package kafkacli implements the Kafka-compatible command line tools: [ClusterMirrors]
// (mirrors*.go), [Configs] (configs*.go), [ACLs] (acl*.go) and [DumpLog] (dump*.go). Each function
// takes the arguments and output streams and returns an exit code. The option parsing that they
// share is in flags.go.
//
// Output that KIP-1279 or Apache Kafka's tools define must match them byte for byte. The tools
// never print passwords.
//
// [StateLog] and [MetadataLog] read a running cluster's internal logs for package audit. The
// commands kagami acl and kagami user share [ACLOptions] and the requests for ACLs and SCRAM users.
package kafkacli
