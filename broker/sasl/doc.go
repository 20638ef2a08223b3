// Package sasl implements the server side of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER.
// A [Mechanism] starts one [Exchange] per authentication, which processes the client's tokens in
// turn. Start with mechanism.go.
//
// Errors that wrap [ErrAuthenticationFailed] are safe to send to the client: they contain no
// secrets and do not reveal whether a user exists.
package sasl
