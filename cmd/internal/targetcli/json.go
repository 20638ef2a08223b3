package targetcli

import (
	"maps"
	"slices"

	"kagami/messages"
)

// Output is what the commands print with --json. It has no stored record, so that the two can change independently.
type Output struct {
	Mirror string               `json:"mirror"`
	Phase  messages.TargetPhase `json:"phase"` // empty in a plan
	// NoChange is [Report].NoChange.
	NoChange string `json:"noChange,omitempty"`
	// Command is the complete command that gives the consent which the plan needs. The caller sets it.
	Command  string                   `json:"command,omitempty"`
	Reversal *messages.ReversalReport `json:"reversal,omitempty"`
	// Failback has the commands that replace a reversal if the source is Kagami. The caller sets it.
	Failback []string `json:"failback,omitempty"`

	Target        string        `json:"target"` // bootstrap servers
	ClusterID     string        `json:"targetClusterId"`
	Guest         guestOutput   `json:"guest,omitzero"`
	Return        *returnOutput `json:"return,omitempty"`
	ThrottleBytes int64         `json:"throttleBytes"` // per second; 0 means unlimited
	Dedicated     bool          `json:"dedicated"`
	Abandoned     bool          `json:"abandoned"`
	Problem       string        `json:"problem,omitempty"`

	Topics     []topicOutput     `json:"topics,omitempty"`
	Partitions []partitionOutput `json:"partitions,omitempty"`
	Leftovers  []string          `json:"leftovers,omitempty"`

	Planned   []messages.PlannedTopic    `json:"planned,omitempty"`
	Adoptions []messages.PlannedAdoption `json:"adoptions,omitempty"`
	Replaced  []string                   `json:"replaced,omitempty"` // the topics that --replace has applied to
	Notes     []string                   `json:"notes,omitempty"`
	messages.Verdict
}

type guestOutput struct {
	BrokerID int32           `json:"brokerId"`
	Listener string          `json:"listener"`
	Address  string          `json:"address,omitempty"`
	Node     messages.NodeID `json:"node"`
}

type returnOutput struct {
	Step       messages.ReturnStep `json:"step"`
	Ready      bool                `json:"ready"`
	LeftLocked []string            `json:"leftLocked,omitempty"`
}

type topicOutput struct {
	Name  string               `json:"name"`
	Stage messages.TargetStage `json:"stage,omitempty"`
}

// partitionOutput has fields of [messages.TargetProgress]. Only a return has the last three.
type partitionOutput struct {
	Topic      string  `json:"topic"`
	Partition  int32   `json:"partition"`
	State      string  `json:"state"`
	LocalEnd   int64   `json:"localEnd"`
	Copied     int64   `json:"copied"`
	CompleteAt int64   `json:"completeAtMs"`
	InSync     []int32 `json:"inSync"`
	MinISR     int     `json:"minIsr"`
	Hosts      []int32 `json:"hosts,omitempty"`
	Problem    string  `json:"problem,omitempty"`
	Failed     bool    `json:"failed,omitempty"`
	Replicas   []int32 `json:"originalReplicas,omitempty"`
	Holds      string  `json:"holds,omitempty"` // once it has ended
}

// Output returns the report for a program.
func (r *Report) Output() Output {
	out := Output{
		Mirror: r.Mirror, Phase: r.Phase, Reversal: r.Reversal, Target: r.Address, ClusterID: r.ClusterID,
		ThrottleBytes: r.ThrottleBytes, Dedicated: r.Dedicated, Abandoned: r.Abandoned, Problem: r.Problem,
		Leftovers: r.Leftovers, Planned: r.Planned, Adoptions: r.Adoptions,
		NoChange: r.NoChange, Notes: r.Notes, Verdict: r.Verdict, Replaced: slices.Sorted(maps.Keys(r.Replaced)),
	}
	if g := r.Guest; g.BrokerID != 0 {
		out.Guest = guestOutput{BrokerID: g.BrokerID, Listener: g.Listener, Address: r.GuestAddress, Node: r.Node}
	}
	if r.Return != nil {
		out.Return = &returnOutput{Step: r.Step(), Ready: r.Ready, LeftLocked: r.Return.LeftLocked}
	}
	for _, t := range r.Topics {
		out.Topics = append(out.Topics, topicOutput{Name: t.Name, Stage: t.Stage})
	}
	for _, p := range r.Partitions {
		row := partitionOutput{
			Topic: p.Topic, Partition: p.Partition, State: p.State, LocalEnd: p.LocalEnd, Copied: p.Copied,
			CompleteAt: p.CompleteAt, InSync: p.InSync, MinISR: p.MinISR, Hosts: p.Hosts, Problem: p.Problem,
			Failed: p.Failed, Replicas: p.Stored.Replicas,
		}
		if r.isEndedReturn() {
			row.Holds = p.Stored.Holds()
		}
		out.Partitions = append(out.Partitions, row)
	}
	return out
}
