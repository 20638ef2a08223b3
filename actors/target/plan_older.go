package target

import (
	"maps"

	"kagami/actors/guest"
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
	return guest.ShorterLimit(p.image.Mirror(p.req.Mirror), own, others...)
}

// keepOlder sets [messages.AdoptedTopic].KeepBelow in the plan, and SourceLacks in that of a return. The plan lists the
// topics in the order of the candidates.
func (p *planner) keepOlder(candidates []*candidate) {
	for i, c := range candidates {
		ends := make([]int64, len(c.found))
		for n, a := range c.found {
			if c.adopted.SourceLacks && a.Start < a.OlderEnd() {
				ends[n] = a.OlderEnd()
			}
		}
		p.report.Adopted[i].KeepBelow = messages.NewStartOffsets(ends)
		if p.returning != nil {
			p.report.Adopted[i].SourceLacks = c.keepsOnlyCopy()
		}
	}
}
