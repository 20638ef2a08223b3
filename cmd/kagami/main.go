// Command kagami runs a node of a Kafka-compatible cluster that mirrors topics from other clusters
// (KIP-1279). Its other subcommands are tools for operators; "kagami help" lists them. When invoked
// through a link such as kafka-cluster-mirrors or kafka-configs.sh, it acts as that tool.
package main

import (
	"kagami/admin/manual"
	"kagami/cmd/cli"
	"kagami/docs"
)

func main() { cli.Main(manual.Handler(docs.Files)) }
