package testkit

import "time"

var started = time.Now().UnixMilli()

// Timestamp returns a current record timestamp, in milliseconds since the Unix epoch. A record
// with timestamp 0 expires at the first retention check, which only slow runs reach. The value is
// the start of the process, so that a batch has the same bytes each time it is built.
func Timestamp() int64 { return started }
