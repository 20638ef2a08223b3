// Package sim is a deterministic simulation of cluster mirroring. It runs the real state machines
// of packages fsm and fsm/mirrorstate, and fetch.Decide, on two model clusters that can mirror
// each other. Nodes and coordinators crash between any two effects, messages are lost, duplicated
// and reordered, leaders change, retention deletes records, and operators fail over and back.
//
// A run is a list of text commands, such as "crash b0" or "fail b0:align:t0", so it can be
// replayed, shortened and saved as a script in testdata. A seed generates such a list. The
// invariants are checked after every command. At the end all faults stop, and every partition must
// reach its desired state and match its source. In script output, LME is the last
// mirror epoch.
//
// Start with simulation.go, then commands.go and invariants.go. node.go, jobs.go, fetcher.go and
// coordinator.go stand in for the actors.
package sim
