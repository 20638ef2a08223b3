// Package chaos runs Kagami nodes under the race detector and subjects them to random admin
// requests, crashes, network faults, full disks and malformed traffic. The tests need the
// integration build tag.
//
// Start reading at TestInvariantsHoldUnderRandomFaults. operations_test.go lists the random
// operations and invariants_test.go the checks. Producers keep their own record of acknowledged
// writes, so the checks do not rely on what a node reports about itself.
package chaos
