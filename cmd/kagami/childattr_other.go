//go:build !linux

package main

import "syscall"

// ChildAttr returns nil, because only Linux can tie a child process's lifetime to its parent.
func childAttr() *syscall.SysProcAttr { return nil }
