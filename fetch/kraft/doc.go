// Package kraft is the client of an Apache Kafka cluster into which Kagami copies topics, as a mirror's target or in a
// return. It sends the requests of an administrator and those of a broker: registration, heartbeats, ISR changes and
// replica fetches.
//
// Start with [Cluster], which talks to the brokers, and [Controller], which talks to the active KRaft
// controller. [Metadata] follows the controller's log. The package makes no decisions and retries
// nothing, except that Metadata reconnects by itself.
//
// [CredentialReader] follows the same log on a mirror's source, to import its SCRAM users.
package kraft
