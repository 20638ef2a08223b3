// Package config defines and validates the configs of nodes, topics, mirrors and groups.
//
// A [Def] describes one key, and a [Set] holds all keys of one resource type. [Values] provides
// typed access to effective values. Start with def.go; broker.go, topic.go and mirror.go hold most
// definitions. After changing one, run `go generate` to update the configuration reference.
//
// The package stores no values itself, and its errors never include passwords.
package config

//go:generate go test . -run TestReferenceIsUpToDate -update
