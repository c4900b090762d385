// Package storagetest provides a test mirror, fault injection, and a conformance
// suite for implementations of [storage.Storage].
//
// [NewMirror] opens an in-memory mirror for testing an application against failures:
//
//	m := storagetest.NewMirror(t, "a", "b")
//	m.Fail("b")
//	// Use m as the application's storage.
//	m.Heal("b")
//	err := m.WaitFor(t.Context(), raidstorage.Optimal)
//
// [Run] tests a backend, wrapper or mirror against the storage contract:
//
//	func TestConformance(t *testing.T) {
//		storagetest.Run(t, storagetest.Fixture{
//			Open:         func(t testing.TB) storage.Storage { return mystore.New(t.TempDir()) },
//			Capabilities: storagetest.Undoer | storagetest.Historian,
//		})
//	}
//
// The [Fixture] declares the storage's optional interfaces. The suite fails if
// a declared capability is missing or an undeclared one is present, so no test
// is skipped silently.
//
// [RunMirrored] then takes it through the faults of a mirror, including resyncs and repairs:
//
//	func TestMirrored(t *testing.T) {
//		storagetest.RunMirrored(t, func(t testing.TB, dir string) storage.Backend {
//			return mystore.Backend("mine", dir)
//		})
//	}
//
// [Faulty] wraps a storage so that a test can make its calls fail, block,
// return corrupt results or lose their replies. [Log] takes a snapshot of a
// storage's entire log for comparison, and [Commit] writes a transaction in one
// line.
package storagetest
