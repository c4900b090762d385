// Package recoverytests runs the recovery procedures with real processes on loopback, and kills them half way.
//
// Each test has a site: a server or three hosts, with two databases and their backups. Each host with a backend
// has a ZODB client, which keeps its caches and writes a blob to both databases in every transaction. The
// servers run as an unprivileged user, and most commands as root. A kill keeps unsynced writes. Package hosttest
// has the processes. Its ledger has no transactions that span databases, so this package keeps its own.
//
// One backup is in S3. After each restore or rewind, every backup must become healthy, and restore what clients read.
//
// The histories of incidents add an unrelated database with clients of its own. They lose or revert some of the
// databases, or return one application to an earlier time, and judge the restore by what the clients read.
//
// The tests need the tag interop, Linux, root and RAIDSTORAGE_PYTHON. They mostly wait, so -parallel can exceed
// the number of processors. -v shows each command, and the files that each kill has left.
//
//	RAIDSTORAGE_RECOVERY_HISTORIES  the number of random histories of each kind
//	RAIDSTORAGE_FIRST               the first seed, if that number is set
//	RAIDSTORAGE_SEED                replays the choices of one history
package recoverytests
