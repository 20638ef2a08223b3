package cut

// Rules names the exclusion rules, for [Tracker.AdvanceWithout].
var Rules = map[string]rule{
	"decided": ruleDecided, "complete": ruleComplete, "log end": ruleLogEnd, "group end": ruleGroupEnd,
	"input": ruleInput, "order": ruleOrder,
}

// AdvanceWithout is like Advance, but ignores the named rule.
func (t *Tracker) AdvanceWithout(name string) (Result, error) { return t.advance(Rules[name]) }

// Held counts everything that the tracker keeps, including what its size limit ignores.
func (t *Tracker) Held() int {
	n := t.size() + len(t.ids)
	for _, l := range t.txnLogs {
		n += len(l.samples)
	}
	for _, l := range t.logs {
		n += len(l.samples) + len(l.streams)
	}
	return n
}

// GiveUpAfter shortens the time after which the tracker gives up an unresolved transaction.
func (t *Tracker) GiveUpAfter(millis int64) { t.patience = millis }
