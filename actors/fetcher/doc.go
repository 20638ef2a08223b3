// Package fetcher wraps one fetch.Worker in an actor, so that a mirror can add and remove
// partitions without blocking. The mirror spawns it with [Producer], sends [Add], [Remove] and
// [Throttle], and receives [Done] and [Stopped]. The fetch loop itself is in package fetch.
package fetcher
