package access

import (
	"cmp"

	"kagami/fsm/protection"
	"kagami/internal/config"
	"kagami/internal/roles"
	"kagami/messages"
	"kagami/persistence/metadata"
)

// FindTarget describes a mirror's target if its applications would start there. The description is nil until it is
// known.
type FindTarget func(image *metadata.Image, mirror string) (_ *protection.Standby, onTarget bool)

// standby is the cluster on which the applications would start. Every check of what they need is about it.
type standby struct {
	target *protection.Standby // nil for this cluster, and for a target that is not known yet
	known  bool
	// The following complete the texts of the findings.
	name, where string // such as "this cluster" and "here"
	nodes       string // "node" or "broker"
	// addACL and removeACL say how to do that, up to the options that describe the ACL.
	addACL, removeACL string
}

func (s *Sync) findStandby(image *metadata.Image, mirror string) standby {
	if s.FindTarget != nil {
		if target, onTarget := s.FindTarget(image, mirror); onTarget {
			address := cmp.Or(image.Target(mirror), &metadata.Target{}).Address
			return standby{
				target:    target,
				known:     target != nil,
				name:      "the target",
				where:     "on the target",
				nodes:     "broker of the target",
				addACL:    protection.RunACLTool(address) + " --add",
				removeACL: protection.RunACLTool(address) + " --remove",
			}
		}
	}
	return standby{
		known:     true,
		name:      "this cluster",
		where:     "here",
		nodes:     "node",
		addACL:    "run: kagami acl add " + protection.ThisCluster,
		removeACL: "run: kagami acl remove " + protection.ThisCluster,
	}
}

// authorizes reports whether the standby is known to have an authorizer.
func (j *judgement) authorizes() bool {
	if t := j.standby.target; t != nil {
		return t.Authorizes
	}
	return j.standby.known && j.seen.authorizes
}

// standbyACLs returns the resource patterns of the standby's ACLs, and of the grants among them that can serve the
// source's applications.
func (j *judgement) standbyACLs() (grants, all []messages.ACL) {
	if t := j.standby.target; t != nil {
		return t.Granted, t.Guarded
	}
	for _, a := range j.image.ACLs() {
		all = append(all, a.ACL)
		applies := len(a.Mirrors) == 0 ||
			(j.image.HasSource(a.Mirrors, j.source) && a.Principal != messages.ACLUserPrefix+j.seen.own)
		if applies {
			grants = append(grants, a.ACL)
		}
	}
	return roles.ApplicationGrants(grants), all
}

// settings returns the standby's broker configs, given the static ones of this node.
func (s standby) settings(static map[string]string) config.Values {
	if s.target != nil {
		return config.BrokerValues(nil, s.target.Configs)
	}
	return config.BrokerValues(nil, static)
}
