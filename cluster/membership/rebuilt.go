package membership

import "strings"

// rebuiltSeparator starts the suffix of the internal ID of a cluster that "kagami cluster rebuild"
// has recreated. A rebuilt cluster keeps the ID that clients and mirrors know, but its nodes store
// and exchange that ID with a unique suffix. The checks that keep different clusters apart
// therefore also reject data directories and journals from before the rebuild.
const rebuiltSeparator = "+rebuilt-"

// RebuiltClusterID returns the ID that the nodes of a rebuilt cluster use among themselves: the
// public cluster ID with a new random suffix.
func RebuiltClusterID(public string) string { return public + rebuiltSeparator + NewClusterID() }

// PublicClusterID returns the ID by which clients and the configuration know a cluster. It removes
// the suffix that RebuiltClusterID adds, if there is one.
func PublicClusterID(id string) string {
	public, _, _ := strings.Cut(id, rebuiltSeparator)
	return public
}

// conflictsWith reports whether two nodes require different cluster IDs. If either node has no
// data, the suffix that a rebuild adds to the ID is ignored.
func (s nodeStatus) conflictsWith(other nodeStatus) bool {
	a := s.requiredID()
	b := other.requiredID()
	if s.Stored == "" || other.Stored == "" {
		a = PublicClusterID(a)
		b = PublicClusterID(b)
	}
	return a != "" && b != "" && a != b
}
