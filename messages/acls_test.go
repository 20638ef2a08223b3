package messages

import "testing"

// FuzzACL checks that every valid ACL is matched by an exact filter, an ANY filter and a MATCH
// filter for its name.
func FuzzACL(f *testing.F) {
	f.Add(int8(2), int8(3), "t", "User:CN=a,b", "*", int8(3), int8(3))
	f.Add(int8(4), int8(4), "kafka-cluster", "User:*", "::1", int8(2), int8(2))
	f.Add(int8(8), int8(4), "*", "Group:\xff", "10.0.0.300", int8(15), int8(3))
	f.Add(int8(-128), int8(127), "", ":", "", int8(0), int8(1))
	f.Fuzz(func(t *testing.T, kind, pattern int8, name, principal, host string, op, permission int8) {
		a := ACL{
			Type: ACLResourceType(kind), Pattern: ACLPattern(pattern), Name: name, Principal: principal, Host: host,
			Operation: ACLOperation(op), Permission: ACLPermission(permission),
		}
		_ = a.String()
		filter := ACLFilter{
			Type: a.Type, Pattern: a.Pattern, Name: &name, Principal: &principal, Host: &host, Operation: a.Operation,
			Permission: a.Permission,
		}
		refused := filter.Check()
		if a.Check() != nil {
			return
		}
		if refused != nil {
			t.Fatalf("%s is a valid ACL but an invalid filter: %v", a, refused)
		}
		every := ACLFilter{
			Type: ACLAnyResource, Pattern: ACLPatternAny, Operation: ACLAny, Permission: ACLPermissionAny,
		}
		match := every
		match.Pattern = ACLPatternMatch
		match.Name = &name
		for i, find := range []ACLFilter{filter, every, match} {
			if !find.Matches(a) {
				t.Fatalf("%s isn't found by filter %d", a, i)
			}
		}
	})
}
