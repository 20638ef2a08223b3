// Package feed decides how a mirror feeds an unmodified Apache Kafka cluster. See docs/design/target.md.
//
// A [Feed] has no I/O, clock or goroutines. [Feed.Decide] takes both clusters' views, the stored state and the time,
// and returns the next actions and the status. The caller carries out each [Action], fills in its results and passes it
// to [Feed.Done]. [Feed.Fetch] decides the response to one of the target's brokers.
//
//	feed.go          the inputs, and the order of a decision's steps
//	actions.go       what the caller carries out
//	agenda.go        the actions that a decision starts, at most one of each kind at a time
//	topics.go        the states of a topic, its creation and its deletion
//	partitions.go    the states in which the guest takes, leads and leaves a partition
//	placement.go     the hosts of new partitions
//	replicas.go      reassignments, and brokers that are cordoned or unregistered
//	leader.go        the high watermark and the ISR of a partition that the guest leads
//	in_sync.go       when the next host may restart
//	lineage.go       the leader epoch that each offset has on the target
//	rewrite.go       how a local batch becomes the target's
//	compar*.go       where a log of the target differs from the local one
//	count.go         how many records an adoption affects
//	adopt.go         what the target keeps of a topic that it had before
//	adopt_order.go   the order of an adoption, which leaves one usable copy at every moment
//	adopt_groups.go  the offsets that the target had in adopted topics
//	rejoin.go        topics that have failed over to this cluster, and that the target follows again later
//	replace.go       topics of the target that make way for their namesakes
//	configs.go       the lock, and the order in which topic configs change
//	serve.go         how far the partitions are served
//	cycles.go        group offsets, progress topics and log start offsets, none of which overtakes the records
//	originals.go     what a promotion needs if Kagami is lost
//	access*.go       ACLs, quotas and group configs
//	strays.go        partitions of other topics that the target has given to the guest
//	release.go       the handover after a stop, and the end of the target
//	verify.go        reading the copy back
//	status.go        what a decision reports
//	return*.go       the switchover and the end of a return, whose topics are writable on this cluster
//
// Only the state in metadata.Target survives a restart. A new feed derives everything else from the two clusters.
package feed
