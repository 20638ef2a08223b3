// Package proto defines the messages of actor RPC between nodes. [ActorRequest] and
// [ActorResponse] are the envelopes, and carry a [Query] and a [QueryResult]. The code is
// generated from kagami_actor.proto, so start reading there.
package proto

//go:generate go run ./gen
