package messages

import "slices"

// Verdict is what the plan of a target, a reversal or a return has found, apart from its notes. Only the responses to
// a plan and to a start have one. A start that it prevents changes nothing.
type Verdict struct {
	// Refusals prevent the start. Risks and Losses do so unless the request accepts them.
	Refusals []string   `json:"refusals,omitempty"`
	Risks    []PlanRisk `json:"risks,omitempty"`
	Losses   []string   `json:"losses,omitempty"`
	// Replaceable names the refused topics that [TargetRequest].Replace would admit, in order.
	Replaceable []string `json:"replaceable,omitempty"`
	// Writers means that a refusal is about live clients, which [TargetRequest].LockOutWriters overrides.
	Writers bool `json:"writers,omitempty"`
	// NotChecked names the checks that a refusal kept from running. They may find further refusals.
	NotChecked []string `json:"notChecked,omitempty"`
}

// PlanRisk is a risk in a plan. docs/reference/plans.md lists the kinds.
type PlanRisk struct {
	Kind string `json:"kind"`
	Text string `json:"text"`
}

// RiskKinds returns the kinds of the risks, sorted and without repetitions.
func (v Verdict) RiskKinds() (kinds []string) {
	for _, r := range v.Risks {
		kinds = append(kinds, r.Kind)
	}
	slices.Sort(kinds)
	return slices.Compact(kinds)
}

// RiskLines returns the text of each risk after its kind.
func (v Verdict) RiskLines() (lines []string) {
	for _, r := range v.Risks {
		lines = append(lines, r.Kind+": "+r.Text)
	}
	return lines
}

// Unaccepted returns those of [Verdict.RiskKinds] that are not among the accepted ones.
func (v Verdict) Unaccepted(accepted []string) []string {
	return slices.DeleteFunc(v.RiskKinds(), func(kind string) bool { return slices.Contains(accepted, kind) })
}

// Allows reports whether an operation may start with the operator's consent to some kinds of risks, and to the losses.
func (v Verdict) Allows(risks []string, losses bool) bool {
	acceptsLosses := len(v.Losses) == 0 || losses
	return len(v.Refusals) == 0 && len(v.Unaccepted(risks)) == 0 && acceptsLosses
}
