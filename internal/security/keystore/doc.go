// Package keystore implements Kafka's ssl.* settings. [Store] loads keys and trusted certificates
// in the PEM, JKS and PKCS12 formats, and rereads the file on every call. [ParseVersions] selects
// TLS versions and cipher suites. Errors never contain passwords or key material.
package keystore
