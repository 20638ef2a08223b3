package targetcli

import (
	"slices"
	"strings"

	"kagami/messages"
)

// ConsentError means that a plan has risks, losses or topics to replace that the command does not accept.
type ConsentError struct {
	// Options accepts everything that the plan lists.
	Options    []string
	unaccepted []string // kinds of risks
}

func (e *ConsentError) Error() string {
	reason := "the plan removes records from the target"
	if len(e.unaccepted) > 0 {
		reason = "the plan lists risks that are not accepted (" + strings.Join(e.unaccepted, ", ") + ")"
	}
	if slices.Contains(e.Options, "--replace") {
		reason = "the target has topics that would have to be quarantined and replaced"
	}
	return reason + ", so nothing was changed; to start anyway, use " + strings.Join(e.Options, " ")
}

// consentSuffices reports whether a plan has no refusal that remains once its topics may be replaced.
func consentSuffices(v messages.Verdict) bool { return len(v.Refusals) <= len(v.Replaceable) }

// ConsentOptions returns the arguments that accept exactly the risks and losses of a plan.
// It returns none if the plan would still be refused.
func ConsentOptions(v messages.Verdict) (options []string) {
	if !consentSuffices(v) {
		return nil
	}
	if len(v.Risks) > 0 {
		options = append(options, "--accept-risks", strings.Join(v.RiskKinds(), ","))
	}
	if len(v.Replaceable) > 0 {
		options = append(options, "--replace", messages.FormatList(v.Replaceable))
	}
	if len(v.Losses) > 0 {
		options = append(options, "--accept-data-loss")
	}
	return options
}

// checkConsent returns a [ConsentError] unless a plan without refusals may start.
func checkConsent(v messages.Verdict, risks []string, losses bool) error {
	if v.Allows(risks, losses) {
		return nil
	}
	return &ConsentError{Options: ConsentOptions(v), unaccepted: v.Unaccepted(risks)}
}
