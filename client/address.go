package client

import (
	"slices"

	"kagami/messages"
)

// ShareAddress reports whether two comma-separated lists of bootstrap servers have one in common. It resolves no name.
func ShareAddress(a, b string) bool {
	others := messages.ParseList(b)
	return slices.ContainsFunc(messages.ParseList(a), func(address string) bool {
		return slices.Contains(others, address)
	})
}
