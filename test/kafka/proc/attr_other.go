//go:build unix && !linux

package proc

import "syscall"

// sysProcAttr gives the child a new process group. Only Linux supports a parent-death signal.
func sysProcAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
