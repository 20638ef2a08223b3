package actors

import "errors"

// ErrLeaderUnknown means that the source's metadata has no leader for a partition.
var ErrLeaderUnknown = errors.New("the source reports no leader for the partition")

// ErrSourceTimeout means that a request to the source cluster got no response in time.
var ErrSourceTimeout = errors.New("the source did not respond")
