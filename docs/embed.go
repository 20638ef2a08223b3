// Package docs holds Kagami's documentation, so that a node can serve it. Of the product, only the main package imports
// it, so editing a page recompiles nothing else.
package docs

import "embed"

// Files has the pages by their path below docs/, such as "how-to/failover.md".
//
//go:embed *.md */*.md
var Files embed.FS
