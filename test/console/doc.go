// Package console tests the web console in headless Chromium, against real nodes in the test
// process. The tests have the build tag "integration" and need chromium in PATH.
//
// Set KAGAMI_SCREENSHOTS to a directory to save light, dark and narrow screenshots of each scene.
package console
