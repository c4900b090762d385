// Package maintenance measures how long a mirror of two cached files takes to fill a backend, to verify
// and to pack, each beside a baseline of cp and sync, or of cmp:
//
//	go test -bench . -benchtime 1x -timeout 1h ./tests/maintenance
//
// -bench /fill, /verify or /pack selects one operation. These variables apply:
//
//	RAIDSTORAGE_OBJECTS   the size of the database; default 200,000. Each object needs 1.4 kB in TMPDIR
//	RAIDSTORAGE_CLIENTS   if set, commit and load during the operations, and report the latencies
//	RAIDSTORAGE_PROFILES  a directory for a CPU profile of each operation, without its preparation
package maintenance
