package protection

// Replacement says what a failover makes of a log that has not been copied again in full. It is empty for any other
// log. Its values appear in DescribeClusterMirrors responses.
type Replacement string

const (
	// RecopiedLog means that a failover restores the earlier records from the quarantine.
	RecopiedLog Replacement = "restorable"
	// ReplacedLog means that a failover cannot restore all of them.
	ReplacedLog Replacement = "incomplete"
)

// Finding returns the finding about such logs, without their topics. r must not be empty.
func (r Replacement) Finding() Finding {
	if r == RecopiedLog {
		return Finding{
			Kind: KindRecopying,
			Text: "the log has not been copied again in full, so a failover first restores the earlier records from " +
				"the quarantine, and applications may repeat the work that they have done since",
		}
	}
	return Finding{
		Kind: KindReplaced,
		Risk: true,
		Text: "the log has not been copied again in full, and a failover cannot restore all earlier records, so " +
			"applications may miss records and skip work; see docs/design/quarantine.md#a-log-that-is-copied-again",
	}
}

// WithReplacement adds r to a partition's rating. It does nothing if r is empty.
func (p Partition) WithReplacement(r Replacement) Partition {
	if r == "" {
		return p
	}
	p.Replacement = r
	switch f := r.Finding(); {
	case p.Level == AtRisk:
		p.Reason += "; " + f.Text
	case p.Level == FailedOver:
		p.Reason = f.Text
	case f.Risk:
		p.Level = AtRisk
		p.Reason = f.Text
	default:
		p.Level = CatchingUp
		p.Reason = f.Text
	}
	return p
}
