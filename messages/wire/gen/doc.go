// Command gen generates the structs, codecs and registry of package wire from the files in
// messages/wire/schema, which use Kafka's JSON message format. Run it with `go generate
// ./messages/wire`. A test fails if the committed output is stale.
//
// schema.go parses the definitions and rejects unsupported features, such as the records type.
// emit.go writes the types, and emit_codec.go the encoders and decoders.
package main
