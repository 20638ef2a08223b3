package cycle

import (
	"cmp"
	"fmt"
	"slices"

	"kagami/messages"
)

// Command is an event of the table. Its value is what follows "kagami" on the command line.
type Command string

// The commands.
const (
	Start      Command = "mirror start" // also the KIP's --start
	ForceStart Command = "mirror start --force"
	Stop       Command = "kafka-cluster-mirrors --stop" // the request that begins every move; it is never refused
	Failover   Command = "failover"                     // to the topic's standby
	ToKagami   Command = "failover --to kagami"
	Reclaim    Command = "failover --to kagami --accept-data-loss"
	Rewind     Command = "failover --at"
	Undo       Command = "failover --undo"
	Switchover Command = "switchover"
	Reverse    Command = "reverse"
	NoTarget   Command = "reverse --no-target"
	AddTarget  Command = "target add"
	Replace    Command = "target add --replace"
	Remove     Command = "target remove" // of the return if the topic has one, and otherwise of the standing target
	Promote    Command = "target promote"
	Retire     Command = "retire"
	Quarantine Command = "retire --quarantine"
	// FailBack and SwitchBack run on a source that is Kagami too.
	FailBack   Command = "mirror create"
	SwitchBack Command = "switchover --reverse"
	// Wait stands for the progress that the clusters make by themselves.
	Wait Command = "status --wait"
)

// RunsOn returns the cluster to which the command connects.
func (c Command) RunsOn() Cluster {
	if c == FailBack || c == SwitchBack {
		return Source
	}
	if c == Promote {
		return Target
	}
	return Kagami
}

// Guard selects positions: those in one of the From states that have all facts of If, and none of Unless.
type Guard struct {
	From       []State // nil selects every state
	If, Unless Facts
}

func (g Guard) admits(p Position) bool {
	hasFacts := p.Has(g.If) && p.Facts&g.Unless == 0
	return hasFacts && (g.From == nil || slices.Contains(g.From, p.State))
}

// Row says what commands do to a topic. It accepts them if To is set, refuses them if Refusal is set, and otherwise
// lets them succeed without a change.
type Row struct {
	On []Command
	Guard
	To State
	// GivesUp names the acknowledged records that the command may lose or move to the quarantine, or is empty.
	GivesUp string
	// Refusal states the problem and the way out, as a clause that follows the topic's name and a colon.
	Refusal string
}

// Accepts reports whether the command changes the topic.
func (r Row) Accepts() bool { return r.To != "" }

// Refuses reports whether the command must fail.
func (r Row) Refuses() bool { return r.Refusal != "" }

// Err returns the refusal for the given topics, which wraps [messages.ErrInvalidRequest], or nil.
func (r Row) Err(topics ...string) error {
	switch {
	case !r.Refuses():
		return nil
	case len(topics) == 1:
		return fmt.Errorf("%w: topic %s: %s", messages.ErrInvalidRequest, topics[0], r.Refusal)
	}
	return fmt.Errorf("%w: topics %s: %s", messages.ErrInvalidRequest, messages.ShortList(topics), r.Refusal)
}

// Decide returns the first row that applies. Without one, the command does nothing. It refuses nothing in an unknown
// state, so that a failover never depends on a report.
func Decide(p Position, c Command) Row {
	if p.State.Writes() == "" {
		return Row{}
	}
	for _, row := range table {
		if slices.Contains(row.On, c) && row.admits(p) {
			if row.To == same {
				row.To = p.State
			}
			return row
		}
	}
	return Row{}
}

// Destination returns the cluster that takes a topic's writes once a command and the move in progress have finished. It
// is empty for an unknown state.
func Destination(p Position, c Command) Cluster {
	state := cmp.Or(Decide(p, c).To, p.State)
	if state.Writes() == None {
		return state.Standby()
	}
	return state.Writes()
}

// Refused returns the row that refuses a command for the first topic by name, and all topics that it refuses, in
// order. The row is the zero value if there is none.
func (ps Positions) Refused(c Command) (first Row, topics []string) {
	for _, name := range ps.Where(func(p Position) bool { return Decide(p, c).Refuses() }) {
		row := Decide(ps[name], c)
		if len(topics) == 0 {
			first = row
		}
		if row.Refusal == first.Refusal {
			topics = append(topics, name)
		}
	}
	return first, topics
}

// Where returns the sorted names of the topics whose positions match.
func (ps Positions) Where(match func(Position) bool) (topics []string) {
	for name, p := range ps {
		if match(p) {
			topics = append(topics, name)
		}
	}
	slices.Sort(topics)
	return topics
}

// In returns the sorted names of the topics that are in one of the states.
func (ps Positions) In(states ...State) []string {
	return ps.Where(func(p Position) bool { return slices.Contains(states, p.State) })
}
