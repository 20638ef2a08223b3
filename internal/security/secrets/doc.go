// Package secrets encrypts the passwords and credentials in the metadata log.
//
// A [Ring] holds a node's keys. It seals (encrypts) and opens (decrypts) values, each tied to its
// location by a [Binding]. Errors and formatted output never contain keys or plaintext.
package secrets
