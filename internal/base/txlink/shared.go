package txlink

// Shared returns the one value that the transactions of a storage share, such as a cache. All callers use the same T,
// whose zero value must be ready for concurrent use. If l is nil, each call returns a new value.
func Shared[T any](l *Link) *T {
	if l == nil {
		return new(T)
	}
	if l.shared.Load() == nil {
		l.shared.CompareAndSwap(nil, new(T))
	}
	return l.shared.Load().(*T)
}
