// Package arch tests the repository's conventions: import direction, package comments, file
// sizes, log field keys, references in the documentation and the use of the test kit.
package arch
