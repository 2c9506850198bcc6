package basic

// keptItems is the largest capacity that an empty list keeps for its next use.
const keptItems = 1024

// reuse empties a list, so that it refers to nothing.
func reuse[T any](list []T) []T {
	if cap(list) > keptItems {
		return nil
	}
	clear(list)
	return list[:0]
}

// dropFront removes the first n items of a list without moving the others.
func dropFront[T any](list []T, n int) []T {
	if n == len(list) {
		return reuse(list)
	}
	clear(list[:n])
	return list[n:]
}
