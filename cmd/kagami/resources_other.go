//go:build !unix

package main

func openFilesLimit() int { return filesUnlimited }
