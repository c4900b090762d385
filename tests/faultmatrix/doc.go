// Package faultmatrix contains only tests. They check the mirror's first promise on every path: a backend
// that fails or hangs costs the caller one timeout, and never the result.
//
// Each public operation first runs without a fault, which yields its result and the calls that it makes to
// each backend. A row of the matrix then repeats it in simulated time, with one kind of fault at the first
// or the middle of one kind of those calls, on one backend. No row is written by hand, and a test fails if a
// public method, a call or a kind of fault has none.
//
// The plain run has a sample of the rows, and the build tag long a larger one. This runs them all, as .ci/run full does:
//
//	RAIDSTORAGE_MATRIX_STRIDE=1 go test ./tests/faultmatrix
package faultmatrix
