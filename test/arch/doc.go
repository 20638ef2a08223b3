// Package arch tests the repository's conventions: import direction, package comments, file
// sizes, log field keys, references in the documentation, the use of the test kit and the reach of the nightly run.
package arch
