package actors

// Names under which every node serves queries over actor RPC.
const (
	NodeActor    = "node"    // serves queries about mirrors and their partitions
	GroupsActor  = "groups"  // serves queries to the consumer group coordinator
	SharesActor  = "shares"  // serves queries to the share group coordinator
	ConsoleActor = "console" // serves the requests of other nodes' web consoles
)

// ListLimit is the maximum number of actors or groups in a query response.
const ListLimit = 10_000
