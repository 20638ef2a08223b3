package target

// A former source can have older records than its former target. If the applications have deleted those since they
// moved, the adoption deletes them too. But if the standby had lost them, they are the only copy.

import (
	"maps"

	"kagami/actors/guest"
	"kagami/fsm/logstart"
	"kagami/internal/config"
	"kagami/messages"
)

// shorterLimit returns a retention limit that the mirror does not copy, and that keeps less on this cluster or on the
// new source than on the target, or "". The target's log start follows theirs, whatever its own configs.
func (p *planner) shorterLimit(c *candidate) string {
	own := config.TopicValues(c.own, p.Policy.Configs)
	others := []map[string]string{c.Configs}
	if p.reversal != nil {
		onSource := maps.Collect(maps.All(p.reversal.configs[c.Name].Defaults))
		maps.Copy(onSource, p.reversal.configs[c.Name].Overrides)
		others = append(others, onSource)
	}
	for _, key := range logstart.OwnLimits(p.image.Mirror(p.req.Mirror).Configs) {
		for _, configs := range others {
			if value, set := configs[key]; set && guest.ConfigHarm(key, own, value) == guest.DeletesRecords {
				return key
			}
		}
	}
	return ""
}

// judgeGivenUp adds a loss if the target's log is replaced although it may have the only copy of records in its middle.
func (p *planner) judgeGivenUp(c *candidate, replaced string) {
	if c.lacked == messages.LossGivenUp && replaced != "" {
		p.lose("the records of %s that accept-data-loss gave up are only on the target, and will be lost, because %s", c.Name, replaced)
	}
}

// keepOlder sets [messages.AdoptedTopic].KeepBelow in the plan, which lists the topics in the order of the candidates.
func (p *planner) keepOlder(candidates []*candidate) {
	for i, c := range candidates {
		ends := make([]int64, len(c.found))
		for n, a := range c.found {
			if c.adopted.SourceLacks && a.Start < a.OlderEnd() {
				ends[n] = a.OlderEnd()
			}
		}
		p.report.Adopted[i].KeepBelow = messages.NewStartOffsets(ends)
	}
}
