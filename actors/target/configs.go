package target

import (
	"maps"

	"kagami/actors/guest"
	"kagami/internal/config"
	"kagami/persistence/metadata"
)

// ConfigsAfterFailover returns a function that computes the effective configs of a mirror's topic on the cluster where
// a failover would make it writable. node has this node's settings. The result is nil until the target has been read.
func (ts *Targets) ConfigsAfterFailover(
	image *metadata.Image, mirror string, node map[string]string,
) func(*metadata.Topic) config.Values {
	standby, onTarget := ts.Standby(image, mirror)
	switch {
	case !onTarget:
		return func(t *metadata.Topic) config.Values { return config.TopicValues(guest.Overrides(t, node), node) }
	case standby == nil:
		return nil
	}

	target := image.Target(mirror)
	defaults := config.TopicValues(nil, standby.Configs)
	return func(t *metadata.Topic) config.Values {
		planned, _ := guest.PlanTopic(t, node, target.ReplicasOf(target.Topic(t)), defaults)
		if adopted := target.Adoption(t.Name, target.Topic(t).TargetID); adopted != nil {
			maps.Copy(planned.Configs, adopted.Kept)
		}
		return config.TopicValues(planned.Configs, standby.Configs)
	}
}
