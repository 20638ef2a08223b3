// Package faultfs is an in-memory [persistence.FS] with fault injection, for tests.
//
// [FS] tracks both the visible and the durable state of every file and directory. Each mutating
// call is a numbered "effect", at which a test can inject an error or a crash. [FS.Restart] then
// returns the file system as it would be after a process crash or a power loss. Tests can also
// fill the disk and corrupt stored bytes.
package faultfs
