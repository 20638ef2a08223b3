package actors

import "errors"

// ErrLeaderUnknown: the source names no leader for the partition now.
var ErrLeaderUnknown = errors.New("the source names no leader for the partition")

// ErrSourceTimeout: the source didn't answer a question in time.
var ErrSourceTimeout = errors.New("the source doesn't answer")
