//go:build !linux

package demo

import "syscall"

// ChildAttr returns nil, because only Linux can tie a child process's lifetime to its parent.
func ChildAttr() *syscall.SysProcAttr { return nil }
