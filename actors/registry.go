package actors

import (
	"cmp"
	"regexp"
	"strings"

	"github.com/asynkron/protoactor-go/actor"
)

// Name returns the name under which to spawn an actor that works for one mirror, such as "fetcher/dr/1-0". The names
// of other actors have no slash. They are the kind, such as "controller", or the kind and a shard, such as "groups-7".
func Name(kind, mirror string, parts ...string) string {
	return strings.Join(append([]string{kind, mirror}, parts...), "/")
}

// ParseName returns the kind of an actor, and the mirror for which it works or "". See [Name].
func ParseName(name string) (kind, mirror string) {
	kind, rest, _ := strings.Cut(name, "/")
	mirror, _, _ = strings.Cut(rest, "/")
	return strings.TrimRight(kind, "-0123456789"), mirror
}

// uniqueSuffix matches what protoactor appends to the name of an actor and to that of each of its ancestors, as in
// "mirrors$3/mirror/dr$a".
var uniqueSuffix = regexp.MustCompile(`\$[^/]*/?`)

// Running returns the names of all actors in the system's registry, in no particular order. A name appears twice while
// an actor is stopping whose successor has started.
func Running(system *System) []string {
	var names []string
	for _, bucket := range system.ProcessRegistry.LocalPIDs.LocalPIDs {
		bucket.IterCb(func(id string, process any) {
			if _, isActor := process.(*actor.ActorProcess); isActor { // the registry also has futures
				names = append(names, spawnedAs(id))
			}
		})
	}
	return names
}

// spawnedAs returns the name in an actor's ID, or the ID if it has none.
func spawnedAs(id string) string {
	path := uniqueSuffix.Split(id, -1)
	if len(path) == 1 {
		return id
	}
	return cmp.Or(path[len(path)-1], path[len(path)-2], id)
}
