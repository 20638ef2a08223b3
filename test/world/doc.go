// Package world tests the whole product on virtual time. Single nodes with default settings, franz-go
// applications and the kagami commands run in one bubble of [kagami/test/virtual].
//
// A world has the sites A, B and sometimes C. B mirrors A, C mirrors B, and A mirrors B after a failback.
// Several teams own topics and run applications on one site each. A generated scenario changes the source,
// injects faults and acts as the operator. A scripted test takes the same steps in a fixed order.
//
// The oracle knows only what clients were told and what commands printed. A record is readable if a
// read_committed consumer gets it. A failure names one of these rules:
//
//	window      Every selected record that the source committed before the stated window, and still had,
//	            is readable after a failover.
//	removal     A readable record disappears only through a purge, compaction, a failover, a failback or
//	            --force. The last three keep it for kagami quarantine export, and a failover counts it,
//	            as its --dry-run did.
//	work        No application skips work unless a command named its group or topic beforehand. One that
//	            was called exact repeats none. None reads an aborted record.
//	position    A consumer that stores its offsets outside Kafka, and has read all that the source had,
//	            skips no new record after a failover, unless the report names the topic.
//	duplicate   No record is readable twice, even if its producer has retried it on another site.
//	isolation   Whatever happens in one team's topics, the rollback of another team with a healthy copy
//	            removes at most five seconds of its transactions.
//	point       A team keeps its consistent point for as long as its later commits span less than a minute.
//	command     A command that exits with 0 has done what it says. A failover, a failback and a switchover
//	            of a protected mirror succeed.
//	recovery    When the faults end, the mirror becomes protected or names what the operator must do, and
//	            the applications run.
//	agreement   kagami check, kagami status, the console, the health endpoint and the metrics have the same
//	            level and the same kinds of risks and notes.
//
// known_test.go lists the violations that are tolerated until the product is fixed.
package world
