package plan

import "kagami/fsm/protection"

//go:generate go test . -run TestReferenceIsUpToDate -update

// Kind classifies a [Finding]. Operators name the kinds of risks in --accept-risks.
type Kind string

// The kinds. Each has a row in kindTable, which says what it means.
const (
	KindUnreadable       Kind = "unreadable"
	KindUnsupported      Kind = "unsupported"
	KindWrongCluster     Kind = "wrong-cluster"
	KindNoCordon         Kind = "no-cordon"
	KindUntestedVersion  Kind = "untested-version"
	KindDenied           Kind = "denied"
	KindLoginFails       Kind = "login-fails"
	KindDown             Kind = "down"
	KindUnreachable      Kind = "unreachable"
	KindBootstrapDead    Kind = "bootstrap-dead"
	KindAddressDown      Kind = "address-down"
	KindListenerChanged  Kind = "listener-changed"
	KindGuestID          Kind = "guest-id"
	KindGuestListener    Kind = "guest-listener"
	KindMissingListeners Kind = "missing-listeners"
	KindSharedListener   Kind = "shared-listener"
	KindPlaintextGuest   Kind = "plaintext-guest"
	KindGuestLogin       Kind = "guest-login"
	KindNoTopics         Kind = "no-topics"
	KindNotReady         Kind = "not-ready"
	KindSourceLacksTopic Kind = "source-lacks-topic"
	KindLeftOut          Kind = "left-out"
	KindJoiningTopics    Kind = "joining-topics"
	KindLeftLocked       Kind = "left-locked"
	KindCopiedAgain      Kind = "copied-again"
	KindTopicRejected    Kind = "topic-rejected"
	KindUnconfirmed      Kind = "unconfirmed"
	KindMorePartitions   Kind = "more-partitions"
	KindTiered           Kind = "tiered"
	KindOtherGuest       Kind = "other-guest"
	KindNoLeader         Kind = "no-leader"
	KindReassigning      Kind = "reassigning"
	KindReplicaBehind    Kind = "replica-behind"
	KindUnderMinISR      Kind = "under-min-isr"
	KindTopicChanges     Kind = "topic-changes"
	KindKeepsLess        Kind = "keeps-less"
	KindNoSpareReplica   Kind = "no-spare-replica"
	KindUnrelated        Kind = "unrelated"
	KindReplaced         Kind = "replaced"
	KindDeletedTopics    Kind = "deleted-topics"
	KindWriters          Kind = "writers"
	KindLockedOut        Kind = "locked-out"
	KindOpenTransactions Kind = "open-transactions"
	KindTargetBehind     Kind = "target-behind"
	KindOwnRecords       Kind = "own-records"
	KindOlderRecords     Kind = "older-records"
	KindGivenUpRecords   Kind = "given-up-records"
	KindUnsavedTail      Kind = "unsaved-tail"
	KindUnsavedCopy      Kind = "unsaved-copy"
	KindGroupType        Kind = "group-type"
	KindGroupMembers     Kind = "group-members"
	KindPendingOffsets   Kind = "pending-offsets"
	KindOwnOffsets       Kind = "own-offsets"
	KindNoShareGroups    Kind = "no-share-groups"
	KindHostACLs         Kind = "host-acls"
	KindOwnGrants        Kind = "own-grants"
	KindAllowEveryone    Kind = "allow-everyone"
	KindNoAuthorizer     Kind = "no-authorizer"
	KindAccessMissing    Kind = "access-missing"
	KindNotDedicated     Kind = "not-dedicated"
	KindAccessDiffers    Kind = "access-differs"
	KindUsersMissing     Kind = "users-missing"
)

// kindInfo is a row of kindTable.
type kindInfo struct {
	kind   Kind
	level  Level
	except exception
	// status is the kind under which a mirror's status shows it. Without one, only plans report it.
	status protection.Kind
	// stalls means that a handover could not finish.
	stalls  bool
	meaning string // full sentences in Markdown, with links relative to docs/reference
}

// exception gives a kind another level in one operation.
type exception struct {
	in     Operation
	level  Level
	reason string // a full sentence
}

// kindTable is the only place that assigns levels. docs/reference/plans.md is generated from it.
var kindTable = []kindInfo{
	{
		kind: KindUnreadable, level: Refusal,
		meaning: "A request that the plan depends on has failed.",
	},
	{
		kind: KindUnsupported, level: Refusal,
		meaning: "The target is not in KRaft mode, or its `metadata.version` is below 3.7.",
	},
	{
		kind: KindWrongCluster, level: Refusal,
		meaning: "The settings lead to the mirror's source, or to another cluster than the one that is meant.",
	},
	{
		kind:  KindNoCordon,
		level: Risk,
		meaning: "Before `metadata.version` 4.3, the target may assign partitions of its own new topics to the guest. " +
			"The guest gives them back, but avoid creating topics or partitions there.",
	},
	{
		kind: KindUntestedVersion, level: Risk, status: protection.KindTargetGuest,
		meaning: "The target's `metadata.version` is below 3.9 or above 4.4. Rehearse on a test cluster.",
		except: exception{
			in: Feed, level: Note,
			reason: "The status shows whether the feed works.",
		},
	},
	{
		kind: KindDenied, level: Refusal, status: protection.KindTargetDenied, stalls: true,
		meaning: "The guest's user lacks a permission on the target's cluster, topics or groups.",
		except: exception{
			in: Feed, level: Risk,
			reason: "A target that is already fed cannot be refused.",
		},
	},
	{
		kind: KindLoginFails, level: Risk, status: protection.KindTargetLoginFails, stalls: true,
		meaning: "A broker or controller of the target has refused new logins for 5 s.",
	},
	{
		kind: KindDown, level: Risk, status: protection.KindTargetDown, stalls: true,
		meaning: "No broker of the target has responded on a new connection for 30 s.",
	},
	{
		kind: KindUnreachable, level: Risk, status: protection.KindTargetUnreachable, stalls: true,
		meaning: "A running broker or the active controller has accepted no new connection for 30 s.",
	},
	{
		kind: KindBootstrapDead, level: Risk, status: protection.KindTargetUnreachable,
		meaning: "No bootstrap server of the target has responded for 30 s, although all of its brokers are " +
			"running.",
	},
	{
		kind: KindAddressDown, level: Note, status: protection.KindTargetUnreachable,
		meaning: "A standby controller has not responded for 30 s, or no bootstrap server responds while a " +
			"broker is down.",
	},
	{
		kind: KindListenerChanged, level: Risk, status: protection.KindTargetGuest,
		meaning: "The target's inter-broker listener is no longer the one that the guest offers.",
	},
	{
		kind: KindGuestID, level: Refusal,
		meaning: "The guest's broker ID is taken, or new settings would change it.",
	},
	{
		kind: KindGuestListener, level: Refusal,
		meaning: "The guest cannot open its listener, or the target's brokers could not reach it.",
	},
	{
		kind: KindMissingListeners, level: Risk,
		meaning: "The target has listeners that the guest lacks, so some admin calls of librdkafka, sarama and " +
			"kafkajs fail. Add them to `guest.client.listeners`. Producers and consumers are not affected.",
	},
	{
		kind: KindSharedListener, level: Risk,
		meaning: "The target's only listener is its authenticated inter-broker listener, so its clients see " +
			"the guest. Give the guest a certificate that they trust. Admin calls can still fail for " +
			"clients that authenticate with a certificate, with Kerberos or as the brokers' SCRAM user.",
	},
	{
		kind: KindPlaintextGuest, level: Risk,
		meaning: "The target's brokers use PLAINTEXT, but Kagami has ACLs. Restrict `guest.port` to those " +
			"brokers with a firewall.",
	},
	{
		kind: KindGuestLogin, level: Note,
		meaning: "The target's brokers log in to the guest with the password of one of Kagami's users.",
	},
	{
		kind: KindNoTopics, level: Refusal,
		meaning: "All topics of the mirror have failed over, or are retired or excluded.",
	},
	{
		kind: KindNotReady, level: Refusal,
		meaning: "A topic is not in the state that the operation needs on Kagami, or the previous guest has " +
			"not left.",
	},
	{
		kind: KindSourceLacksTopic, level: Refusal,
		meaning: "The new source of a reversal hides a topic, or lacks some of its partitions.",
	},
	{
		kind: KindLeftOut, level: Note,
		meaning: "Topics are not copied to the target, or are not mirrored from it afterwards.",
	},
	{
		kind: KindJoiningTopics, level: Note,
		meaning: "Topics that were created on Kagami [join a return](../design/return.md#topics-that-join).",
	},
	{
		kind: KindLeftLocked, level: Risk,
		meaning: "An aborted return left topics locked, and the new one does not include them. Save their original " +
			"configs from `kagami target status`, because the new return replaces that report.",
	},
	{
		kind: KindCopiedAgain, level: Note,
		meaning: "The records of an aborted return are copied again.",
	},
	{
		kind: KindTopicRejected, level: Refusal,
		meaning: "The target would not create or grow a topic, or its configs cannot be read.",
	},
	{
		kind: KindUnconfirmed, level: Refusal,
		meaning: "The target has a topic that was not in the plan that the operator confirmed.",
	},
	{
		kind: KindMorePartitions, level: Refusal,
		meaning: "A topic has more partitions on the target than its copy would have.",
	},
	{
		kind: KindTiered, level: Refusal,
		meaning: "A topic uses tiered storage on the target.",
	},
	{
		kind: KindOtherGuest, level: Refusal,
		meaning: "Another mirror feeds a topic.",
	},
	{
		kind: KindNoLeader, level: Refusal,
		meaning: "A partition has no leader on the target.",
	},
	{
		kind: KindReassigning, level: Note,
		meaning: "A partition is being reassigned, or still has an earlier guest as a replica.",
		except: exception{
			in: Return, level: Refusal,
			reason: "A return stores the present assignments, for a cleanup without Kagami.",
		},
	},
	{
		kind: KindReplicaBehind, level: Note,
		meaning: "A replica is outside the ISR, but enough others are in sync for a handover.",
	},
	{
		kind: KindUnderMinISR, level: Risk,
		meaning: "A partition has too few in-sync replicas for a handover, which would wait for them.",
	},
	{
		kind: KindTopicChanges, level: Note,
		meaning: "A topic gets other configs or more partitions on the target, or lacks a config there.",
	},
	{
		kind: KindKeepsLess, level: Risk,
		meaning: "A topic gets a config with which the target removes records that it keeps now. To keep them, set " +
			"the target's value where the applications run.",
	},
	{
		kind: KindNoSpareReplica, level: Note,
		meaning: "A topic needs every replica to reach its `min.insync.replicas`.",
	},
	{
		kind: KindUnrelated, level: Refusal,
		meaning: "A topic of the target has only its name in common with the mirror's, and `--replace` does " +
			"not name it.",
	},
	{
		kind: KindReplaced, level: Note,
		meaning: "A topic of the target is [replaced](../design/reversal.md#replacing-a-topic), because `--replace` " +
			"names it.",
	},
	{
		kind: KindDeletedTopics, level: Note,
		meaning: "Topics have been deleted on the new source of a reversal, so Kagami's copies move to the quarantine.",
	},
	{
		kind: KindWriters, level: Refusal,
		meaning: "[Clients still use](../design/reversal.md#live-clients) a topic that would be locked and " +
			"truncated. Only `--lock-out-writers` overrides this.",
	},
	{
		kind: KindLockedOut, level: Note,
		meaning: "`--lock-out-writers` has overridden the refusal `writers`.",
	},
	{
		kind: KindOpenTransactions, level: Risk,
		meaning: "A transaction is open in a topic of the target, which would confirm its commit although its " +
			"records are truncated. Wait until it times out, or abort it if it " +
			"[hangs](../how-to/troubleshoot.md#consumers-with-read_committed-are-blocked).",
		except: exception{
			in: Return, level: Refusal,
			reason: "A return can unlock the topic before the transaction times out, and its producer could " +
				"then commit the rest of it.",
		},
	},
	{
		kind: KindTargetBehind, level: Risk,
		meaning: "The target lacks records that were mirrored from it. After a power failure, it gets them back, " +
			"and Kagami [raises the producer epochs](../design/reversal.md#producer-epochs) that it has lost. " +
			"If it was restored from a backup, it would issue their producer IDs again, " +
			"so delete the topics there first.",
	},
	{
		kind: KindOwnRecords, level: Loss,
		meaning: "Records that only the target has move to the quarantine, and no failover explains them.",
	},
	{
		kind: KindOlderRecords, level: Loss,
		meaning: "The target may lose the only copy of older records, which a start position has left out or " +
			"the standby has lost.",
	},
	{
		kind: KindGivenUpRecords, level: Loss,
		meaning: "A log is replaced that has the only copy of records which were given up after damage.",
	},
	{
		kind: KindUnsavedTail, level: Loss,
		meaning: "The quarantine is disabled, so the records that only the target has cannot be saved.",
	},
	{
		kind: KindUnsavedCopy, level: Refusal,
		meaning: "The quarantine is disabled, so a reversal cannot save what only Kagami has of promoted or deleted " +
			"topics.",
	},
	{
		kind: KindGroupType, level: Refusal,
		meaning: "A group is a share group on only one of the clusters.",
	},
	{
		kind: KindGroupMembers, level: Risk,
		meaning: "Groups have members on the target, which see their partitions truncated and keep their " +
			"offsets from being replaced. After a restart of the target, a dead member remains until its " +
			"session expires, by default after 45 s.",
		except: exception{
			in: Reverse, level: Note,
			reason: "The applications have no standby until the reversal starts, and the status has a risk for as " +
				"long as the members stay.",
		},
	},
	{
		kind: KindPendingOffsets, level: Note,
		meaning: "Groups have offsets in an open transaction on the target.",
	},
	{
		kind: KindOwnOffsets, level: Note,
		meaning: "Groups keep offsets that only the target has, and may skip work.",
	},
	{
		kind: KindNoShareGroups, level: Note, status: protection.KindTargetGroups,
		meaning: "Share groups are not enabled on the target, so their offsets are not copied.",
		except: exception{
			in: Feed, level: Risk,
			reason: "It does no harm to start, but those applications could not run after a failover.",
		},
	},
	{
		kind: KindHostACLs, level: Risk,
		meaning: "The target has ACLs for single client addresses, so the guest does not " +
			"[forward](../design/return.md#the-guests-listener) admin requests.",
	},
	{
		kind: KindOwnGrants, level: Risk,
		meaning: "The target grants access to adopted topics that the source does not, perhaps because it was " +
			"revoked there.",
	},
	{
		kind: KindAllowEveryone, level: Risk,
		meaning: "The target may allow everyone to use a resource without ACLs, so a copied ACL can lock " +
			"others out. If it evidently does, a return leaves such resources without ACLs.",
	},
	{
		kind: KindNoAuthorizer, level: Risk,
		meaning: "The target has an authorizer, but Kagami has none and so copies no ACLs.",
	},
	{
		kind: KindAccessMissing, level: Risk,
		meaning: "An application would lack access on the target.",
	},
	{
		kind: KindNotDedicated, level: Risk,
		meaning: "The target is declared dedicated, but has topics of its own.",
	},
	{
		kind: KindAccessDiffers, level: Note,
		meaning: "ACLs or quotas change, or are narrowed, withheld or without effect on the target, or it has an " +
			"authorizer other than Kafka's own.",
	},
	{
		kind: KindUsersMissing, level: Note,
		meaning: "The target lacks SCRAM users, or the users cannot be compared.",
	},
}
