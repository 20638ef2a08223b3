package broker

// DescribeConfigs: served versions 1-4.
//
// v1 adds sources and synonyms (KIP-226), and v3 types and documentation.
//
// In addition to Kafka's resource types, type 64 describes a cluster mirror (KIP-1279). Mirror
// configs report source 0 (unknown), because Kafka defines no source for them. Topics show
// mirror.name as read-only. Passwords are returned as null. In version 4, the copied configs of a
// group have the tag [wire.TagCopied].

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (s *Server) handleDescribeConfigs(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeConfigsRequest)
	resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
	type resource struct {
		kind kmsg.ConfigResourceType
		name string
	}
	seen := repeats[resource]{}
	img := s.image()
	routes := sync.OnceValue(func() metadata.Routes { return metadata.NewRoutes(img) })
	for i := range req.Resources {
		res := &req.Resources[i]
		if seen.exceeded(resource{res.ResourceType, res.ResourceName}) {
			continue
		}
		rr := kmsg.NewDescribeConfigsResponseResource()
		rr.ResourceType = res.ResourceType
		rr.ResourceName = res.ResourceName
		d, err := s.lookUpResourceConfigs(r, img, res)
		if err != nil {
			rr.ErrorCode, rr.ErrorMessage = r.errorCode(err), errorText(err)
		} else {
			// Kafka sends an empty message on success.
			rr.Configs = d.describe(req, res.ConfigNames)
			rr.ErrorMessage = new(string)
		}
		if messages.ResourceType(res.ResourceType) == messages.ResourceGroup {
			tagCopiedConfigs(img, routes, &rr)
		}
		resp.Resources = append(resp.Resources, rr)
	}
	return respond(resp)
}

func tagCopiedConfigs(img *metadata.Image, routes func() metadata.Routes, group *kmsg.DescribeConfigsResponseResource) {
	for i, c := range group.Configs {
		if setting := messages.GroupSetting(group.ResourceName, c.Name); len(img.Owners(setting).Mirrors) > 0 {
			group.Configs[i].UnknownTags.Set(wire.TagCopied, []byte(routes().OfSetting(setting)))
		}
	}
}

// resourceConfigs holds the config definitions and values of one resource.
type resourceConfigs struct {
	set              *config.Set
	own, node        []config.Layer
	setOnly          bool // omit configs that have their default value
	noBrokerDefaults bool // this resource type inherits no defaults from broker configs
}

func (s *Server) lookUpResourceConfigs(
	r *request, img *metadata.Image, res *kmsg.DescribeConfigsRequestResource,
) (resourceConfigs, error) {
	switch messages.ResourceType(res.ResourceType) {
	case messages.ResourceTopic:
		if !s.allowed(r, OpDescribeConfigs, KindTopic, res.ResourceName) {
			return resourceConfigs{}, r.denied(OpDescribeConfigs, KindTopic, res.ResourceName)
		}
		if err := messages.CheckTopicName(res.ResourceName); err != nil {
			return resourceConfigs{}, err
		}
		t := img.Topic(res.ResourceName)
		if t == nil {
			return resourceConfigs{}, fmt.Errorf("%w: topic %q", messages.ErrUnknownTopicOrPartition, res.ResourceName)
		}
		return resourceConfigs{
			set:  config.Topic(),
			own:  []config.Layer{{Source: config.SourceTopic, Values: t.Configs}},
			node: s.brokerConfigLayers(img),
		}, nil
	case messages.ResourceBroker:
		if !s.allowedCluster(r, OpDescribeConfigs) {
			return resourceConfigs{}, r.deniedCluster(OpDescribeConfigs)
		}
		switch res.ResourceName {
		case "":
			return resourceConfigs{
				set:     config.Broker(),
				own:     []config.Layer{{Source: config.SourceBrokerDefault, Values: img.BrokerDefaultConfig()}},
				setOnly: true,
			}, nil
		case strconv.Itoa(int(s.cfg.NodeID)):
			return resourceConfigs{set: config.Broker(), own: s.brokerConfigLayers(img)}, nil
		default:
			return resourceConfigs{}, fmt.Errorf("%w: node %d cannot describe the configs of node %q",
				messages.ErrInvalidRequest, s.cfg.NodeID, res.ResourceName)
		}
	case messages.ResourceClusterMirror:
		if !s.allowed(r, OpDescribeConfigs, KindClusterMirror, res.ResourceName) {
			return resourceConfigs{}, r.denied(OpDescribeConfigs, KindClusterMirror, res.ResourceName)
		}
		if err := s.checkMirroringEnabled(); err != nil {
			return resourceConfigs{}, err
		}
		m := img.Mirror(res.ResourceName)
		if m == nil {
			return resourceConfigs{}, fmt.Errorf("%w: %q", messages.ErrUnknownMirror, res.ResourceName)
		}
		return resourceConfigs{
			set: config.Mirror(),
			own: []config.Layer{{Source: config.SourceMirror, Values: m.Configs}},
		}, nil
	case messages.ResourceBrokerLogger:
		return s.loggerConfigs(r, res.ResourceName)
	case messages.ResourceGroup:
		if !s.allowed(r, OpDescribeConfigs, KindGroup, res.ResourceName) {
			return resourceConfigs{}, r.denied(OpDescribeConfigs, KindGroup, res.ResourceName)
		}
		if res.ResourceName == "" {
			return resourceConfigs{}, fmt.Errorf("%w: empty group name", messages.ErrInvalidRequest)
		}
		return resourceConfigs{
			set:  config.Group(),
			own:  []config.Layer{{Source: config.SourceGroup, Values: img.GroupConfigs()[res.ResourceName]}},
			node: s.brokerConfigLayers(img),
		}, nil
	case messages.ResourceClientMetrics:
		if !s.allowedCluster(r, OpDescribeConfigs) {
			return resourceConfigs{}, r.deniedCluster(OpDescribeConfigs)
		}
		if res.ResourceName == "" {
			return resourceConfigs{}, fmt.Errorf("%w: empty client metrics subscription name",
				messages.ErrInvalidRequest)
		}
		return resourceConfigs{
			set: config.ClientMetrics(),
			own: []config.Layer{{
				Source: config.SourceClientMetrics, Values: img.ClientMetrics()[res.ResourceName],
			}},
			noBrokerDefaults: true,
		}, nil
	default:
		return resourceConfigs{}, fmt.Errorf("%w: configs of resource type %d",
			messages.ErrInvalidRequest, res.ResourceType)
	}
}

// loggerConfigs reports the node's log level as the only logger, root.
func (s *Server) loggerConfigs(r *request, name string) (resourceConfigs, error) {
	switch {
	case !s.allowedCluster(r, OpDescribeConfigs):
		return resourceConfigs{}, r.deniedCluster(OpDescribeConfigs)
	case name != strconv.Itoa(int(s.cfg.NodeID)):
		return resourceConfigs{}, fmt.Errorf("%w: node %d cannot describe the loggers of node %q",
			messages.ErrInvalidRequest, s.cfg.NodeID, name)
	}
	var levels map[string]string
	if s.cfg.LogLevel != nil {
		levels = map[string]string{config.RootLogger: strings.ToUpper(s.cfg.LogLevel.String())}
	}
	return resourceConfigs{
		set:     config.Logger(),
		own:     []config.Layer{{Source: config.SourceLogger, Values: levels}},
		setOnly: true,
	}, nil
}

// describe describes the named configs, or all configs if names is empty.
func (r resourceConfigs) describe(
	req *kmsg.DescribeConfigsRequest, names []string,
) []kmsg.DescribeConfigsResponseResourceConfig {
	out := make([]kmsg.DescribeConfigsResponseResourceConfig, 0,
		min(cmp.Or(len(names), math.MaxInt), len(r.set.Names())))
	wanted := make(map[string]bool, len(names))
	for _, name := range names {
		wanted[name] = true
	}
	for _, name := range r.set.Names() {
		def := r.set.Lookup(name)
		if len(names) > 0 && !wanted[name] {
			continue
		}
		all := r.set.Candidates(name, r.own, r.node)
		unset := all[0].Source == config.SourceDefault
		if unset && (r.setOnly || def.Change == config.ChangeNever) {
			// Omit the config instead of listing its default. For example, a topic that is not
			// mirrored lists no mirror.name.
			continue
		}
		c := kmsg.NewDescribeConfigsResponseResourceConfig()
		c.Name = name
		c.Value = redactIfSensitive(def, all[0].Value)
		c.Source = kmsg.ConfigSource(all[0].Source)
		c.ReadOnly = def.ReadOnly()
		c.IsDefault = unset
		c.IsSensitive = def.Sensitive()
		c.ConfigType = kmsg.ConfigType(def.Type)
		if req.IncludeSynonyms {
			for _, syn := range all {
				// As in Kafka, a default value is listed as a synonym only if it comes from a
				// broker config.
				listsDefault := (!r.noBrokerDefaults && len(r.node) == 0) || len(def.Synonyms) > 0
				if syn.Written != nil && (listsDefault || syn.Source != config.SourceDefault) {
					c.ConfigSynonyms = append(c.ConfigSynonyms, kmsg.DescribeConfigsResponseResourceConfigConfigSynonym{
						Name:   syn.Name,
						Value:  redactIfSensitive(def, syn.Written),
						Source: kmsg.ConfigSource(syn.Source),
					})
				}
			}
		}
		if req.IncludeDocumentation {
			c.Documentation = &def.Doc
		}
		out = append(out, c)
	}
	return out
}

func redactIfSensitive(d *config.Def, value *string) *string {
	if d.Sensitive() {
		return nil
	}
	return value
}
