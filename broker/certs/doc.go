// Package certs configures TLS for listeners from Kafka's ssl.* settings. [Server] supplies the
// configuration for each handshake and reloads stores that change on disk. [Rules] maps a client
// certificate's subject to a principal. Errors never contain passwords or keys.
package certs
