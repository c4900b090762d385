// Package interop holds only tests, with the build tag interop. They run unmodified Python programs,
// and the wheel's client, against our servers and files.
//
// The storage tests of ZODB and ZEO run through ZEO's ClientStorage against our server, with
// memory, a file and a mirror, in both encodings (TestZODBSuites, TestZEO5Client). Operators' tools
// and Zope are tested too. The conflict and undo tests, and those of BTrees, run again with
// client-side conflict resolution disabled (TestConflictSuitesWithoutClientResolution).
//
// There are two rigs for clusters, both on package hosttest: clusterRig has an external etcd and links
// that can be cut, and embeddedRig has embedded etcd, two databases and a ledger.
//
// Environment variables name the interpreters: RAIDSTORAGE_PYTHON has the packages of
// .ci/requirements.txt, RAIDSTORAGE_PYTHON5 those of .ci/requirements-zeo5.txt, and
// RAIDSTORAGE_ZOPE those of .ci/requirements-zope.txt. A test fails if its interpreter is missing.
// TestOfflineTools needs rsync, and RAIDSTORAGE_TOOLS with .ci/requirements-tools.txt.
// RAIDSTORAGE_LOG=1 shows the servers' logs.
//
// TestTheManualTakesPloneToProduction follows docs/setups/plone-catalog.md on machines made of namespaces. It
// needs root, overlayfs, ip and curl, and RAIDSTORAGE_PLONE: the Python of a virtual environment with
// .ci/requirements-plone-pinned.txt. `.ci/run plone` runs it.
//
// The benchmarks have the additional tag compare. Those of Plone need PostgreSQL's server programs,
// and RAIDSTORAGE_PLONE with .ci/requirements-plone.txt. RAIDSTORAGE_ROUNDS sets their rounds, and
// RAIDSTORAGE_SITES names an existing directory that keeps generated databases for later runs.
// RAIDSTORAGE_SCALE multiplies the size of the databases in the benchmarks of backups and of large
// databases. The latter needs rsync and RAIDSTORAGE_ETCD, and with RAIDSTORAGE_SLOW_DISKS=1 also root.
// TestSpeedOfFeatures needs RAIDSTORAGE_ETCD too, and has .ci/s3 install its S3 server unless
// RAIDSTORAGE_VERSITYGW names one.
//
// A selection of the storage tests runs through the wheel's client, a standby and the caching proxy.
// RAIDSTORAGE_CLIENT_SUITES=1, RAIDSTORAGE_STANDBY_SUITES=1 and RAIDSTORAGE_PROXY_SUITES=1 run them all.
//
// TestSoak injects all kinds of faults at random, for the duration in RAIDSTORAGE_SOAK:
//
//	RAIDSTORAGE_SOAK=8h go test -tags interop -count=1 -timeout 0 -v -run Soak ./tests/interop
//
// TestClusterUnderFaults injects each kind of fault into a cluster RAIDSTORAGE_FAULTS times, and
// reports the commit outages. RAIDSTORAGE_FAULT selects kinds with a regular expression:
//
//	RAIDSTORAGE_FAULTS=100 RAIDSTORAGE_FAULT='killed|stopped' go test -tags interop -count=1 -timeout 0 -v -run UnderFaults ./tests/interop
package interop
