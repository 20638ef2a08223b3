package actors

// Names under which every node serves queries over actor RPC.
const (
	NodeActor   = "node"   // mirrors and their partitions
	GroupsActor = "groups" // the group coordinator
	SharesActor = "shares" // the share coordinator
)

// ListLimit is the maximum number of actors or groups in a query response.
const ListLimit = 10_000
