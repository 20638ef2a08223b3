// Package upgrade checks that this build opens the data directories of every released format. For each format version,
// testdata has archives of one node, of three, of a reversal with a standing target, and of a return. An archive is
// never changed or created again: if its test fails, then users could not upgrade either. TestCreateDataDirectories in
// test/e2e has written them, and says what they contain.
package upgrade

import "time"

// FactsFile is the name of the file in an archive that has its [Facts] as JSON. The data directories are n1, n2 and so
// on.
const FactsFile = "facts.json"

// Facts has what differs between the archives.
type Facts struct {
	Nodes      int
	StoppedAt  time.Time // when the nodes had stopped
	RewindTo   time.Time // when the topic orders had 100 records, of which the group shop had read 40
	ClusterID  string
	SecretsKey string
	GuestID    int32 // of the only target or return
	// WrittenAt is the offset of the record that was written to the topic moved after its failover.
	WrittenAt int64
}
