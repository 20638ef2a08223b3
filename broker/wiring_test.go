package broker

import (
	"kagami/cluster/replica"
	"kagami/persistence/metadata"
)

// The production types must implement the broker's interfaces.
var (
	_ Partition = (*replica.Replica)(nil)
	_ Images    = (*metadata.Store)(nil)
	_ History   = (*metadata.Store)(nil)
)
