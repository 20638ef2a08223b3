package kafka

import (
	"embed"
	"fmt"
)

// The supported releases. Each has a pom in poms/.
const (
	V44 Version = "4.4.0" // the default release
	V39 Version = "3.9.2" // runs in KRaft mode but has no share groups
	V30 Version = "3.0.0" // oldest 3.x release; supports Fetch up to v12
	V28 Version = "2.8.2" // reports topic ids in Metadata, but Fetch (up to v12) still uses topic names
	V26 Version = "2.6.3" // last release whose Fetch response has no diverging epoch
	V21 Version = "2.1.1" // oldest supported source; has Fetch up to v10 and no topic ids

	// Latest is the default for Options.Version. Its tools are used against clusters of every
	// release.
	Latest = V44

	mirrorMaker Version = "mirrormaker"
	streams     Version = "streams"
	connect     Version = "connect"
	flink       Version = "flink"
	spark       Version = "spark"
)

// Versions returns the releases that compatibility tests cover, newest first.
func Versions() []Version { return []Version{V44, V39, V30, V28, V21} }

// Version is a release of Apache Kafka.
type Version string

//go:embed poms/*.xml
var poms embed.FS

func (v Version) pom() ([]byte, error) {
	b, err := poms.ReadFile("poms/" + string(v) + ".xml")
	if err != nil {
		return nil, fmt.Errorf("find Kafka %s: %w", v, err)
	}
	return b, nil
}

// usesZooKeeper reports whether the release runs with ZooKeeper.
func (v Version) usesZooKeeper() bool { return v == V30 || v == V28 || v == V26 || v == V21 }
