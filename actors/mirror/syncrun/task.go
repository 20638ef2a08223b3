package syncrun

import (
	"sync/atomic"
	"time"
)

// Task is a kind of metadata that a mirror's coordinator copies from the source.
type Task int8

// The sync tasks. Group offsets have their own schedule. The others run after a
// refresh of the source's metadata.
const (
	TopicConfigs Task = iota + 1
	Permissions
	Groups
	ShareGroups
	ACLs
	Users
	Quotas
	GroupConfigs
	BrokerSettings // are compared, and not copied
	taskCount      = iota + 1
)

// String names the task in logs.
func (t Task) String() string {
	switch t {
	case TopicConfigs:
		return "topic configs"
	case Permissions:
		return "permissions"
	case Groups:
		return "offsets of consumer groups"
	case ShareGroups:
		return "offsets of share groups"
	case ACLs:
		return "ACLs"
	case Users:
		return "users"
	case Quotas:
		return "quotas"
	case GroupConfigs:
		return "group configs"
	case BrokerSettings:
		return "broker settings"
	default:
		return "unknown"
	}
}

// TaskTimeout limits how long one task can delay the others.
const TaskTimeout = 2 * time.Minute

// Counts holds totals for all mirrors on this node since startup.
type Counts struct {
	Cycles atomic.Int64            // finished syncs of configs and ACLs
	failed [taskCount]atomic.Int64 // indexed by Task
}

// Failed returns how often a task has failed.
func (c *Counts) Failed(t Task) int64 { return c.failed[t].Load() }
