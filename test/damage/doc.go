// Package damage tests that a log returns either the right data or a clear error after a crash
// combined with damage to one file.
//
// The tests interrupt rolls, compactions, truncations, retention and shutdowns at every file system
// operation, with a killed process and with a power loss. They then delete, truncate, zero or
// corrupt each file that is left, and open the log. They use only the exported API of package
// persistence, find the files by listing the directory, and compare the log with a plain list of
// the records that they wrote.
//
// A fixed sample of the cases runs by default. `make damage` runs all of them, and the flag
// -damage.run=REGEXP runs those whose names match. A case has no concurrency, so the tests are left
// out under the race detector.
package damage
