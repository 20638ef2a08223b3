package proc

import "kagami/internal/ports"

// Ports returns n distinct free ports on 127.0.0.1.
func Ports(n int) ([]int, error) { return ports.Free(n) }

// Addr returns the loopback address with the given port.
func Addr(port int) string { return ports.Addr(port) }
