//go:build !unix

package process

func openFilesLimit() int { return filesUnlimited }
