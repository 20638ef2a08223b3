package membership

import "strings"

// rebuiltSeparator starts the suffix of a rebuilt cluster's internal ID. A rebuilt cluster keeps the
// ID that clients and mirrors know, but its nodes store and exchange that ID with a unique suffix.
// The checks that keep different clusters apart therefore also reject data directories and journals
// from before the rebuild.
const rebuiltSeparator = "+rebuilt-"

// RebuiltClusterID returns the ID that the nodes of a rebuilt cluster use among themselves.
func RebuiltClusterID(public string) string { return public + rebuiltSeparator + NewClusterID() }

// PublicClusterID returns the ID by which clients and the configuration know a cluster.
func PublicClusterID(id string) string {
	public, _, _ := strings.Cut(id, rebuiltSeparator)
	return public
}

// conflictsWith reports whether two nodes require different clusters. A node without data accepts
// any rebuild of the cluster that it is configured for.
func (s nodeStatus) conflictsWith(other nodeStatus) bool {
	a, b := s.requiredID(), other.requiredID()
	if s.Stored == "" || other.Stored == "" {
		a, b = PublicClusterID(a), PublicClusterID(b)
	}
	return a != "" && b != "" && a != b
}
