package controller

import "kagami/messages"

func (p *plan) updateOldSources(c messages.UpdateOldSources) {
	for _, u := range c.Topics {
		t := p.img.Topic(u.Topic)
		if t == nil || t.Desired != messages.DesiredStopped || t.Stop.At != u.StoppedAt {
			continue
		}
		stop := t.Stop
		stop.OldSource = &u.OldSource
		p.setStop(t, stop)
	}
}
