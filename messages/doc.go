// Package messages defines the values that Kagami's components exchange: identifiers such as
// [TopicPartition], the mirror partition [State], each controller [Command] with its [Outcome],
// and sentinel errors. Start with state.go and commands.go.
//
// Values are immutable by convention. A receiver never modifies them, including their maps and
// slices.
//
// The subpackages hold coordinator requests (groups, txns) and encodings: record batches (batch),
// Kafka protocol extensions and stored records (wire), and actor RPC (proto).
package messages
