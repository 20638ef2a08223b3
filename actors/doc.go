// Package actors holds what all actors of a node share: the actor system, supervision, leadership
// notifications and request helpers. The actors themselves are in its subpackages, which ARCHITECTURE.md lists.
//
// An actor's state is accessed only from Receive, which never blocks. Disk, journal and network
// calls run in worker goroutines that report back with a message. Every actor can rebuild its
// state from the logs, so [Props] simply restarts one that panics. Record batches never pass
// through a mailbox.
package actors
