// Package arch tests the repository's conventions: import direction, package comments, file
// sizes, log field keys and references in the documentation.
package arch
