package node

import "runtime/debug"

// version is set with the linker's -X flag by a release build.
var version string

// Version returns the version of the running program. A release build sets it at link time. Other
// builds use the version that the go command derives from git: a tag, or a pseudo-version with the
// commit's time and hash.
func Version() string {
	if version != "" {
		return version
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return "v0.0.0-unknown" // built by `go run`, or outside a git repository
}
