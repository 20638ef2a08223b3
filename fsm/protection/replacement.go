package protection

import "strings"

// These are the texts of [KindRecopying] and [KindReplaced]. The reason of each partition concerned ends with one.
const (
	RecopiedLog = "its log has not been copied again in full, so a failover first restores the earlier " +
		"records from the " +
		"quarantine, and applications may repeat the work that they have done since"
	ReplacedLog = "its log has not been copied again in full, and a failover cannot restore all earlier records, so " +
		"applications may miss records and skip work; see docs/design/quarantine.md#a-log-that-is-copied-again"
)

// WithReplacement adds [RecopiedLog] or [ReplacedLog] to a partition's rating. It does nothing if text is empty.
func (p Partition) WithReplacement(text string) Partition {
	switch {
	case text == "":
		return p
	case p.Level == AtRisk:
		p.Reason += "; " + text
	case p.Level == FailedOver:
		p.Reason = text
	case text == ReplacedLog:
		p.Level = AtRisk
		p.Reason = text
	default:
		p.Level = CatchingUp
		p.Reason = text
	}
	return p
}

// HasReplacement reports whether [Partition.WithReplacement] has added text.
func (p Partition) HasReplacement(text string) bool { return strings.HasSuffix(p.Reason, text) }
