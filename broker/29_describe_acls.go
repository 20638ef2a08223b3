package broker

// DescribeAcls: served versions 1-3. Requires DESCRIBE on the cluster.
//
// ACLs on mirrors have resource type 8 (KIP-1279), which Kafka's tools display as UNKNOWN. From
// version 2, copied ACLs have the tag [wire.TagCopiedACL].

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"kagami/internal/config"
	"kagami/messages"
	"kagami/messages/wire"
	"kagami/persistence/metadata"
)

func (s *Server) handleDescribeACLs(_ context.Context, r *request) reply {
	req := r.body.(*kmsg.DescribeACLsRequest)
	resp := kmsg.NewPtrDescribeACLsResponse()
	resp.Version = req.Version
	filter := messages.ACLFilter{
		Type: messages.ACLResourceType(req.ResourceType), Pattern: messages.ACLPattern(req.ResourcePatternType), Name: req.ResourceName,
		Principal: req.Principal, Host: req.Host, Operation: messages.ACLOperation(req.Operation), Permission: messages.ACLPermission(req.PermissionType),
	}
	err := filter.Check()
	if rejected := s.checkACLAccess(r, OpDescribe); rejected != nil {
		err = rejected
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = r.errorCode(err), errorText(err)
		return respond(resp)
	}
	resp.Resources = []kmsg.DescribeACLsResponseResource{}
	image := s.image()
	sources := aclSources(image)
	for _, a := range image.ACLs() {
		if !filter.Matches(a.ACL) {
			continue
		}
		// ACLs are sorted by resource, so a new response entry is needed only when the resource
		// changes.
		if n := len(resp.Resources); n == 0 || !sameResource(&resp.Resources[n-1], a.ACL) {
			rr := kmsg.NewDescribeACLsResponseResource()
			rr.ResourceType, rr.ResourceName, rr.ResourcePatternType = kmsg.ACLResourceType(a.Type), a.Name, kmsg.ACLResourcePatternType(a.Pattern)
			resp.Resources = append(resp.Resources, rr)
		}
		last := &resp.Resources[len(resp.Resources)-1]
		last.ACLs = append(last.ACLs, kmsg.DescribeACLsResponseResourceACL{
			Principal: a.Principal, Host: a.Host, Operation: kmsg.ACLOperation(a.Operation), PermissionType: kmsg.ACLPermissionType(a.Permission),
		})
		if a.IsCopied() {
			last.ACLs[len(last.ACLs)-1].UnknownTags.Set(wire.TagCopiedACL, followedCluster(a, sources))
		}
	}
	return respond(resp)
}

// aclSource is the cluster whose ACLs a mirror follows, and the rules that select them.
type aclSource struct {
	clusterID []byte
	rules     config.ACLRules
}

// aclSources returns the sources of the mirrors that sync ACLs, by mirror. That needs an active topic and an approved source.
func aclSources(image *metadata.Image) map[string]aclSource {
	sources := map[string]aclSource{}
	for _, mi := range image.Mirrors() {
		active := slices.ContainsFunc(image.TopicsOfMirror(mi.Name), func(t *metadata.Topic) bool { return t.Desired == messages.DesiredActive })
		rules, err := config.CompileACLRules(config.MirrorValues(mi.Configs).List(config.MirrorACLInclude))
		if active && err == nil && config.CheckApproved(mi.Configs) == nil {
			sources[mi.Name] = aclSource{[]byte(mi.Configs[config.MirrorSourceClusterID]), rules}
		}
	}
	return sources
}

// followedCluster returns the content of [wire.TagCopiedACL] for a copied ACL.
func followedCluster(a metadata.StoredACL, sources map[string]aclSource) []byte {
	if len(a.Mirrors) != 1 || a.Review == messages.ACLKept {
		return nil
	}
	if source, syncs := sources[a.Mirrors[0]]; syncs && source.rules.Match(a.ACL) {
		return source.clusterID
	}
	return nil
}

func sameResource(r *kmsg.DescribeACLsResponseResource, a messages.ACL) bool {
	return r.ResourceName == a.Name && int8(r.ResourceType) == int8(a.Type) && int8(r.ResourcePatternType) == int8(a.Pattern)
}

// checkACLAccess returns an error unless an authorizer is configured and the client may perform op
// on the cluster.
func (s *Server) checkACLAccess(r *request, op Operation) error {
	switch {
	case s.noAuthorizer:
		return messages.ErrSecurityDisabled
	case !s.allowedCluster(r, op):
		return r.deniedCluster(op)
	default:
		return nil
	}
}
