// Package proto defines the messages of actor RPC between nodes. The code is generated from
// kagami_actor.proto, so start reading there. [Status] carries an error to another node.
package proto

//go:generate go run ./gen
