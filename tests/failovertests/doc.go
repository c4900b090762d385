// Package failovertests checks the failover contract of a cluster with real processes:
//
//   - While a majority of hosts, with a write quorum of in-sync backends among them, can reach each
//     other, a client that can reach them commits again within 15 s.
//   - If the loss of the leader would not be survived, the status, the page and a metric report that
//     beforehand.
//   - If the status stays healthy after damage to something that a host's configuration names, commits and
//     backups survive a restart and a failover.
//
// Each test has a site: three hosts from zeoraid init, two databases, clients and a name server. They
// run in network namespaces, and the test routes, delays and drops their packets. A power loss kills
// a host silently, but keeps its unsynced writes; package filestorage tests their loss. Package hosttest
// has the processes, and the ledger of the clients' commits.
//
// The tests need the tag interop, Linux, root, /dev/net/tun, loop devices, and the programs that
// .ci/run failover installs. They mostly wait, so -parallel can exceed the number of processors.
//
//	RAIDSTORAGE_FAILOVER_HISTORIES  the number of random histories; 2 by default
//	RAIDSTORAGE_FIRST               the first seed, if that number is set
//	RAIDSTORAGE_SEED                replays the faults of one history
//	RAIDSTORAGE_LATENT_FAULTS       how many kinds of such damage to try; 2 by default, and 100 tries all
//	RAIDSTORAGE_LATENT_ONLY         a regular expression that selects among them, such as "pem has expired"
//	RAIDSTORAGE_FAILOVER_MARGIN     seconds to add to the 15 s, for a loaded machine
//	RAIDSTORAGE_FAILOVER_LOGS       a directory that keeps the logs and steps of each test
package failovertests
