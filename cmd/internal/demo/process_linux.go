package demo

import "syscall"

// ChildAttr returns attributes that make a child process exit with its parent, even if the parent
// is killed.
func ChildAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
