// Package world tests the whole product on virtual time. Single nodes with default timers, franz-go
// applications and the kagami commands run in one bubble of [kagami/test/virtual].
//
// A world has the sites A, B and sometimes C. B mirrors A, C mirrors B, and A mirrors B after a failback. In
// some worlds A looks like Apache Kafka to B, which then cannot fence it. Several teams own topics and run
// applications on one site each. A generated scenario changes the source, injects faults and acts as the
// operator. A scripted test takes the same steps in a fixed order.
//
// The oracle knows only what clients were told and what commands printed. A record is readable if a
// read_committed consumer gets it. A failure names one of the rules below.
//
// These rules apply at every look, which follows each step. They say what a failover would leave, so a hazard
// is found even if none follows:
//
//	window        Every selected record that the source committed before the stated window, and still had,
//	              is readable. A failover's report is held to the same.
//	limit         Nothing is called protected whose window is unknown or above 30 s, or that is paused or has
//	              been stopped with a loss. Progress waits for five minutes before it moves on.
//	progress      No group offset has passed input whose results are missing, unless the status says so.
//	purge         The same holds for the log start, except after a gap.
//	undone-work   The same holds for both if the results are newer than the consistent point.
//	connector     The same holds for the records of a progress topic.
//	offsets       No group offset lies beyond the log end, or beyond records that replaced those it stood for.
//	removal       A readable record disappears only through a purge, compaction, a failover, a failback, --force
//	              or the removal of its topic. Except for compaction, a copy keeps it for kagami quarantine export.
//	commit        A readable transactional record was committed on the source.
//	duplicate     No record is readable twice, even if its producer has retried it on another site.
//	access        A grant, its revocation and a DENY apply to the copy after one sync, and stay on the source.
//	read-only     Only a team's home, and a former one without a fence, accept writes. Nobody can purge or grow
//	              a copy, and the source's administrator cannot administer it.
//
// These apply to a failover, a stop or a switchover:
//
//	rollback      Only a failover without --latest removes records, and only those of transactions. Its report
//	              counts them, as its --dry-run did.
//	atomicity     At the consistent point, a transaction is readable in all of its topics or in none, and only
//	              with the earlier ones of its transactional ID. Purged and compacted records do not count.
//	isolation     Whatever happens in one team's topics, the rollback of another team with a healthy copy
//	              removes at most five seconds of its transactions.
//	point         A team keeps its consistent point for as long as its later commits span less than a minute.
//	work          No application skips work unless a command named its group or topic beforehand. One that
//	              was called exact repeats none.
//	position      A consumer that stores its position outside Kafka, and has read all that the source had,
//	              skips no new record, unless the report names the topic.
//	moved-group   No group is moved past a record, readable or not. An idle one that has none left before the offset
//	              jump is moved past that, unless the report names the topic.
//	retry         What the new home acknowledges to a producer that has kept running is at that offset.
//	confirmation  A repeated commit is confirmed only if all of the transaction is readable, and always if the
//	              move proves that.
//	refusal       A switchover changes nothing while a producer or a consumer uses the source, and a repeated
//	              one notices a late write.
//	kept-access   What the former home revokes or denies afterwards does not stop the applications.
//
// A rewind is a failover, and its rules replace that for the rollback:
//
//	rewind        Nothing that was written after the printed time is readable in a rewound topic, and everything from
//	              before the point's printed window is, unless it had been purged by then. The configs return. The
//	              report counts what is removed, as its --dry-run did, and a refusal changes nothing. A point that was
//	              available before a mistake on the source still is afterwards, with the superseded records and
//	              tombstones that its configs kept.
//
// The rest are:
//
//	command       A command that exits with 0 has done what it says. A failover, a failback and a switchover
//	              of a protected mirror succeed, also after topics have been deleted, recreated or retired.
//	accident      The mirror adopts no local topic, follows no other cluster, closes no loop, keeps no deleted
//	              key, and gives up no local write without --force. It reports a recreated topic, and follows the
//	              deletion of an ephemeral one.
//	recovery      When the faults end, the mirror becomes protected or names what the operator must do, and
//	              the applications run.
//	agreement     kagami check, kagami status, the console, the health endpoint and the metrics have the same
//	              level and the same kinds of risks and notes.
//	audit         At the end of a generated scenario, kagami audit has each command that has changed a mirror once,
//	              in order and with its user, and no other. A move costs what its report counts. Another command costs
//	              the readable records that it has removed and that the source did not have.
//
// known_test.go lists the violations that are tolerated until the product is fixed.
// Where a rule does not apply by design, a comment beside its check says why.
//
// No scenario has a target or a return, because their guest joins the KRaft quorum of Apache Kafka, which cannot run on
// virtual time. The simulation in package fsm/feed and the seeds in test/e2e cover those.
package world
