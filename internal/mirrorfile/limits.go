package mirrorfile

import (
	"fmt"
	"io"
	"os"
	"syscall"

	"go.yaml.in/yaml/v3"
)

// A node reads its file every second, so these limits bound the memory that a mistaken or hostile one takes.
const (
	fileBytesMax = 1 << 20 // the capacity of a Kubernetes ConfigMap
	// expandedBytesMax limits the size with each alias replaced by its value. Each key, value and
	// collection counts nodeBytes in addition to its text.
	expandedBytesMax = 2 << 20
	nodeBytes        = 32
	secretBytesMax   = 33 << 10 // the longest config value, with room for line breaks after it
	secretFilesMax   = 2000     // two for each mirror that a cluster can have
	errorsMax        = 50
)

// readRegularFile rejects devices and named pipes, which may never end.
func readRegularFile(path string, bytesMax int) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a named pipe would wait for a writer
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	return readAtMost(path, f, bytesMax)
}

func readAtMost(path string, r io.Reader, bytesMax int) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, int64(bytesMax)+1))
	if len(text) > bytesMax {
		return nil, fmt.Errorf("%s has more than %d bytes", path, bytesMax)
	}
	return text, err
}

// remainingBudget subtracts the expanded size of n from budget. It stops once the result is negative, so it
// also ends on an alias that contains itself.
func remainingBudget(n *yaml.Node, budget int) int {
	n = followAlias(n)
	budget -= nodeBytes + len(n.Value)
	for _, child := range n.Content {
		if budget < 0 {
			break
		}
		budget = remainingBudget(child, budget)
	}
	return budget
}
