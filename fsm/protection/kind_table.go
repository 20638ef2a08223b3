package protection

//go:generate go test . -run TestReferenceIsUpToDate -update

// kindTable declares every kind of finding. docs/reference/checks.md is generated from it, and lists the kinds of
// each check in this order. The tests compare it with the findings that the other packages build.
var kindTable = []kindInfo{
	{
		kind: KindStopped, check: CheckTopics, severity: risk, traits: notCopied | retirable,
		meaning: "Mirroring of a topic was stopped. The topic no longer counts once it is switched over, " +
			"[retired](commands.md#kagami-retire) or excluded, and it does not count during a failback or a return.",
	},
	{
		kind: KindOldSourceWrites, check: CheckTopics, severity: risk, waivable: true,
		meaning: "A topic has taken records on the [old source](../design/protection.md#the-old-source) since it has " +
			"moved. The risk lasts until a reversal, an undo or a waiver, which covers only that move.",
	},
	{
		kind: KindOldSourceCommits, check: CheckOffsets, severity: risk, waivable: true,
		meaning: "A group has committed on the [old source](../design/protection.md#the-old-source) since its topics " +
			"have moved. The risk ends like `old-source-writes`.",
	},
	{
		kind: KindSkipped, check: CheckTopics, severity: risk, traits: notCopied | retirable,
		meaning: "A source topic has not been started, because it matches the pattern of an earlier stop.",
	},
	{
		kind: KindConflict, check: CheckTopics, severity: risk, traits: notCopied | retirable,
		meaning: "A different topic on this cluster has the name of a source topic. If that topic belongs to another " +
			"mirror, the finding names the mirror.",
	},
	{
		kind: KindOtherMirror, check: CheckTopics, severity: riskOrNote, waivable: true, traits: retirable,
		meaning: "A selected topic belongs to another mirror of the same source, and fails over only with that " +
			"mirror. This is a risk if the topic is stopped in that mirror.",
	},
	{
		kind: KindNotStarted, check: CheckTopics, severity: riskOrNote, traits: notCopied | retirable,
		meaning: "A selected source topic could not be created on this cluster. " +
			"This is a note until Kagami has tried to create it.",
	},
	{
		kind: KindMissingPartitions, check: CheckTopics, severity: risk, traits: notCopied,
		meaning: "A source topic has partitions that could not be created on this cluster.",
	},
	{
		kind: KindDeleted, check: CheckTopics, severity: riskOrNote, traits: cause | retirable,
		meaning: "The source no longer has a mirrored topic. This is a note if the " +
			"[deletion is ordinary](../design/protection.md#deleted-topics). This kind also reports a copy whose " +
			"removal waits, because the guest may not delete it on the target.",
	},
	{
		kind: KindRecreated, check: CheckTopics, severity: risk, traits: notCopied | cause | retirable | affectsWork,
		meaning: "The source has a new topic with the name of a mirrored one. The new topic is not mirrored, so " +
			"groups that write to it may skip work after a failover.",
	},
	{
		kind: KindDenied, check: CheckTopics, severity: risk, traits: notCopied | retirable,
		meaning: "The source denies all access to a selected topic.",
	},
	{
		kind: KindTopicsHidden, check: CheckTopics, severity: risk, waivable: true,
		meaning: "The source may hide selected topics from the mirror's user. That user has no ACL that covers an " +
			"include pattern, and may not list the source's logs.",
	},
	{
		kind: KindMissing, check: CheckTopics, severity: riskOrNote, waivable: true,
		meaning: "The include list names a topic that neither cluster has. This is a note if the source has no other " +
			"topic that the name could be a mistake for.",
	},
	{
		kind: KindUnusedPattern, check: CheckTopics, severity: note,
		meaning: "An include pattern matches no topic.",
	},
	{
		kind: KindDefaultExclude, check: CheckTopics, severity: note,
		meaning: "A topic is not mirrored only because it matches `__.*`, " +
			"the default value of `mirror.topics.exclude`.",
	},
	{
		kind: KindExcluded, check: CheckTopics, severity: note,
		meaning: "The source has a topic that `mirror.topics.exclude` names, as it does after `kagami retire` or " +
			"`kagami reverse --exclude`. The exclusion also applies to a later topic of the same name.",
	},
	{
		kind: KindLeftover, check: CheckTopics, severity: note,
		meaning: "The source has only the [copy of a deleted " +
			"topic](../design/metadata-sync.md#clusters-that-mirror-each-other), and " +
			"Kagami does not mirror such a copy.",
	},
	{
		kind: KindSchemas, check: CheckTopics, severity: note,
		meaning: "The source has `_schemas`, the topic of a schema registry, and the mirror neither includes nor " +
			"excludes it.",
	},
	{
		kind: KindReversed, check: CheckTopics, severity: note,
		meaning: "The source mirrors the topic from this cluster, as it does during a failback.",
	},
	{
		kind: KindWritable, check: CheckTopics, severity: note,
		meaning: "This cluster has a writable copy of the topic, as it does after a failover. " +
			"Only a check before the topic is started reports this.",
	},
	{
		kind: KindLoopUnknown, check: CheckTopics, severity: note,
		meaning: "The source does not disclose whether it mirrors the topic from this cluster. " +
			"Only a check before the topic is started reports this.",
	},
	{
		kind: KindTargetPromoted, check: CheckTopics, severity: risk, traits: ofTarget | cause,
		meaning: "Topics were unlocked on the target without Kagami, so Kagami no longer copies records to them.",
	},
	{
		kind: KindTargetSplit, check: CheckTopics, severity: risk, traits: ofTarget,
		meaning: "Topics that were promoted on the target accept writes on this cluster too, " +
			"and neither cluster gets the records of the other.",
	},
	{
		kind: KindTargetPending, check: CheckTopics, severity: risk, traits: ofTarget,
		meaning: "Stopped topics do not accept writes on the target yet.",
	},
	{
		kind: KindTargetMoved, check: CheckTopics, severity: note, traits: ofTarget,
		meaning: "Stopped topics accept writes on the target, and are read-only on this cluster.",
	},
	{
		kind: KindTargetConflict, check: CheckTopics, severity: risk, traits: ofTarget | cause,
		meaning: "The target has another topic with the name of a mirrored one, and gets no group offsets until that " +
			"is [replaced](../design/reversal.md#replacing-a-topic).",
	},
	{
		kind: KindSourceLocked, check: CheckSettings, severity: risk, waivable: true,
		meaning: "A mirrored topic has the [lock](../design/target.md#the-lock) of a target on the source, " +
			"as after an aborted return. No cluster accepts its writes.",
	},
	{
		kind: KindLocalNamesake, check: CheckTopics, severity: note,
		meaning: "A topic was created on this cluster with the name of a source topic that matches the pattern of an " +
			"earlier stop. It may have been [deleted and created " +
			"again](../how-to/return.md#topics-that-were-deleted-meanwhile).",
	},
	{
		kind: KindTargetUnlocked, check: CheckTopics, severity: note, traits: ofTarget,
		meaning: "Topics were taken back from a lost target, and are not locked there. If that cluster returns, " +
			"it accepts writes too. The failover's report repeats this note.",
	},
	{
		kind: KindTargetLeftOut, check: CheckTopics, severity: note, traits: ofTarget,
		meaning: "Stopped topics accept writes on this cluster instead of the target, because they have failed over " +
			"with `--to kagami`, or while Kagami was not feeding the target.",
	},

	{
		kind: kindNone, check: CheckRecords, severity: riskOrNote,
		meaning: "A result without a kind gives a reason for the mirror's [status](#situations-and-checks) that no " +
			"other result explains, such as a paused partition or a coordinator that does not respond. Only `kagami " +
			"check` shows it in this form.",
	},
	{
		kind: KindSourceDown, check: CheckRecords, severity: risk, traits: outage | cause,
		meaning: "No broker of the source responds.",
	},
	{
		kind: KindSourceRefuses, check: CheckRecords, severity: risk, traits: outage | cause,
		meaning: "This cluster cannot log in to the source.",
	},
	{
		kind: KindSourceReplaced, check: CheckRecords, severity: risk, traits: outage | cause,
		meaning: "A cluster with another ID responds at the source's address.",
	},
	{
		kind: KindSourceUnreadable, check: CheckRecords, severity: risk, traits: outage | cause,
		meaning: "This cluster cannot read the source for another reason, and the source is not known to be down.",
	},
	{
		kind: KindLoginFails, check: CheckRecords, severity: risk,
		meaning: "New connections to the source fail, although the existing ones still work.",
	},
	{
		kind: KindBootstrapDead, check: CheckRecords, severity: note,
		meaning: "No address in `bootstrap.servers` responds, so the mirror connects through [learned " +
			"brokers](../design/protection.md#learned-brokers).",
	},
	{
		kind: KindSingleBroker, check: CheckRecords, severity: note,
		meaning: "Only one of the source's brokers responds. Its metadata may be stale, " +
			"so the [window](../design/protection.md#rounds) grows.",
	},
	{
		kind: KindUnreadable, check: CheckRecords, severity: risk, traits: cause,
		meaning: "The source lists a selected topic, but denies READ on it.",
	},
	{
		kind: KindConfigsDenied, check: CheckRecords, severity: risk, waivable: true,
		meaning: "The source lists a selected topic, but denies DESCRIBE_CONFIGS on it.",
	},
	{
		kind: KindUnchecked, check: CheckRecords, severity: risk,
		meaning: "The test of the mirror's permissions on the source has been failing for two minutes.",
	},
	{
		kind: KindConfigsUnsynced, check: CheckRecords, severity: note,
		meaning: "The sync of topic configs has been failing for two minutes.",
	},
	{
		kind: KindConfigsPending, check: CheckRecords, severity: note,
		meaning: "Topics were stopped before their [configs had been " +
			"copied](../how-to/failover.md#if-configs-were-never-copied).",
	},
	{
		kind: KindSyncRefused, check: CheckRecords, severity: risk, waivable: true,
		meaning: "A [limit](limits.md#objects) of this cluster keeps configs, group offsets or ACLs from being " +
			"copied. The finding says which sync is affected.",
	},
	{
		kind: KindDamaged, check: CheckRecords, severity: risk, traits: cause,
		meaning: "A partition that the mirror's coordinator leads is offline because [its log is " +
			"damaged](../how-to/troubleshoot.md#a-log-is-damaged), or the mirror's partition of " +
			"`__mirror_state` is damaged.",
	},
	{
		kind: KindRecopying, check: CheckRecords, severity: note, traits: affectsWork,
		meaning: "A log is [being copied again](../design/quarantine.md#a-log-that-is-copied-again), and a failover " +
			"would restore its earlier records from the quarantine. The console and the metrics do not list this kind.",
	},
	{
		kind: KindReplaced, check: CheckRecords, severity: risk, traits: notCopied | retirable,
		meaning: "A log is [being copied again](../design/quarantine.md#a-log-that-is-copied-again), and a failover " +
			"could not restore all of its earlier records. The console and the metrics do not list this kind.",
	},
	{
		kind: KindRecordsMissing, check: CheckRecords, severity: risk, waivable: true,
		meaning: "This cluster, or an in-sync broker of the target, [lacks " +
			"records](../how-to/troubleshoot.md#the-standby-lacks-older-records) that the source still has and that " +
			"have not expired there. This risk blocks a switchover, but not a failover.",
	},
	{
		kind: KindLeftOut, check: CheckRecords, severity: note,
		meaning: "The [start position](../design/safety.md#the-start-position) has left out records that the " +
			"source still has.",
	},
	{
		kind: KindChain, check: CheckRecords, severity: note,
		meaning: "The source [mirrors these topics itself](../design/safety.md#chains) from another cluster.",
	},
	{
		kind: KindEarlyRemoval, check: CheckRecords, severity: risk, waivable: true,
		meaning: "The source has [removed more than half of a topic](../design/rewind.md#early-removals) within ten " +
			"minutes, before the records had expired.",
	},
	{
		kind: KindCompactionEnabled, check: CheckRecords, severity: note,
		meaning: "Compaction was [turned on](../design/rewind.md#early-removals) for these topics within the last " +
			"day, or within the rewind window.",
	},
	{
		kind: KindRewind, check: CheckRecords, severity: note, traits: informs,
		meaning: "This note says how far back the [rewind window](../design/rewind.md#the-rewind-window) reaches.",
	},
	{
		kind: KindRewindShort, check: CheckRecords, severity: riskOrNote, waivable: true,
		meaning: "The rewind window has shrunk for lack of disk space, or no restore point can be stored. This is a " +
			"note if the mirror has no rewind window, or if the window of some topics has not begun or reaches less " +
			"far back than that of the others.",
	},
	{
		kind: KindQuarantined, check: CheckRecords, severity: note,
		meaning: "Quarantine entries [may be the only copy](../design/quarantine.md#the-only-copy) of their records. " +
			"The note says when the first one expires.",
	},
	{
		kind: KindQuarantineCopies, check: CheckRecords, severity: note,
		meaning: "A node has yet to [fetch quarantine entries](../design/quarantine.md#lost-copies) that are never " +
			"evicted, for example because its disk was replaced.",
	},
	{
		kind: KindMirrorsFile, check: CheckRecords, severity: note,
		meaning: "The node that coordinates the mirror cannot apply its [mirrors " +
			"file](../how-to/declare-mirrors.md#let-the-nodes-watch-the-file).",
	},
	{
		kind: KindDrill, check: CheckRecords, severity: note,
		meaning: "This note gives the time and the result of the latest [drill](commands.md#kagami-drill).",
	},
	{
		kind: KindTarget, check: CheckRecords, severity: note, traits: ofTarget | informs,
		meaning: "This note says that a failover makes the topics writable on the target, " +
			"or that the target is being removed.",
	},
	{
		kind: KindTargetAdopting, check: CheckRecords, severity: note, traits: ofTarget,
		meaning: "The target is [adopting](../design/reversal.md#adopting-a-topic) topics that it had before. The " +
			"notes say which cluster has the usable copy, and which topics hold back the others.",
	},
	{
		kind: KindTargetLoginFails, check: CheckRecords, severity: risk, traits: ofTarget,
		meaning: "A broker or controller of the target refuses new logins. The feed may continue on its open " +
			"connections, but a failover would not finish.",
	},
	{
		kind: KindTargetDenied, check: CheckRecords, severity: risk, traits: ofTarget,
		meaning: "The guest's user has lost a [permission](target.md#the-guests-acls) that a failover needs.",
	},
	{
		kind: KindTargetDown, check: CheckRecords, severity: risk, traits: ofTarget,
		meaning: "No broker of the target has responded on a new connection for 30 s.",
	},
	{
		kind: KindTargetUnreachable, check: CheckRecords, severity: riskOrNote, traits: ofTarget,
		meaning: "A running broker of the target, its active controller or all of its bootstrap servers have " +
			"accepted no new connection for 30 s. This is a note for a standby controller, and for the bootstrap " +
			"servers while a broker is down.",
	},
	{
		kind: KindTargetStalled, check: CheckRecords, severity: risk, traits: ofTarget | cause,
		meaning: "Kagami has not been able to feed topics to the target for 15 s, or the target is more than " +
			"`kagami.ready.max.lag.ms` behind Kagami. This kind also reports a target that the mirrors file declares " +
			"but that has not been added.",
	},
	{
		kind: KindTargetISR, check: CheckRecords, severity: risk, waivable: true, traits: ofTarget,
		meaning: "A partition has fewer in-sync replicas on the target's brokers than `min.insync.replicas` requires.",
	},
	{
		kind: KindTargetReplicas, check: CheckRecords, severity: note, traits: ofTarget,
		meaning: "A partition has too few replicas on the target, or one on a broker that is unregistered or " +
			"cordoned. A handover finishes nevertheless, and the partition then needs a reassignment.",
	},
	{
		kind: KindTargetOutOfSync, check: CheckRecords, severity: note, traits: ofTarget,
		meaning: "Replicas on the target's brokers are out of sync, which the target's own metrics do not show. " +
			"[Restart no other broker](../how-to/operate-the-target.md) until they have caught up.",
	},
	{
		kind: KindTargetDiffers, check: CheckRecords, severity: risk, waivable: true, traits: ofTarget,
		meaning: "Batches that Kagami has read back from the target differ from its own, or tiered storage has been " +
			"turned on for a topic there.",
	},
	{
		kind: KindTargetGuest, check: CheckRecords, severity: riskOrNote, waivable: true, traits: ofTarget,
		meaning: "The target has assigned partitions of other topics to the guest, and the guest cannot give them " +
			"back. Or its inter-broker listener has changed. As a note, this kind means that the target keeps " +
			"unregistering the guest, or has an untested version.",
	},

	{
		kind: KindOffsetsAge, check: CheckOffsets, severity: riskOrNote,
		meaning: "Group offsets were last copied more than two minutes ago. This is a note while they are not known " +
			"to be current yet. Only `kagami check` shows this kind; elsewhere it is the reason for the status.",
	},
	{
		kind: KindGroupsDenied, check: CheckOffsets, severity: risk,
		meaning: "The source denies DESCRIBE on a selected group.",
	},
	{
		kind: KindGroupsHidden, check: CheckOffsets, severity: risk, waivable: true,
		meaning: "The source may hide selected groups from the mirror's user. That user may describe neither the " +
			"cluster nor all the names that a pattern in `mirror.groups.include` matches.",
	},
	{
		kind: KindGroupsStreams, check: CheckOffsets, severity: riskOrNote, waivable: true,
		meaning: "Groups use `group.protocol=streams`, and their applications need `group.protocol=classic` on this " +
			"cluster. This is a note if the groups have no offset in the mirror's topics.",
	},
	{
		kind: KindLiveGroup, check: CheckOffsets, severity: riskOrNote, waivable: true, traits: affectsWork,
		meaning: "A group has members on this cluster, so its offsets are neither copied nor reset by a rollback. " +
			"This is a note if the group has no members on the source.",
	},
	{
		kind: KindFirstOffsets, check: CheckOffsets, severity: riskOrNote, waivable: true, traits: affectsWork,
		meaning: "Groups have no offset in a partition on this cluster yet, because their first offset waits until " +
			"the results of that work have been copied. This is a note for the first minute.",
	},
	{
		kind: KindOffsetsPending, check: CheckOffsets, severity: note, traits: affectsWork,
		meaning: "A topic has been started again, and its group offsets have not been copied since then.",
	},
	{
		kind: KindNewerOffsets, check: CheckOffsets, severity: note,
		meaning: "Groups would repeat their latest work after a failover, because the results of that work may not " +
			"have been copied. `kagami failover --latest` makes them skip that work instead.",
	},
	{
		kind: KindProgressHeld, check: CheckOffsets, severity: note, traits: holdsMirror,
		meaning: "A partition that lacks records [holds " +
			"back](../design/metadata-sync.md#progress-never-overtakes-its-results) group " +
			"offsets, progress topics and purges.",
	},
	{
		kind: KindProgressAhead, check: CheckOffsets, severity: riskOrNote, waivable: true, traits: affectsWork,
		meaning: "A partition or a consistent point was behind for five minutes, and Kagami has stopped holding back " +
			"progress for it, so applications may skip work after a failover. The finding about a consistent point " +
			"becomes a note once the topics are stopped.",
	},
	{
		kind: KindBelowStart, check: CheckOffsets, severity: risk, waivable: true, traits: affectsWork,
		meaning: "A group has yet to consume records that only the source has. The cause is the start position, a " +
			"shorter retention on this cluster, or a purge on this cluster before a failback.",
	},
	{
		kind: KindTargetGroups, check: CheckOffsets, severity: risk, waivable: true, traits: ofTarget,
		meaning: "The offsets of groups are not copied to the target, because the groups have members there, or " +
			"because the guest's user lacks READ on them. Or groups have offsets in an open transaction there, which " +
			"keeps their consumers from starting. Or they are share groups, which the target has not enabled.",
	},
	{
		kind: KindTargetOwnOffsets, check: CheckOffsets, severity: riskOrNote, waivable: true,
		traits: ofTarget | affectsWork,
		meaning: "Groups have offsets in adopted topics on the target that the source lacks, so they may skip work " +
			"there. This is a risk if the adoption has removed records that no failover explains, or if offsets " +
			"that a rewind has deleted cannot be deleted there.",
	},
	{
		kind: KindTargetMembers, check: CheckOffsets, severity: note, traits: ofTarget | affectsWork,
		meaning: "Members of groups use locked topics on the target, " +
			"and [may skip work](../how-to/kafka-standby.md#applications-that-started-early).",
	},
	{
		kind: KindTargetSkipped, check: CheckOffsets, severity: note, traits: ofTarget | affectsWork,
		meaning: "When the topics moved to the target, groups already had members there, " +
			"or did not get their final offsets.",
	},

	{
		kind: KindPoint, check: CheckTransactions, severity: note, traits: informs,
		meaning: "Topics with transactions have a [consistent " +
			"point](../design/consistent-point.md#what-the-status-says). The note says " +
			"what a rollback to that point would undo.",
	},
	{
		kind: KindNoPoint, check: CheckTransactions, severity: note,
		meaning: "Topics with transactions have no consistent point. The note gives the reason.",
	},
	{
		kind: KindPointHeld, check: CheckTransactions, severity: note, traits: holdsMirror,
		meaning: "A partition keeps a consistent point from advancing.",
	},
	{
		kind: KindInexact, check: CheckTransactions, severity: riskOrNote, waivable: true, traits: affectsWork,
		meaning: "A rollback would not give an exactly-once application exact results. This is a risk if the " +
			"application uses a group that is not mirrored. It is a note in the other cases, for example if one of " +
			"the application's topics is not mirrored, or if the consistent point does not have its offsets yet.",
	},
	{
		kind: KindTransactionsUnreadable, check: CheckTransactions, severity: note,
		meaning: "The source denies READ on its internal topics, so there can be no consistent point.",
	},
	{
		kind:     KindTargetProducers,
		check:    CheckTransactions,
		severity: riskOrNote,
		waivable: true,
		traits:   ofTarget | affectsWork,
		meaning: "The target has lost writes, and Kagami cannot " +
			"[raise the epoch](../design/reversal.md#producer-epochs) of a transactional ID there, " +
			"so its producer would fail. If you give the producer a new ID instead, waive " +
			"the risk. It is a note if the guest's user may not describe the IDs.",
	},

	{
		kind: KindUsersMissing, check: CheckUsers, severity: risk, waivable: true,
		meaning: "[SCRAM users](../design/metadata-sync.md#users) that have ACLs on the topics do not exist on " +
			"this cluster.",
	},
	{
		kind: KindUsersConflict, check: CheckUsers, severity: risk, waivable: true,
		meaning: "A user of the source has the name of a user that was imported from [another " +
			"source](security.md#several-sources).",
	},
	{
		kind: KindUsersSuper, check: CheckUsers, severity: risk, waivable: true,
		meaning: "A super user of this cluster has an [imported credential](security.md#importing-scram-credentials).",
	},
	{
		kind: KindUsersDeleted, check: CheckUsers, severity: risk, waivable: true,
		meaning: "The source has [deleted many users at once](../design/metadata-sync.md#mass-deletions).",
	},
	{
		kind: KindUsersLockedOut, check: CheckUsers, severity: note,
		meaning: "Topics have failed over to this cluster, which lacks SCRAM users that have ACLs on them. " +
			"The failover's report repeats this note.",
	},
	{
		kind: KindUsersDoubtful, check: CheckUsers, severity: note,
		meaning: "SCRAM users that may use the topics cannot log in to this cluster in the way that they log in " +
			"to the source.",
	},
	{
		kind: KindUsersShared, check: CheckUsers, severity: note,
		meaning: "An imported user also has ACLs or a login that were created on this cluster.",
	},
	{
		kind: KindUsersUnreadable, check: CheckUsers, severity: note,
		meaning: "The source does not list its SCRAM users, so they cannot be compared with those of this cluster.",
	},
	{
		kind: KindImportFailed, check: CheckUsers, severity: note,
		meaning: "`mirror.users.import` is set, but the credentials cannot be read from the source.",
	},
	{
		kind: KindUsersNotCopied, check: CheckUsers, severity: note,
		meaning: "A credential on this cluster does not follow the one on the source. The note gives the reason.",
	},
	{
		kind: KindUsersUnchecked, check: CheckUsers, severity: note,
		meaning: "Reading the source's users has been failing for two minutes, or has not succeeded yet " +
			"for the target.",
	},
	{
		kind: KindTargetUsers, check: CheckUsers, severity: risk, waivable: true, traits: ofTarget,
		meaning: "The target lacks SCRAM users of the source, or of Kagami in a return, or the users of the two " +
			"clusters cannot be compared.",
	},

	{
		kind: KindACLMissingTopic, check: CheckACLs, severity: risk, waivable: true,
		meaning: "Applications can use a topic on the source, " +
			"but [no ACL allows that](../design/metadata-sync.md#broker-settings) on this cluster.",
	},
	{
		kind: KindACLMissingGroup, check: CheckACLs, severity: risk, waivable: true,
		meaning: "Applications can use a group on the source, but no ACL allows that on this cluster.",
	},
	{
		kind: KindACLMissingTransaction, check: CheckACLs, severity: risk, waivable: true,
		meaning: "Applications can use a transactional ID on the source, but no ACL allows that on this cluster.",
	},
	{
		kind: KindACLDenied, check: CheckACLs, severity: risk, waivable: true,
		meaning: "An ACL denies `User:*` reading or writing a mirrored topic, or the use of all groups or " +
			"transactional IDs. This risk does not block a switchover, so you can use such an ACL to keep " +
			"applications away from the source.",
	},
	{
		kind: KindACLStandbyDenies, check: CheckACLs, severity: riskOrNote, waivable: true,
		meaning: "This cluster, or the mirror's target, has [a DENY ACL of its " +
			"own](../design/metadata-sync.md#the-standbys-own-denials) that takes away access which the source " +
			"allows. This risk blocks a switchover, but not a failover. It is a note if nothing suggests that the " +
			"denied user or host runs an application.",
	},
	{
		kind: KindACLBlocked, check: CheckACLs, severity: risk, waivable: true,
		meaning: "No ACLs, users, quotas or group configs are copied until an administrator [approves the mirror's " +
			"source](security.md#permissions-for-mirror-operations).",
	},
	{
		kind: KindACLDeleted, check: CheckACLs, severity: risk, waivable: true,
		meaning: "The source has [deleted the ACLs of many applications at " +
			"once](../design/metadata-sync.md#mass-deletions).",
	},
	{
		kind: KindACLUnsynced, check: CheckACLs, severity: risk, waivable: true,
		meaning: "The sync of ACLs has been failing for two minutes. If the source also mirrors this cluster, this " +
			"kind can instead mean that the source has not followed the deletion of an ACL for two minutes.",
	},
	{
		kind: KindACLUnreadable, check: CheckACLs, severity: note,
		meaning: "The source does not list its ACLs, so they cannot be copied.",
	},
	{
		kind: KindACLNotEnforced, check: CheckACLs, severity: note,
		meaning: "The source has ACLs, but this cluster has no authorizer.",
	},
	{
		kind: KindACLOtherSource, check: CheckACLs, severity: note,
		meaning: "Copied ACLs match the users, topics, groups or transactional IDs of [another " +
			"source](security.md#several-sources).",
	},
	{
		kind: KindACLReview, check: CheckACLs, severity: note,
		meaning: "An ACL was kept, held back or granted [after a stop](../design/metadata-sync.md#after-a-stop), " +
			"and you should review it.",
	},
	{
		kind: KindACLWithheld, check: CheckACLs, severity: note,
		meaning: "Copied ACLs have [grants that do not apply on this cluster](security.md#copied-acls). On a target, " +
			"grants of DELETE and ALTER_CONFIGS on topics do apply, because a promotion could not add them later, " +
			"and the note names the users that have them. The note leaves out Kagami's own users and those in " +
			"`mirror.users.exclude`.",
	},
	{
		kind: KindTargetAccess, check: CheckACLs, severity: riskOrNote, waivable: true, traits: ofTarget,
		meaning: "ACLs, quotas or group configs cannot be copied to the target, a copied grant was deleted there, or " +
			"an application needs a grant that is [withheld](target.md#share-c-with-other-users). The notes of this " +
			"kind name whatever else is withheld, grants that only the target has, quotas and group configs for " +
			"which it keeps its own values, and a target that has no authorizer.",
	},

	{
		kind: KindTransactionTimeout, check: CheckSettings, severity: risk, waivable: true,
		meaning: "A producer on the source has a transaction timeout above this cluster's " +
			"`transaction.max.timeout.ms`.",
	},
	{
		kind: KindSettingsStricter, check: CheckSettings, severity: note,
		meaning: "A [broker setting](../design/metadata-sync.md#broker-settings) of this cluster could refuse " +
			"clients that the source accepts.",
	},
	{
		kind: KindConfigsDiffer, check: CheckSettings, severity: note, traits: informs,
		meaning: "A [topic config that is not copied](../design/metadata-sync.md#topic-configs) would have another " +
			"value after a failover than it has on the source.",
	},
	{
		kind: KindAutoCreate, check: CheckSettings, severity: note,
		meaning: "The source has `auto.create.topics.enable=true`, and this cluster does not. " +
			"The report of a failover or a switchover repeats this note.",
	},
	{
		kind: KindSettingsUnreadable, check: CheckSettings, severity: note,
		meaning: "The source does not let the mirror read its quotas, group configs or broker settings.",
	},
	{
		kind: KindSettingsNotCopied, check: CheckSettings, severity: note,
		meaning: "A quota or a group config on this cluster does not follow the one on the source. " +
			"The note gives the reason.",
	},
	{
		kind: KindSettingsUnsynced, check: CheckSettings, severity: note,
		meaning: "Reading the source's quotas, group configs or broker settings has been failing for two minutes.",
	},
}
