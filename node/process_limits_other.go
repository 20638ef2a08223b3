//go:build !unix

package node

func openFilesLimit() int { return filesUnlimited }
