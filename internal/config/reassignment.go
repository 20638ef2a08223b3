package config

import (
	"fmt"
	"strings"

	"kagami/messages"
)

// Broker and topic configs that control the movement of replicas.
const (
	CordonedLogDirs           = "cordoned.log.dirs"
	ReassignmentThrottledRate = "kagami.reassignment.throttled.rate"
	LeaderThrottledRate       = "leader.replication.throttled.rate"
	FollowerThrottledRate     = "follower.replication.throttled.rate"
	LeaderThrottledReplicas   = "leader.replication.throttled.replicas"
	FollowerThrottledReplicas = "follower.replication.throttled.replicas"
)

// Throttled reports whether the value of a *.throttled.replicas config, which is "*" or a list of
// partition:node pairs, includes the replica of partition on node.
func Throttled(value string, partition int32, node messages.NodeID) bool {
	value = strings.Trim(value, "[] ")
	if value == "*" {
		return true
	}
	want := fmt.Sprintf("%d:%d", partition, node)
	for item := range strings.SplitSeq(value, ",") {
		if strings.TrimSpace(item) == want {
			return true
		}
	}
	return false
}
