//go:build !interop || !linux

package histories_test

// foreignKinds returns nothing, because Python's servers need the interop tag and Linux.
func foreignKinds() []mixedKind { return nil }
