package syncrun

// recordsMax limits the cost of a controller command, which is written as one batch.
const recordsMax = 50_000

// Chunks splits items into consecutive slices. Each slice has at most limit items and a total cost
// of at most recordsMax. An item costs 1 plus weight(item). An item that exceeds
// the maximum by itself gets its own slice.
func Chunks[T any](items []T, limit int, weight func(T) int) func(yield func([]T) bool) {
	return func(yield func([]T) bool) {
		from := 0
		sum := 0
		for i, it := range items {
			w := 1 + weight(it)
			if i > from && (i-from >= limit || sum+w > recordsMax) {
				if !yield(items[from:i]) {
					return
				}
				from = i
				sum = 0
			}
			sum += w
		}
		if from < len(items) {
			yield(items[from:])
		}
	}
}
