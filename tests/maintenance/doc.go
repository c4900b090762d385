// Package maintenance measures how long a mirror of two files takes on its first day, to refill a backend, to verify
// and to pack, each between two baselines of cp and sync, or of cmp. It needs Linux.
//
//	go test -bench Maintenance -benchtime 1x -timeout 1h ./tests/maintenance
//
// -bench /first, /refill, /verify or /pack selects one operation. The first day begins with a file as Python writes it, and
// ends when both backends are in sync and have checksums. These variables apply:
//
//	RAIDSTORAGE_OBJECTS     the size of the database; default 200,000. Each object needs 1.4 kB in TMPDIR
//	RAIDSTORAGE_CLIENTS     if set, commit and load during the operations, and report the latencies
//	RAIDSTORAGE_UNCACHED    if set, keep evicting the files that an operation or its baseline reads. Otherwise they
//	                        start in the page cache, and disk-reads/file shows whether they have stayed there
//	RAIDSTORAGE_SLOW_DISKS  if set, give each backend a disk with the limits of a cloud volume; needs root
//	RAIDSTORAGE_PROFILES    a directory for a CPU profile of each operation, without its preparation
//	RAIDSTORAGE_PREPARE     a directory in which to leave the database of one operation, instead of measuring
//	RAIDSTORAGE_PREPARED    that directory, for a later run; it must be on the file system of the backends
//
// BenchmarkClients, which needs root, measures how jobs slow the clients of a mirror on two slow disks, and how those slow the jobs:
//
//	go test -v -bench Clients -benchtime 1x -timeout 1h ./tests/maintenance
//
// With RAIDSTORAGE_NO_BURST, the disks have no burst credit.
package maintenance
