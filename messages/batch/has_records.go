package batch

import "fmt"

// HasRecords reports whether the offsets [from, to) of a log have a producer's record, even an aborted one. Transaction
// markers and offset jumps are none. read returns batches, starting with the one that contains an offset.
func HasRecords(from, to int64, read func(offset int64) ([]byte, error)) (bool, error) {
	for from < to {
		batches, err := read(from)
		if err != nil {
			return false, err
		}
		next := from
		for h, _, rest, end := Next(batches); end == nil; h, _, rest, end = Next(rest) {
			if h.BaseOffset >= to {
				return false, nil
			}
			if !h.IsControl() && h.Records > 0 && h.LastOffset() >= from {
				return true, nil
			}
			next = max(next, h.LastOffset()+1)
		}
		if next == from {
			return false, fmt.Errorf("the log returns no batch at offset %d", from)
		}
		from = next
	}
	return false, nil
}
