package cycle

import (
	"cmp"
	"fmt"
	"slices"

	"kagami/messages"
)

// Option is an option of a command line, or the field of a request that stands for it. The options that every operation
// has, such as --mirror and --timeout, have no constant. Neither has consent, such as --accept-data-loss, which is no
// error if it is not needed.
type Option string

// The options.
const (
	OptionTopics            Option = "--topics"
	OptionExclude           Option = "--exclude"
	OptionTo                Option = "--to"
	OptionLatest            Option = "--latest"
	OptionAt                Option = "--at"
	OptionKeep              Option = "--keep"
	OptionQuietPeriod       Option = "--quiet-period"
	OptionSourceConfig      Option = "--source-config"
	OptionReverse           Option = "--reverse"
	OptionTarget            Option = "--target"
	OptionTargetConfig      Option = "--target-config"
	OptionNoTarget          Option = "--no-target"
	OptionMirrorConfig      Option = "--mirror-config"
	OptionThrottle          Option = "--throttle"
	OptionReplicationFactor Option = "--replication-factor"
	OptionDedicated         Option = "--dedicated"
	OptionForce             Option = "--force"
)

// If returns a list of o if the condition holds, and otherwise an empty one.
func (o Option) If(condition bool) []Option {
	if condition {
		return []Option{o}
	}
	return nil
}

// elsewhere says, for the options that have such a place, where to get their effect if an operation refuses them.
var elsewhere = map[Option]string{
	OptionExclude:      "to stop copying a topic, fail it over and retire it",
	OptionKeep:         "it needs --at",
	OptionReverse:      "kagami reverse does that afterwards",
	OptionTarget:       "kagami target add gives the mirror a target, or changes its settings",
	OptionTargetConfig: "kagami target add gives the mirror a target, or changes its settings",
	OptionNoTarget:     "kagami target remove ends a target or a return",
	OptionMirrorConfig: "kagami mirror alter changes the mirror's connection",
	OptionThrottle:     "the broker config mirror.replication.throttled.rate limits the copy from the source",
	OptionDedicated:    "kagami target add changes that for a standing target",
}

// Operation is one thing that a verb such as reverse can do. Which one it does depends on the positions of the topics.
type Operation struct {
	// Command is its event in the table, if it has one.
	Command Command
	// Does completes the words "the command" in an error.
	Does string
	// Options has the options that it applies.
	Options []Option
	// Repeated has options that it accepts only if they are in effect already, so that the command line of an earlier
	// operation can be repeated.
	Repeated []Option
}

// Check returns an error for the first given option that o would ignore. It wraps [messages.ErrInvalidRequest].
func (o *Operation) Check(given, inEffect []Option) error {
	for _, option := range given {
		isRepeated := slices.Contains(o.Repeated, option) && slices.Contains(inEffect, option)
		if slices.Contains(o.Options, option) || isRepeated {
			continue
		}
		return fmt.Errorf("%w: nothing was changed, because %s does not apply when the command %s; leave it out (%s)",
			messages.ErrInvalidRequest, option, o.Does,
			cmp.Or(elsewhere[option], "docs/design/cycle.md lists the options of each operation"))
	}
	return nil
}

var (
	connection = []Option{OptionTarget, OptionTargetConfig}
	feed       = slices.Concat(connection, []Option{OptionThrottle, OptionReplicationFactor})
	newSource  = []Option{OptionExclude, OptionMirrorConfig}
)

func options(shared []Option, own ...Option) []Option { return slices.Concat(own, shared) }

// The operations of kagami failover and kagami switchover.
var (
	FailOver = &Operation{
		Command: Failover, Does: "fails over", Options: []Option{OptionTopics, OptionTo, OptionLatest},
	}
	RewindTopics = &Operation{
		Command: Rewind, Does: "rewinds", Options: []Option{OptionTopics, OptionTo, OptionAt, OptionKeep},
	}
	UndoMove   = &Operation{Command: Undo, Does: "undoes a move", Options: []Option{OptionTopics}}
	SwitchOver = &Operation{
		Command: Switchover, Does: "moves topics from the source",
		Options: []Option{OptionTopics, OptionTo, OptionQuietPeriod, OptionSourceConfig, OptionReverse},
	}
	FinishReturn = &Operation{
		Command: Switchover, Does: "finishes a return",
		Options: []Option{OptionTopics, OptionTo, OptionQuietPeriod},
	}
)

// The operations of kagami reverse. See [ChooseReversal].
var (
	Swap = &Operation{
		Command: Reverse, Does: "exchanges the source and the target",
		Options: options(slices.Concat(newSource, feed), OptionTopics, OptionDedicated),
	}
	SwapWithoutTarget = &Operation{
		Command: NoTarget, Does: "mirrors the target, with Kagami as the standby",
		Options: options(newSource, OptionTopics, OptionNoTarget),
	}
	FeedFormerSource = &Operation{
		Command: Reverse, Does: "makes the former source the target",
		Options: options(feed, OptionTopics, OptionDedicated), Repeated: newSource,
	}
	StartReturn = &Operation{
		Command: Reverse, Does: "starts a return",
		Options: options(feed, OptionTopics, OptionExclude, OptionDedicated),
	}
	AdjustReturn = &Operation{
		Does:    "adjusts a running return",
		Options: options(feed, OptionTopics, OptionDedicated), Repeated: []Option{OptionExclude},
	}
	MirrorAgain = &Operation{
		Command: Reverse, Does: "mirrors returned topics again",
		Options: []Option{OptionTopics}, Repeated: []Option{OptionNoTarget},
	}
	FollowNewCluster = &Operation{
		Command: Reverse, Does: "makes the cluster of a finished return the source",
		Options: []Option{OptionTopics, OptionMirrorConfig}, Repeated: []Option{OptionNoTarget},
	}
	ExplainFailback = &Operation{
		Does: "prints the steps of a failback to Kagami", Options: options(connection, OptionTopics),
	}
	KeepFollowing = &Operation{
		Does:    "has nothing to reverse, since the topics accept writes on the source",
		Options: []Option{OptionTopics}, Repeated: options(newSource, OptionNoTarget),
	}
)

// The operations of kagami target and kagami retire. kagami reverse also does the second and the third, if the right
// cluster is the target already.
var (
	NewTarget    = &Operation{Command: AddTarget, Does: "adds a target", Options: options(feed, OptionDedicated)}
	AdjustTarget = &Operation{
		Does: "adjusts the standing target", Options: options(feed, OptionTopics, OptionDedicated), Repeated: newSource,
	}
	ReplaceTopics = &Operation{
		Command: Replace, Does: "replaces topics on the target",
		Options:  []Option{OptionTopics, OptionThrottle, OptionReplicationFactor},
		Repeated: options(slices.Concat(connection, newSource), OptionDedicated),
	}
	RemoveTarget = &Operation{Command: Remove, Does: "removes a target or a return", Options: []Option{OptionForce}}
	ShowTarget   = &Operation{Does: "describes a target or a return"}
	RetireTopics = &Operation{Command: Retire, Does: "retires topics", Options: []Option{OptionTopics}}
)

// Operations lists all operations.
func Operations() []*Operation {
	return []*Operation{
		FailOver, RewindTopics, UndoMove, SwitchOver, FinishReturn,
		Swap, SwapWithoutTarget, FeedFormerSource, StartReturn, AdjustReturn, MirrorAgain, FollowNewCluster,
		ExplainFailback, KeepFollowing,
		NewTarget, AdjustTarget, ReplaceTopics, RemoveTarget, ShowTarget, RetireTopics,
	}
}
