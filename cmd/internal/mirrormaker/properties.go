package mirrormaker

import (
	"errors"
	"slices"
	"strings"

	"github.com/magiconair/properties"

	"kagami/messages"
)

// readProperties reads the file of connect-mirror-maker.sh. Kafka's MirrorMakerConfig defines how its prefixes combine.
func readProperties(text []byte) ([]*deployment, error) {
	loader := properties.Loader{Encoding: properties.ISO_8859_1, DisableExpansion: true}
	parsed, err := loader.LoadBytes(text)
	if err != nil { // it may quote a secret
		return nil, errors.New("this is not a valid properties file; look for a line without a key, " +
			"or an incomplete escape sequence")
	}
	d := &deployment{name: "the properties file", values: parsed.Map(), taken: map[string]bool{}}
	aliases := messages.ParseList(d.take("clusters").value)
	if len(aliases) == 0 {
		return nil, errors.New("the setting clusters is missing; " +
			"give the properties file of connect-mirror-maker.sh, or a KafkaMirrorMaker2 resource")
	}
	for _, source := range aliases {
		for _, target := range aliases {
			if source != target && strings.EqualFold(d.take("enabled", source+"->"+target+".enabled").value, "true") {
				d.flows = append(d.flows, propertiesFlow(d, source, target))
			}
		}
	}
	d.explain = func(key string) (string, string) { return key, propertyReason(d, aliases, key) }
	return []*deployment{d}, nil
}

func propertiesFlow(d *deployment, source, target string) *flow {
	own := source + "->" + target + "."
	// MirrorMaker 2 copies the top-level and the cluster's settings to source.consumer, so they override the first two.
	consumer := []string{
		own + "source.cluster.", own + "consumer.", "", source + ".", source + ".consumer.", own + "source.consumer.",
	}
	return &flow{
		deployment: d, source: source, target: target,
		option: func(key string) setting { return d.take(key, own+key) },
		client: func(key string) setting { return d.take(prefixed(consumer, key)...) },
	}
}

func propertyReason(d *deployment, aliases []string, key string) string {
	converted := slices.DeleteFunc(slices.Clone(d.flows), func(f *flow) bool { return f.configs == nil })
	for _, f := range converted {
		if rest, ok := strings.CutPrefix(key, f.source+"->"+f.target+"."); ok {
			return reason(rest)
		}
		if rest, ok := strings.CutPrefix(key, f.source+"."); ok {
			return reason(rest)
		}
	}
	for _, alias := range aliases {
		switch {
		case strings.HasPrefix(key, alias+"->"):
			return reasonOtherFlow
		case strings.HasPrefix(key, alias+"."):
			return reasonOtherCluster
		}
	}
	return reason(key)
}
