package broker

import (
	"kagami/cluster/replica"
	"kagami/persistence/metadata"
)

// What cmd wires in fits the interfaces.
var (
	_ Partition = (*replica.Replica)(nil)
	_ Images    = (*metadata.Store)(nil)
	_ History   = (*metadata.Store)(nil)
)
