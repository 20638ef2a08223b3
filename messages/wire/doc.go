// Package wire encodes the messages that franz-go's kmsg lacks: the requests and responses of
// KIP-1279 and of Kagami's tools, and the records of the metadata log and the internal topics.
// Most of it is generated from the files in schema/, so start reading there.
//
// Requests and responses implement kmsg.Request and kmsg.Response, and kgo can send them after
// [RaiseMaxVersions]. Create messages with their New functions, because some defaults are not
// zero.
//
// Decoders are safe for untrusted input. They never panic, allocate in proportion to the input,
// reject unknown versions and trailing bytes, and preserve unknown tagged fields.
package wire

//go:generate go run ./gen
