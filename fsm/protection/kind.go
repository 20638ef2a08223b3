package protection

// Kind classifies a [Finding]. Its values appear in JSON, in waivers and as a metric label. A newer node may send a
// kind that this build does not know. Such a kind belongs to [CheckOther] and cannot be waived.
type Kind string

// The kinds. Each has a row in kindTable, which says what it means.
const (
	kindNone                   Kind = ""
	KindACLBlocked             Kind = "acl-blocked"
	KindACLDeleted             Kind = "acl-deleted"
	KindACLDenied              Kind = "acl-denied"
	KindACLMissingGroup        Kind = "acl-missing-group"
	KindACLMissingTopic        Kind = "acl-missing-topic"
	KindACLMissingTransaction  Kind = "acl-missing-transaction"
	KindACLNotEnforced         Kind = "acl-not-enforced"
	KindACLOtherSource         Kind = "acl-other-source"
	KindACLReview              Kind = "acl-review"
	KindACLStandbyDenies       Kind = "acl-standby-denies"
	KindACLUnreadable          Kind = "acl-unreadable"
	KindACLUnsynced            Kind = "acl-unsynced"
	KindACLWithheld            Kind = "acl-withheld"
	KindBelowStart             Kind = "below-start"
	KindBootstrapDead          Kind = "bootstrap-dead"
	KindChain                  Kind = "chain"
	KindCompactionEnabled      Kind = "compaction-enabled"
	KindConfigsDenied          Kind = "configs-denied"
	KindConfigsDiffer          Kind = "configs-differ"
	KindConfigsPending         Kind = "configs-pending"
	KindConfigsUnsynced        Kind = "configs-unsynced"
	KindConflict               Kind = "conflict"
	KindPoint                  Kind = "consistent-point"
	KindDamaged                Kind = "damaged"
	KindDefaultExclude         Kind = "default-exclude"
	KindDeleted                Kind = "deleted"
	KindDenied                 Kind = "denied"
	KindDrill                  Kind = "drill"
	KindEarlyRemoval           Kind = "early-removal"
	KindExcluded               Kind = "excluded"
	KindFirstOffsets           Kind = "first-offsets"
	KindOffsetsAge             Kind = "groups-age"
	KindGroupsDenied           Kind = "groups-denied"
	KindGroupsHidden           Kind = "groups-hidden"
	KindGroupsStreams          Kind = "groups-streams"
	KindInexact                Kind = "inexact"
	KindLeftOut                Kind = "left-out"
	KindLiveGroup              Kind = "live-group"
	KindLocalNamesake          Kind = "local-namesake"
	KindLoginFails             Kind = "login-fails"
	KindMirrorsFile            Kind = "mirrors-file"
	KindMissingPartitions      Kind = "missing-partitions"
	KindNewerOffsets           Kind = "newer-offsets"
	KindNoPoint                Kind = "no-consistent-point"
	KindNotStarted             Kind = "not-started"
	KindOffsetsPending         Kind = "offsets-pending"
	KindOldSourceCommits       Kind = "old-source-commits"
	KindOldSourceWrites        Kind = "old-source-writes"
	KindOtherMirror            Kind = "other-mirror"
	KindUnchecked              Kind = "permissions-unchecked"
	KindPointHeld              Kind = "point-held"
	KindProgressAhead          Kind = "progress-ahead"
	KindProgressHeld           Kind = "progress-held"
	KindQuarantineCopies       Kind = "quarantine-copies"
	KindQuarantined            Kind = "quarantined"
	KindUnreadable             Kind = "records-denied"
	KindRecordsMissing         Kind = "records-missing"
	KindRecreated              Kind = "recreated"
	KindRecopying              Kind = "recopying"
	KindReplaced               Kind = "replaced"
	KindReversed               Kind = "reversed"
	KindRewind                 Kind = "rewind"
	KindRewindShort            Kind = "rewind-short"
	KindAutoCreate             Kind = "settings-auto-create"
	KindSettingsNotCopied      Kind = "settings-not-copied"
	KindSettingsStricter       Kind = "settings-stricter"
	KindTransactionTimeout     Kind = "settings-transaction-timeout"
	KindSettingsUnreadable     Kind = "settings-unreadable"
	KindSettingsUnsynced       Kind = "settings-unsynced"
	KindSingleBroker           Kind = "single-broker"
	KindSkipped                Kind = "skipped"
	KindSourceDown             Kind = "source-down"
	KindSourceLocked           Kind = "source-locked"
	KindSourceRefuses          Kind = "source-refuses"
	KindSourceReplaced         Kind = "source-replaced"
	KindSourceUnreadable       Kind = "source-unreadable"
	KindStopped                Kind = "stopped"
	KindSyncRefused            Kind = "sync-refused"
	KindTarget                 Kind = "target"
	KindTargetAccess           Kind = "target-access"
	KindTargetConflict         Kind = "target-conflict"
	KindTargetDenied           Kind = "target-denied"
	KindTargetDown             Kind = "target-down"
	KindTargetDiffers          Kind = "target-differs"
	KindTargetGroups           Kind = "target-groups"
	KindTargetReplicas         Kind = "target-replicas"
	KindTargetGuest            Kind = "target-guest"
	KindTargetISR              Kind = "target-isr"
	KindTargetLeftOut          Kind = "target-left-out"
	KindTargetLoginFails       Kind = "target-login-fails"
	KindTargetMembers          Kind = "target-members"
	KindTargetMoved            Kind = "target-moved"
	KindTargetPending          Kind = "target-pending"
	KindTargetProducers        Kind = "target-producers"
	KindTargetPromoted         Kind = "target-promoted"
	KindTargetOutOfSync        Kind = "target-out-of-sync"
	KindTargetSkipped          Kind = "target-skipped"
	KindTargetSplit            Kind = "target-split"
	KindTargetAdopting         Kind = "target-adopting"
	KindTargetOwnOffsets       Kind = "target-own-offsets"
	KindTargetStalled          Kind = "target-stalled"
	KindTargetUnreachable      Kind = "target-unreachable"
	KindTargetUnlocked         Kind = "target-unlocked"
	KindTargetUsers            Kind = "target-users"
	KindLeftover               Kind = "topic-leftover"
	KindLoopUnknown            Kind = "topic-loop-unknown"
	KindMissing                Kind = "topic-missing"
	KindUnusedPattern          Kind = "topic-pattern-unused"
	KindSchemas                Kind = "topic-schemas"
	KindWritable               Kind = "topic-writable"
	KindTopicsHidden           Kind = "topics-hidden"
	KindTransactionsUnreadable Kind = "transactions-unreadable"
	KindUsersConflict          Kind = "users-conflict"
	KindUsersDeleted           Kind = "users-deleted"
	KindUsersDoubtful          Kind = "users-doubtful"
	KindImportFailed           Kind = "users-import-failed"
	KindUsersLockedOut         Kind = "users-locked-out"
	KindUsersMissing           Kind = "users-missing"
	KindUsersNotCopied         Kind = "users-not-copied"
	KindUsersShared            Kind = "users-shared"
	KindUsersSuper             Kind = "users-super"
	KindUsersUnchecked         Kind = "users-unchecked"
	KindUsersUnreadable        Kind = "users-unreadable"
)

// kindInfo is a row of kindTable.
type kindInfo struct {
	kind     Kind
	check    Check
	severity severity
	// waivable is false for notes, and for risks whose waiver would make the window untrue, such as a topic that is not
	// copied.
	waivable bool
	traits   traits
	meaning  string // full sentences in Markdown, with links relative to docs/reference
}

// severity says whether the findings of a kind are risks or notes when they are made. A waiver, or a failover from a
// lost source, turns a risk into a note afterwards.
type severity int

const (
	risk severity = iota + 1
	note
	riskOrNote // it depends on the case, and the kind's meaning says how
)

func (s severity) String() string {
	return [...]string{risk: "risk", note: "note", riskOrNote: "risk or note"}[s]
}

// traits is a set of the properties by which the status and the commands treat kinds alike.
type traits int

const (
	notCopied   traits = 1 << iota // see [Kind.NotCopied]
	affectsWork                    // see [Kind.AffectsWork]
	holdsMirror                    // see [Kind.HoldsMirror]
	retirable                      // see [Kind.Retirable]
	ofTarget                       // see [Kind.OfTarget]
	outage                         // the source cannot be read
	cause                          // the finding explains the partitions' errors, and so replaces them
	informs                        // the note reports no problem, so "kagami check" does not show it as a warning
)

// info returns the row of k. Findings of an unknown kind are taken as their sender has marked them.
func (k Kind) info() kindInfo {
	for _, row := range kindTable {
		if row.kind == k {
			return row
		}
	}
	return kindInfo{kind: k, check: CheckOther, severity: riskOrNote}
}

func (k Kind) has(t traits) bool { return k.info().traits&t != 0 }

// Check returns the check that findings of this kind belong to.
func (k Kind) Check() Check { return k.info().check }

// CanBeRisk reports whether findings of this kind are always or sometimes risks. A function that builds findings of
// several kinds takes [Finding.Risk] from it.
func (k Kind) CanBeRisk() bool { return k.info().severity != note }

// NotCopied reports whether findings of this kind name topics with records that are not being copied.
func (k Kind) NotCopied() bool { return k.has(notCopied) }

// AffectsWork reports whether findings of this kind mean that applications may skip work after a failover, or repeat
// it although they are exactly-once.
func (k Kind) AffectsWork() bool { return k.has(affectsWork) }

// HoldsMirror reports whether findings of this kind name a topic that holds back the group offsets of all topics.
func (k Kind) HoldsMirror() bool { return k.has(holdsMirror) }

// Retirable reports whether "kagami retire" resolves findings of this kind.
func (k Kind) Retirable() bool { return k.has(retirable) }

// OfTarget reports whether findings of this kind are known to be about a target.
func (k Kind) OfTarget() bool { return k.has(ofTarget) }
