package config

import (
	"fmt"
	"strings"

	"kagami/messages"
)

// ACLRules are compiled rules of mirror.acl.include. The zero value matches nothing.
type ACLRules struct{ rules []aclRule }

// aclRule is one rule. A zero or nil field matches any value.
type aclRule struct {
	kind       messages.ACLResourceType
	name       *messages.Patterns
	operation  messages.ACLOperation
	permission messages.ACLPermission
	principal  *messages.Patterns
}

// CompileACLRules parses rules of the form
// resourceType;resourceName;operation;permissionType;principal. "*" and omitted trailing parts
// match any value. The error names the first invalid rule.
func CompileACLRules(items []string) (ACLRules, error) {
	var out ACLRules
	var patterns []string
	for _, item := range items {
		patterns = append(patterns, strings.Split(item, ";")...)
	}
	if err := messages.CheckPatternsSize(patterns); err != nil {
		return ACLRules{}, fmt.Errorf("has too many or too large rules: %w", err)
	}
	for _, item := range items {
		r, err := compileACLRule(item)
		if err != nil {
			return ACLRules{}, fmt.Errorf("has the rule %q: %w", item, err)
		}
		out.rules = append(out.rules, r)
	}
	return out, nil
}

func compileACLRule(item string) (r aclRule, err error) {
	const partsMax = 5
	parts := strings.Split(item, ";")
	if len(parts) > partsMax {
		return r, fmt.Errorf("it has more than five parts")
	}
	for i, part := range parts {
		part = strings.TrimSpace(part)
		if part == messages.ACLWildcard {
			continue
		}
		switch i {
		case 0:
			r.kind, err = parseEnum(part, messages.ACLTopic, messages.ACLUser)
		case 1:
			r.name, err = messages.CompilePatterns([]string{part})
		case 2:
			r.operation, err = parseEnum(part, messages.ACLAll, messages.ACLTwoPhaseCommit)
		case 3:
			r.permission, err = parseEnum(part, messages.ACLDeny, messages.ACLAllow)
		default:
			r.principal, err = messages.CompilePatterns([]string{part})
		}
		if err != nil {
			return r, err
		}
	}
	return r, nil
}

// parseEnum returns the value in [first, last] with the given case-insensitive name.
func parseEnum[T interface {
	~int8
	fmt.Stringer
}](name string, first, last T) (T, error) {
	var all []string
	for v := first; v <= last; v++ {
		if strings.EqualFold(name, v.String()) {
			return v, nil
		}
		all = append(all, v.String())
	}
	return 0, fmt.Errorf("%q is not one of %s", name, strings.Join(all, ", "))
}

// Empty reports whether there are no rules, in which case nothing matches.
func (r ACLRules) Empty() bool { return len(r.rules) == 0 }

// Match reports whether any rule matches the ACL. The ACL's name and principal are matched
// literally, without expanding wildcards or prefixes.
func (r ACLRules) Match(a messages.ACL) bool {
	for _, rule := range r.rules {
		matchesType := rule.kind == 0 || rule.kind == a.Type
		matchesOperation := rule.operation == 0 || rule.operation == a.Operation
		matchesPermission := rule.permission == 0 || rule.permission == a.Permission
		if !matchesType || !matchesOperation || !matchesPermission {
			continue
		}
		matchesName := rule.name == nil || rule.name.Match(a.Name)
		if matchesName && (rule.principal == nil || rule.principal.Match(a.Principal)) {
			return true
		}
	}
	return false
}
