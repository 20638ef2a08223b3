package catchup

// State says how a replica's log relates to the operations that the journal has delivered, and so
// where the replica gets the operations that it lacks.
type State int8

const (
	// Opening is the state before the replica has compared its log with its checkpoint.
	Opening State = iota + 1
	// InSync applies each operation on delivery. Only such a replica serves its log to peers.
	InSync
	// Unannounced is like InSync, for a log that was written while the cluster had one node. The
	// journal learns of the log from a Baseline operation, which has not been applied yet.
	Unannounced
	// Buffering has every missing operation in its buffer, and pins the journal: the node's stored
	// journal position does not advance, so a crash loses nothing.
	Buffering
	// Replaying rereads the operations before its buffer from the journal, which it pins.
	Replaying
	// Copying gets the effect of the operations before its buffer from a peer's log. It does not pin
	// the journal. Its checkpoint is marked as behind instead, so it is Copying after a crash too.
	Copying
	// Replacing is like Copying, but discards its damaged log when the first chunk arrives.
	Replacing
	// Draining has every missing operation in its buffer, but does not pin the journal. It is Copying
	// after a crash.
	Draining
)

// Event is something that has happened to a replica.
type Event int8

// These are the events. Those marked with * have a journal position: the replica needs no buffered
// operation up to that position, or cannot have it.
const (
	Opened         Event = iota + 1 // the log was restored to its checkpoint
	Attached                        // * the journal has begun to route operations to the replica
	Announced                       // a Baseline operation was applied
	DiskFailed                      // * a write or an fsync failed
	Overflowed                      // * the buffer is full
	LogShortened                    // the log recovered from a disk failure, but has lost records
	Replayed                        // the replay has reached the buffer
	ReplayTrimmed                   // the journal no longer has the operations to replay
	PeerHasRecords                  // a peer that is in sync has applied all operations before the buffer
	Missed                          // * an operation was trimmed unread, or needs records that only a peer has
	Damaged                         // * the log cannot be repaired in place, and a peer's log is intact
	LogEmptied                      // a copy has started over with an empty log
	CopyFailed                      // no peer supplied a chunk, or the chunk could not be stored
	Adopted                         // the log is complete up to the buffer, by a copy or an unclean election
	AllBlank                        // no replica has any state for the partition
	BufferApplied                   // every buffered operation was applied
)

// Facts is a set of conditions that hold when an event occurs.
type Facts uint8

const (
	// SingleNode means that the checkpoint was written while the cluster had one node.
	SingleNode Facts = 1 << iota
	// Complete means that the log has all records up to its checkpoint, and that the checkpoint is not
	// marked as behind. A new partition's empty log is complete without a checkpoint.
	Complete
	// Late means that the node has read past operations of the partition while the replica was closed.
	Late
	// NeverWritten means that the log is empty and that the node has missed no operation of the partition.
	NeverWritten
	// PinnedLong means that the replica has pinned the journal for PinnedCheckpointsMin checkpoints.
	PinnedLong
)

// Effect is work that a transition causes.
type Effect int8

// These are the effects. The Machine performs the first three itself, and the Replica the others.
const (
	StartBuffer          Effect = iota + 1 // drop the buffered operations up to the event's position
	ReplayFromBuffer                       // any replay begins at the operation with which the buffer starts now
	ReplayFromCheckpoint                   // any replay begins at the node's stored journal position
	RollBack                               // return the log and the state to the last checkpoint
	StoreCheckpoint                        // flush the log and durably store a checkpoint that is not marked as behind
	MarkChanged                            // include the replica in the next periodic checkpoint
	ScheduleRepair                         // retry recovery, replay or copy in the background until the replica is in sync
)

// Transition is one row of the table. It applies if the replica is in one of the From states, one of
// the On events occurs, all facts in If hold and none in Unless does.
type Transition struct {
	Name       string
	From       []State
	On         []Event
	If, Unless Facts
	To         State    // zero if the state stays the same
	Before     []Effect // if one of these fails, the transition does not take place
	Then       []Effect // these cannot fail
	Why        string
}

type (
	states  = []State
	events  = []Event
	effects = []Effect
)

// transitions defines the state machine. At most one row matches any state, event and facts. An
// event without a row changes nothing.
var transitions = []Transition{
	// Opening.
	{
		Name: "open", From: states{Opening}, On: events{Opened}, If: Complete, Unless: SingleNode | Late, To: InSync,
		Why: "The journal redelivers every operation after the checkpoint.",
	},
	{
		Name: "open-late", From: states{Opening}, On: events{Opened}, If: Complete | Late,
		Unless: SingleNode, To: Replaying,
		Then: effects{ReplayFromCheckpoint},
		Why: "The node pinned the journal while the replica failed to open, so the journal has what the " +
			"replica lacks.",
	},
	{
		Name: "open-incomplete", From: states{Opening}, On: events{Opened}, Unless: SingleNode | Complete, To: Copying,
		Why: "Only a peer can supply records that neither the log nor the journal has.",
	},
	{
		Name: "open-single-node", From: states{Opening}, On: events{Opened}, If: SingleNode, To: Unannounced,
		Why: "The journal has no operations for a partition that is older than the journal.",
	},
	{
		Name: "attach", From: states{Replaying, Copying}, On: events{Attached},
		Then: effects{StartBuffer, MarkChanged, ScheduleRepair},
		Why:  "Only from now on does every operation reach the buffer.",
	},
	{
		Name: "announce", From: states{Unannounced}, On: events{Announced}, To: InSync,
		Why: "The other replicas now know the log's offsets, and can copy it.",
	},

	// Disk failures. The journal may have the only copy of the latest records, so the replica pins it.
	{
		Name: "buffer", From: states{InSync, Unannounced}, On: events{DiskFailed}, To: Buffering,
		Then: effects{StartBuffer, ReplayFromBuffer, MarkChanged, ScheduleRepair},
		Why:  "One failing log must not hold up the other partitions of its journal shard.",
	},
	{
		Name: "overflow-pinned", From: states{Buffering}, On: events{Overflowed}, To: Replaying,
		Then: effects{StartBuffer},
		Why:  "The pinned journal still has the dropped operations.",
	},
	{
		Name: "roll-back", From: states{Buffering, Replaying}, On: events{LogShortened}, If: Complete, To: Replaying,
		Before: effects{RollBack}, Then: effects{ReplayFromCheckpoint},
		Why: "The lost records came after the checkpoint, so the pinned journal restores them.",
	},
	{
		Name: "lose-checkpointed", From: states{Buffering, Replaying}, On: events{LogShortened},
		Unless: Complete, To: Copying,
		Why: "The journal need not have operations from before the checkpoint.",
	},
	{
		Name: "finish-replay", From: states{Replaying}, On: events{Replayed}, To: Buffering,
		Why: "The buffer has all remaining operations.",
	},
	{
		Name: "abandon-replay", From: states{Replaying}, On: events{ReplayTrimmed}, To: Copying,
		Why: "The controller trims past a pin, without carrying the operations over, only if a peer has the records.",
	},
	{
		Name: "unpin-buffer", From: states{Buffering}, On: events{PeerHasRecords}, If: PinnedLong, To: Draining,
		Why: "A disk that stays broken must not make the journal grow if a peer has the records.",
	},
	{
		Name: "unpin-replay", From: states{Replaying}, On: events{PeerHasRecords}, If: PinnedLong, To: Copying,
		Why: "A replay that keeps failing must not make the journal grow if a peer has the records.",
	},

	// Copying. The journal does not have what the replica lacks, so a pin would be of no use.
	{
		Name: "miss", From: states{InSync, Unannounced, Buffering, Replaying, Copying, Replacing, Draining},
		On: events{Missed}, To: Copying,
		Then: effects{StartBuffer, MarkChanged, ScheduleRepair},
		Why:  "Later operations cannot be applied without the effect of the missed one.",
	},
	{
		Name: "lose-unpinned", From: states{Draining}, On: events{LogShortened}, To: Copying,
		Why: "The operations that wrote the lost records may have been trimmed.",
	},
	{
		Name: "overflow-unpinned", From: states{Draining}, On: events{Overflowed}, To: Copying,
		Then: effects{StartBuffer},
		Why:  "The dropped operations may have been trimmed.",
	},
	{
		Name: "overflow-again", From: states{Replaying, Copying, Replacing}, On: events{Overflowed},
		Then: effects{StartBuffer},
		Why:  "The replay or the copy continues up to the new start of the buffer.",
	},
	{
		Name: "replace", From: states{InSync, Buffering, Replaying, Draining}, On: events{Damaged}, To: Replacing,
		Then: effects{StartBuffer, MarkChanged, ScheduleRepair},
		Why: "Replacing only the damaged part could bring back deleted keys, because replicas are compacted " +
			"independently.",
	},
	{
		Name: "end-replacement", From: states{Replacing}, On: events{LogEmptied, CopyFailed}, To: Copying,
		Why: "Only the peer whose log was verified may replace the log, so the damaged log stays if that peer fails.",
	},
	{
		Name: "adopt", From: states{Copying}, On: events{Adopted}, To: Draining,
		Then: effects{MarkChanged},
		Why:  "The buffer has all remaining operations.",
	},
	{
		Name: "start-empty", From: states{Copying}, On: events{AllBlank}, If: NeverWritten, To: Draining,
		Then: effects{MarkChanged},
		Why:  "All nodes stopped just after the topic was created, and no record can have been written.",
	},

	// The only way back to InSync.
	{
		Name: "catch-up", From: states{Buffering, Draining}, On: events{BufferApplied}, To: InSync,
		Before: effects{StoreCheckpoint},
		Why:    "Peers assume that a replica that is in sync keeps its records across a crash.",
	},
}
