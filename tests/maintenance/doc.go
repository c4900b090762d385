// Package maintenance measures how long a mirror of two cached files takes to fill a backend, to verify
// and to pack, each between two baselines of cp and sync, or of cmp:
//
//	go test -bench . -benchtime 1x -timeout 1h ./tests/maintenance
//
// -bench /fill, /verify or /pack selects one operation, and /records the fill from a file without checksums.
// These variables apply:
//
//	RAIDSTORAGE_OBJECTS   the size of the database; default 200,000. Each object needs 1.8 kB in TMPDIR
//	RAIDSTORAGE_CLIENTS   if set, commit and load during the operations, and report the latencies
//	RAIDSTORAGE_PROFILES  a directory for a CPU profile of each operation, without its preparation
//	RAIDSTORAGE_PREPARE   a directory in which to leave the database of one operation, instead of measuring
//	RAIDSTORAGE_PREPARED  that directory, for a later run; it must be on the file system of TMPDIR
package maintenance
